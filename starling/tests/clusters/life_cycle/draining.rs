//! `shutdown` and `stop_actor` finish what was accepted before them.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use futures::future::join_all;
use starling::{NotReady, RemoteError};

use super::kind;
use super::till::{
    Command, Errand, Probe, Till, assert_waits, claim_till, leader, register_till, service, service_with_drain,
    spawn_till, total, until,
};
use crate::common::{connect, eventually, with_timeout};

fn pay_later(amount: u64) -> Command {
    Command::PayLater(amount, String::new())
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_finishes_handlers_and_then_stops_the_actors() {
    let leader = leader().await;
    let (host, probe) = (service(&leader).await, Probe::of("finished"));
    let local = register_till(&host, "finished").await;
    let remote = leader.lookup::<Till>("finished").await.unwrap();
    let answers = [&local, &remote].map(|till| tokio::spawn(till.send(pay_later(1)).into_future()));
    remote.tell(pay_later(1)).await.unwrap();
    probe.wait_until_held(3).await;

    let (handle, mut leaving) = (host.handle(), tokio::spawn(host.shutdown()));
    until(|| handle.check_ready() == Err(NotReady::Leaving)).await;
    assert_waits(&mut leaving).await;
    assert_eq!(total(&local).await, 0, "the node's own senders are still served");
    probe.gate.add_permits(3);
    with_timeout(leaving).await.unwrap();
    assert_eq!(probe.stopped.load(SeqCst), 1);
    for answer in answers {
        with_timeout(answer).await.unwrap().unwrap();
    }
    let lost = with_timeout(remote.flush()).await;
    assert!(!matches!(lost, Err(RemoteError::Undelivered { .. })), "{lost:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_successor_gets_the_last_handlers_changes_and_the_new_messages() {
    let leader = leader().await;
    let (host, probe) = (service(&leader).await, Probe::of("moved"));
    let till = spawn_till(&leader, &host, "moved").await;
    till.tell(pay_later(100)).await.unwrap();
    probe.wait_until_held(1).await;

    let (handle, leaving) = (host.handle(), tokio::spawn(host.shutdown()));
    until(|| handle.check_ready() == Err(NotReady::Leaving)).await;
    let fresh = leader.lookup::<Till>("moved").await.unwrap();
    eventually(async || till.do_send(Command::Pay(0)).err()).await;
    let mut later = Box::pin(async { tokio::join!(till.tell(Command::Pay(10)), fresh.tell(Command::Pay(1))) });
    assert_waits(&mut later).await;
    probe.gate.add_permits(1);
    assert_eq!(with_timeout(later).await, (Ok(()), Ok(())));
    assert_eq!((total(&till).await, till.node()), (111, leader.id()));
    with_timeout(leaving).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_payment_counts_once_while_the_hosts_are_replaced() {
    let scheduler = crate::common::node(starling::NodeRole::Scheduler, "scheduler", &[]).await;
    let mut host = service(&scheduler).await;
    let till = spawn_till(&scheduler, &host, "busy").await;
    let is_done = AtomicBool::new(false);
    let pay = async |way: u8| {
        let mut payments = 0;
        while !is_done.load(SeqCst) {
            match way {
                0 => drop(till.send(Command::Pay(1)).await.unwrap()),
                1 => till.tell(Command::Pay(1)).await.unwrap(),
                _ => {
                    let fresh = eventually(async || scheduler.lookup::<Till>("busy").await.ok()).await;
                    fresh.tell(Command::Pay(1)).await.unwrap();
                }
            }
            payments += 1;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        payments
    };
    let replace = async {
        for _ in 0..4 {
            let next = service(&scheduler).await;
            std::mem::replace(&mut host, next).shutdown().await;
            total(&till).await;
        }
        is_done.store(true, SeqCst);
    };
    let (payments, ()) = with_timeout(async { tokio::join!(join_all((0..3).map(pay)), replace) }).await;
    let payments: u64 = payments.into_iter().sum();
    eventually(async || (total(&till).await >= payments).then_some(())).await;
    assert_eq!((total(&till).await, till.node()), (payments, host.id()));
}

#[tokio::test(flavor = "multi_thread")]
async fn after_its_time_a_drain_cuts_handlers_but_waits_for_one_that_blocks() {
    let leader = leader().await;
    let (host, probe) = (service_with_drain(&leader, Duration::ZERO).await, Probe::of("cut"));
    let till = spawn_till(&leader, &host, "cut").await;
    let calls = [Command::Pay(70), Command::Block, Command::Pay(1)];
    let answers = tokio::spawn(join_all(calls.map(|call| till.send(call).into_future())));
    probe.wait_until_held(1).await;
    until(|| host.actors().metrics()[0].mailbox_depth == 2).await;

    let mut leaving = Box::pin(host.shutdown());
    assert_waits(&mut leaving).await;
    probe.gate.add_permits(1);
    with_timeout(leaving).await;
    assert_eq!(with_timeout(answers).await.unwrap(), [Ok(70), Ok(70), Ok(71)]);
    assert_eq!(eventually(async || till.send(Command::Pay(0)).await.ok()).await, 71);

    let host = service_with_drain(&leader, Duration::ZERO).await;
    let endless = tokio::spawn(register_till(&host, "endless").await.send(pay_later(1)).into_future());
    Probe::of("endless").wait_until_held(1).await;
    with_timeout(host.shutdown()).await;
    assert!(matches!(with_timeout(endless).await.unwrap(), Err(RemoteError::Stopped { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tells_of_a_node_or_client_that_shuts_down_arrive() {
    let leader = leader().await;
    let till = register_till(&leader, "told").await;
    for round in 1..=3 {
        let (sender, client) = (service(&leader).await, connect(&leader).await);
        let senders = [sender.lookup::<Till>("told").await.unwrap(), client.actor::<Till>("told").await.unwrap()];
        for remote in senders.iter().cycle().take(100) {
            remote.do_send(Command::Pay(1)).unwrap();
        }
        with_timeout(async { tokio::join!(sender.shutdown(), client.shutdown()) }).await;
        assert_eq!(total(&till).await, 100 * round);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_from_a_node_that_has_stopped_fail_as_closed() {
    let leader = leader().await;
    register_till(&leader, "open").await;
    for is_graceful in [true, false] {
        let sender = service(&leader).await;
        let (actors, till) = (sender.actors().clone(), sender.lookup::<Till>("open").await.unwrap());
        total(&till).await;
        if is_graceful {
            with_timeout(sender.shutdown()).await
        } else {
            drop(sender)
        }
        assert_eq!(with_timeout(till.send(Command::Pay(1)).deadline(Duration::MAX)).await, Err(RemoteError::Closed));
        assert_eq!(till.tell(Command::Pay(1)).await, Err(RemoteError::Closed));
        assert_eq!(till.do_send(Command::Pay(1)).unwrap_err().error, RemoteError::Closed);
        assert_eq!(actors.lookup::<Till>("open").await, Err(RemoteError::Closed));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_actor_frees_the_name_after_the_handlers() {
    let leader = leader().await;
    let (host, probe) = (service(&leader).await, Probe::of("stopped"));
    let till = spawn_till(&leader, &host, "stopped").await;
    let answer = tokio::spawn(till.send(pay_later(5)).into_future());
    probe.wait_until_held(1).await;

    let mut stopping = Box::pin(leader.stop_actor("stopped"));
    assert_waits(&mut stopping).await;
    eventually(async || till.do_send(Command::Pay(0)).err()).await;
    let mut successor = Box::pin(claim_till(&leader, "stopped", 0));
    assert_waits(&mut successor).await;
    drop(successor);
    probe.gate.add_permits(1);
    with_timeout(stopping).await.unwrap();
    assert_eq!(with_timeout(answer).await.unwrap(), Ok(5));
    register_till(&leader, "stopped").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_that_stops_itself_during_a_shutdown_does_not_move() {
    let leader = leader().await;
    let (host, probe) = (service(&leader).await, Probe::of("retiring"));
    let till = spawn_till(&host, &host, "retiring").await;
    till.tell(pay_later(1)).await.unwrap();
    let (handle, leaving) = (host.handle(), tokio::spawn(host.shutdown()));
    until(|| handle.check_ready() == Err(NotReady::Leaving)).await;
    with_timeout(till.send(Errand::StopItself)).await.unwrap();
    probe.gate.add_permits(1);
    with_timeout(leaving).await.unwrap();
    eventually(async || leader.actors_list().await.unwrap().is_empty().then_some(())).await;
    assert_eq!(probe.creations.load(SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_does_not_wait_for_the_handler_that_has_asked_for_it() {
    let leader = leader().await;
    let host = service(&leader).await;
    let spawned = spawn_till(&leader, &host, "quitting").await;
    with_timeout(spawned.send(Errand::StopItself)).await.unwrap();
    with_timeout(spawned.end_reason()).await.unwrap();

    let (registered, probe) = (register_till(&host, "closing").await, Probe::of("closing"));
    *probe.node.lock().unwrap() = Some(host);
    registered.tell(Errand::ShutDown).await.unwrap();
    if kind::FUTURES_OUTLIVE_ACTOR {
        probe.wait_until_held(1).await;
    } else {
        until(|| probe.stopped.load(SeqCst) == 1).await;
    }

    let host = service(&leader).await;
    let spawned = spawn_till(&leader, &host, "departing").await;
    spawned.send(Command::Pay(70)).await.unwrap();
    let host_id = host.id();
    *Probe::of("departing").node.lock().unwrap() = Some(host);
    drop(tokio::spawn(spawned.send(Errand::ShutDown).into_future()));
    until(|| leader.mesh().member(host_id).is_none()).await;
    assert_eq!(total(&spawned).await, 70);
}
