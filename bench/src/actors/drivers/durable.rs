//! The durable pattern on Starling's entities, with three voters in processes of their own.

use starling::entities::EntityRef;

use crate::actors::patterns::durable::{self, Counters};
use crate::entities::program::{Count, Counter, EntityCluster};

const VOTERS: usize = 3;

pub(super) async fn serve(callers: usize) -> anyhow::Result<()> {
    let cluster = Box::pin(EntityCluster::start(VOTERS)).await?;
    // The callers' node hosts entities too. They are left out, since the calls of a peer's client all cross a socket.
    let found = cluster.find(durable::key_count(callers), |process| process != std::process::id()).await?;
    durable::serve(Entities(found.into_iter().map(|(entity, _)| entity).collect()), callers).await
}

struct Entities(Vec<EntityRef<Counter<true>>>);

impl Counters for Entities {
    async fn increment(&self, key: usize, _: u64) -> anyhow::Result<u64> {
        Ok(self.0[key].send(Count::new()).await?)
    }
}
