//! Actors and tasks in one program: tasks send their results to an actor, and the actor submits further tasks.
//!
//! ```text
//! cargo run --release --example actors
//! ```
//!
//! The cluster spawns the actor on one of its nodes. If that node is lost, it restarts the actor from its last
//! snapshot.

#![allow(clippy::print_stdout, reason = "what the example shows is its output")]

use actix::{Actor, Context, Handler, Message, ResponseFuture};
use anyhow::Result;
use serde::{Deserialize, Serialize};
use starling::{ActorEnv, BoxError, Cluster, RemoteActor, RemoteAddr, RemoteError, RemoteMessage, Snapshot};

/// Keeps the number with the longest Collatz sequence reported so far.
struct Record {
    number: u64,
    steps: u64,
    env: ActorEnv,
}

impl Actor for Record {
    type Context = Context<Record>;
}

#[starling::actor(snapshot, threads = Shared)]
impl RemoteActor for Record {
    /// The first number.
    type Args = u64;

    fn create(number: u64, env: &ActorEnv) -> Result<Record, BoxError> {
        Ok(Record { number, steps: steps_from(number), env: env.clone() })
    }
}

impl Snapshot for Record {
    type State = (u64, u64);

    fn snapshot(&self) -> (u64, u64) {
        (self.number, self.steps)
    }

    fn restore(_: u64, (number, steps): (u64, u64), env: &ActorEnv) -> Result<Record, BoxError> {
        Ok(Record { number, steps, env: env.clone() })
    }
}

/// Reports the length of a number's sequence. The actor replies with the current record.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "(u64, u64)")]
#[remote(Record)]
struct Found {
    number: u64,
    steps: u64,
}

impl Handler<Found> for Record {
    type Result = actix::MessageResult<Found>;

    fn handle(&mut self, Found { number, steps }: Found, _: &mut Context<Record>) -> Self::Result {
        if steps > self.steps {
            (self.number, self.steps) = (number, steps);
        }
        actix::MessageResult((self.number, self.steps))
    }
}

/// Requests the lengths of these numbers' sequences. The actor submits tasks that compute them.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Result<Vec<u64>, String>")]
#[remote(Record)]
struct Steps(Vec<u64>);

impl Handler<Steps> for Record {
    type Result = ResponseFuture<Result<Vec<u64>, String>>;

    fn handle(&mut self, Steps(numbers): Steps, _: &mut Context<Record>) -> Self::Result {
        let env = self.env.clone();
        Box::pin(async move {
            let cluster = env.cluster().await.map_err(|error| error.to_string())?;
            let steps = cluster.map(numbers.into_iter().map(steps_of::task));
            cluster.gather(&steps).await.map_err(|error| error.to_string())
        })
    }
}

fn steps_from(number: u64) -> u64 {
    let mut value = number.max(1);
    let mut steps = 0;
    while value != 1 {
        value = if value.is_multiple_of(2) { value / 2 } else { 3 * value + 1 };
        steps += 1;
    }
    steps
}

#[starling::task]
fn steps_of(number: u64) -> u64 {
    steps_from(number)
}

/// Finds the longest sequence among these numbers, and reports it to the actor.
#[starling::task]
async fn search(record: RemoteAddr<Record>, first: u64, count: u64) -> Result<(), RemoteError> {
    let longest = (first..first + count).map(|number| (steps_from(number), number)).max();
    if let Some((steps, number)) = longest {
        record.send(Found { number, steps }).await?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let cluster = Cluster::local(2).await?;
    let record = cluster.spawn::<Record>("record", 1).await?;
    let searches = cluster.map((0..100).map(|part| search::task(record.clone(), 1 + part * 10_000, 10_000)));
    cluster.gather(&searches).await?;
    let (number, steps) = record.send(Found { number: 1, steps: 0 }).await?;
    println!("below a million {number} has the longest sequence: {steps} steps");

    let neighbours = record.send(Steps((number - 1..=number + 1).collect())).await?.map_err(anyhow::Error::msg)?;
    println!("and its neighbours: {neighbours:?}");
    cluster.shutdown().await;
    Ok(())
}
