//! The actor and the task of the tests, and a way to wait.

use std::time::Duration;

use actix::{Actor, Context, Handler, Message};
use serde::{Deserialize, Serialize};
use starling::{ActorEnv, BoxError, Node, RemoteActor, RemoteMessage};
use tokio::time::{sleep, timeout};

pub(crate) struct Counter(pub(crate) u64);

impl Actor for Counter {
    type Context = Context<Counter>;
}

#[starling::actor]
impl RemoteActor for Counter {
    type Args = u64;

    fn create(from: u64, _: &ActorEnv) -> Result<Counter, BoxError> {
        Ok(Counter(from))
    }
}

#[derive(Clone, Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Counter)]
pub(crate) struct Add(pub(crate) u64);

impl Handler<Add> for Counter {
    type Result = u64;

    fn handle(&mut self, Add(number): Add, _: &mut Context<Counter>) -> u64 {
        self.0 += number;
        self.0
    }
}

#[starling::task]
pub(crate) fn double(number: u64) -> u64 {
    2 * number
}

/// The count of a named actor, if it answers this node.
pub(crate) async fn read(node: &Node, name: &str) -> Option<u64> {
    node.lookup::<Counter>(name).await.ok()?.send(Add(0)).deadline(Duration::from_secs(2)).await.ok()
}

pub(crate) async fn eventually(mut condition: impl AsyncFnMut() -> bool) {
    let met = async {
        while !condition().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(80), met).await.expect("the test timed out");
}
