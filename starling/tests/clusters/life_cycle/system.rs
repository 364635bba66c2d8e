//! `System::current().stop()` in a program's actor shuts its node down gracefully.

use serde::{Deserialize, Serialize};
use starling::actix::{Actor, Context, Handler, Message, System};
use starling::{NotReady, RemoteMessage, Stopped, Threads};

use super::till::{Command, Probe, Till, assert_waits, leader, service, spawn_till, total, until};
use crate::common::with_timeout;

struct Console;

impl Actor for Console {
    type Context = Context<Console>;
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Console, Till)]
struct Quit;

impl Handler<Quit> for Console {
    type Result = ();

    fn handle(&mut self, _: Quit, _: &mut Context<Console>) {
        System::current().stop();
    }
}

impl Handler<Quit> for Till {
    type Result = ();

    fn handle(&mut self, _: Quit, _: &mut Context<Till>) {
        System::current().stop();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_on_any_thread_shuts_a_leader_down() {
    for threads in [Some(Threads::Shared), Some(Threads::Own), None] {
        let node = leader().await;
        let console = match threads {
            Some(threads) => node.start_actor_on(threads, |_| Console),
            None => node.start_actor(|_| Console),
        };
        with_timeout(console.unwrap().send(Quit)).await.unwrap();
        assert_eq!(with_timeout(node.stopped()).await, Stopped::Shutdown);
        assert_eq!(node.check_ready(), Err(NotReady::Leaving));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn running_handlers_finish_and_spawned_actors_move() {
    let leader = leader().await;
    let (host, probe) = (service(&leader).await, Probe::of("quitter"));
    let till = spawn_till(&leader, &host, "quitter").await;
    let payment = tokio::spawn(till.send(Command::PayLater(5, String::new())).into_future());
    probe.wait_until_held(1).await;

    with_timeout(till.send(Quit)).await.unwrap();
    until(|| host.check_ready() == Err(NotReady::Leaving)).await;
    assert_waits(&mut Box::pin(host.stopped())).await;
    probe.gate.add_permits(1);
    assert_eq!(with_timeout(payment).await.unwrap(), Ok(5));
    assert_eq!(with_timeout(host.stopped()).await, Stopped::Shutdown);
    assert_eq!((total(&till).await, till.node()), (5, leader.id()));
    assert_eq!(leader.check_ready(), Ok(()));
}
