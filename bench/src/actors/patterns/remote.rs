//! The patterns whose actors are in another process.
//!
//! Every actor has a [`Sink`]. An answer shows which actor has received which payloads.

use anyhow::ensure;
use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

use super::rounds::{self, Call};
use super::{CONCURRENT_SETUP_CALLS, actor_name, leak, retry};

/// The number of tells before each ask of [`Pattern::Tell`].
const TELLS: usize = 1_000;
/// The distance between the bytes that a digest reads. Reading all would add the same work to every system, and hide their
/// differences.
const DIGEST_STRIDE: usize = 1_021;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) pattern: Pattern,
    pub(crate) callers: usize,
    pub(crate) actors: usize,
    pub(crate) payload_bytes: usize,
}

/// What one call does.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Pattern {
    /// Asks one of the actors, at an address that the callers keep.
    Ask,
    /// Finds one of the actors by its name, and asks it.
    Keyed,
    /// Tells the caller's own actor many messages, and then asks it.
    Tell,
}

/// A connection to the process that hosts the actors.
pub(crate) trait Connection: Send + Sync + 'static {
    type Address: Address;

    fn find(&self, name: &str) -> impl Future<Output = anyhow::Result<Self::Address>> + Send;
}

/// The address of an actor in another process.
pub(crate) trait Address: Send + Sync + 'static {
    /// Calls [`Sink::answer`].
    fn ask(&self, payload: Vec<u8>) -> impl Future<Output = anyhow::Result<u64>> + Send;
    /// Calls [`Sink::receive`], without waiting for it.
    fn tell(&self, payload: Vec<u8>) -> impl Future<Output = anyhow::Result<()>> + Send;
}

/// The state of an actor.
pub(crate) struct Sink {
    number: u64,
    /// The sum of the digests of the payloads since the last answer.
    digests: u64,
}

impl Sink {
    pub(crate) fn new(number: usize) -> Sink {
        Sink { number: number as u64, digests: 0 }
    }

    pub(crate) fn receive(&mut self, payload: &[u8]) {
        self.digests += digest(payload);
    }

    /// Returns the actor's number plus the digests of all payloads since its last answer.
    pub(crate) fn answer(&mut self, payload: &[u8]) -> u64 {
        self.receive(payload);
        self.number + std::mem::take(&mut self.digests)
    }
}

fn digest(payload: &[u8]) -> u64 {
    let sampled: u64 = payload.iter().step_by(DIGEST_STRIDE).map(|byte| u64::from(*byte)).sum();
    payload.len() as u64 + sampled
}

/// Waits until the host's actors can be found, and answers requests for rounds.
pub(crate) async fn serve<C: Connection>(connection: C, load: Load) -> anyhow::Result<()> {
    let names = (0..load.actors).map(actor_name).collect();
    let payload = (0..load.payload_bytes).map(|index| Call { caller: 0, number: index as u64 }.pick(256) as u8);
    let callers = leak(Callers { connection, names, payload: payload.collect() });
    let actors: Vec<C::Address> = stream::iter(0..load.actors)
        .map(|number| callers.open(number))
        .buffered(CONCURRENT_SETUP_CALLS)
        .try_collect()
        .await?;
    // A service that looks up each name keeps no address.
    let actors = leak(if load.pattern == Pattern::Keyed { Vec::new() } else { actors });
    let tells = if load.pattern == Pattern::Tell { TELLS } else { 0 };
    let call = move |call: Call| async move {
        let number = if load.pattern == Pattern::Tell { call.caller } else { call.pick(load.actors) };
        match actors.get(number) {
            Some(actor) => callers.send(actor, number, tells, call).await,
            None => callers.send(&callers.connection.find(&callers.names[number]).await?, number, tells, call).await,
        }
    };
    rounds::serve(load.callers, tells + 1, call, async |_| Ok(())).await
}

/// What all callers share.
struct Callers<C> {
    connection: C,
    names: Vec<String>,
    payload: Vec<u8>,
}

impl<C: Connection> Callers<C> {
    /// Finds an actor and asks it once, so that no round has to open a link.
    async fn open(&self, number: usize) -> anyhow::Result<C::Address> {
        let actor = retry(async || self.connection.find(&self.names[number]).await).await?;
        self.send(&actor, number, 0, Call { caller: 0, number: 0 }).await?;
        Ok(actor)
    }

    /// Sends this number of tells and one ask, each with a new copy of the payload, and checks the answer.
    async fn send(&self, actor: &C::Address, number: usize, tells: usize, call: Call) -> anyhow::Result<()> {
        let mut expected = number as u64;
        let mut next_payload = || {
            let mut payload = self.payload.clone();
            payload[0] = call.number as u8;
            expected += digest(&payload);
            payload
        };
        for _ in 0..tells {
            actor.tell(next_payload()).await?;
        }
        let answer = actor.ask(next_payload()).await?;
        ensure!(answer == expected, "the answer is {answer} instead of {expected}");
        Ok(())
    }
}
