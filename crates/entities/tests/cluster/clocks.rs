//! Reminders while wall clocks are wrong.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_entities::{Context, Durable, Entity, Handler, entity};

use crate::network::{Node, pass_seconds};

const DAY_SECONDS: i64 = 86_400;

/// Counts its reminders.
#[derive(Default, Serialize, Deserialize)]
struct Timer(u32);

impl Entity for Timer {
    const NAME: &str = "timer";
}

impl Durable for Timer {
    async fn remind(&mut self, _: &str, _: &mut Context<Timer>) {
        self.0 += 1;
    }
}

#[derive(Serialize, Deserialize)]
enum Command {
    After(u64),
    Every(u64),
    TakeCount,
}

impl Handler<Command> for Timer {
    type Reply = u32;

    async fn handle(&mut self, command: Command, context: &mut Context<Timer>) -> u32 {
        match command {
            Command::After(seconds) => context.remind_after("once", Duration::from_secs(seconds)).unwrap(),
            Command::Every(seconds) => context.remind_every("tick", Duration::from_secs(seconds)).unwrap(),
            Command::TakeCount => {}
        }
        std::mem::take(&mut self.0)
    }
}

entity!(durable Timer: Command);

#[tokio::test(start_paused = true)]
async fn one_wrong_clock_moves_no_reminder_and_is_named() {
    let leader = Node::leader().await;
    let host = leader.add_host::<Timer>(1).await;
    let timer = host.entity::<Timer>("a");
    for (node, skew, text) in [(&host, -300, "300 s behind"), (&leader, DAY_SECONDS, "86400 s ahead")] {
        node.set_skew_seconds(skew);
        timer.send(Command::After(4)).await.unwrap();
        for expected in [0, 1] {
            pass_seconds(3).await;
            assert_eq!(timer.send(Command::TakeCount).await, Ok(expected));
        }
        assert_eq!(Vec::from_iter(host.clock_skews().iter().map(ToString::to_string)), [text]);
        node.set_skew_seconds(0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_periodic_reminder_continues_after_all_clocks_were_ahead() {
    let leader = Node::leader().await;
    let host = leader.add_host::<Timer>(1).await;
    host.entity::<Timer>("a").send(Command::Every(1)).await.unwrap();
    for (skew, seconds) in [(DAY_SECONDS, 2), (0, 10)] {
        leader.set_skew_seconds(skew);
        host.set_skew_seconds(skew);
        pass_seconds(seconds).await;
    }
    let ticks = host.entity::<Timer>("a").send(Command::TakeCount).await.unwrap();
    assert!((10..=13).contains(&ticks), "{ticks}");
}
