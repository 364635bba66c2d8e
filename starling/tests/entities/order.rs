//! The calls of one node keep their order when they have to wait.

use std::cell::Cell;
use std::time::Duration;

use futures::future::try_join_all;
use futures::{StreamExt, stream};
use starling::NodeRole;
use starling::testing::TestCluster;

use crate::common::{eventually, node};
use crate::program::{Account, Command, Visit, Visits};

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_are_held_while_the_leader_stops_keep_their_order() {
    let mut nodes = TestCluster::start(3).await.unwrap();
    let leader = nodes.wait_for_leader().await.unwrap();
    let account = nodes.node((leader + 1) % 3).entity::<Account>("ada");
    let (sent, is_done) = (Cell::new(0), Cell::new(false));
    let numbers = stream::iter((0..).take_while(|_| !is_done.get())).then(async |number| {
        tokio::time::sleep(Duration::from_millis(2)).await;
        sent.set(number + 1);
        number
    });
    let push = async |number: u64| {
        if number.is_multiple_of(3) {
            account.tell(Command::Push(number)).await.unwrap();
        } else {
            account.send(Command::Push(number)).await.unwrap();
        }
    };
    let stop_leader = async {
        eventually(async || sent.get() > 100).await;
        nodes.shutdown(leader).await;
        let sent_before = sent.get();
        eventually(async || sent.get() > sent_before + 100).await;
        is_done.set(true);
    };
    tokio::join!(numbers.map(push).buffered(64).count(), Box::pin(stop_leader));
    account.flush().await.unwrap();
    assert_eq!(account.send(Command::Read).await.unwrap().entries, Vec::from_iter(0..sent.get()));
}

#[tokio::test(flavor = "multi_thread")]
async fn more_calls_than_fit_the_window_keep_their_order() {
    let directory = tempfile::tempdir().unwrap();
    let node = node(NodeRole::Auto, Some(directory.path()), None).await;
    let visits = node.entity::<Visits>("home");
    // Only a task has a cooperative budget, whose end wakes futures in reverse.
    let calls = tokio::spawn(try_join_all((0..5_000).map(|_| visits.send(Visit))));
    assert_eq!(calls.await.unwrap().unwrap(), Vec::from_iter(1..=5_000));
}
