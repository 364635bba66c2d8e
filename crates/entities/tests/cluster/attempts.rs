//! Attempts that are lost without a crash.

use serde::{Deserialize, Serialize};
use starling_entities::{Context, Durable, Entity, Handler, entity};

use crate::network::{Node, pass_seconds};

#[derive(Default, Serialize, Deserialize)]
struct Sleeper;

impl Entity for Sleeper {
    const NAME: &str = "sleeper";
}

impl Durable for Sleeper {}

impl Handler<u64> for Sleeper {
    type Reply = ();

    async fn handle(&mut self, seconds: u64, _: &mut Context<Sleeper>) {
        pass_seconds(seconds).await;
    }
}

entity!(durable Sleeper: u64);

#[tokio::test(start_paused = true)]
async fn lost_sessions_never_make_a_dead_letter() {
    let leader = Node::leader().await;
    let hosts = [leader.add_host::<Sleeper>(1).await, leader.add_host::<Sleeper>(2).await];
    let calls = (0..8).map(|key| hosts[0].entity::<Sleeper>(key.to_string()).send(5));
    let faults = async {
        for host in hosts.iter().cycle().take(16) {
            pass_seconds(1).await;
            host.reset_connections();
        }
    };
    let (answers, ()) = tokio::join!(futures::future::try_join_all(calls), faults);
    answers.unwrap();
}
