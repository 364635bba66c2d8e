//! Gather: fetches many outputs, batched by worker.

use std::collections::BTreeMap;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::{self, BoxStream, FuturesUnordered};
use starling_core::fixed::FixedMap;
use starling_core::ids::{NodeId, TaskId};
use starling_core::wire::ResultAt;
use starling_runtime::task::{ClientError, Future};
use starling_runtime::value::{Encoded, Value};

use super::JobClient;
use super::fetch::{FutureOrigin, decode_inline};

/// The maximum number of outputs in a batch.
const BATCH_OUTPUTS_MAX: usize = 1_024;
/// The number of batches that are fetched at the same time.
const BATCHES_MAX: usize = 4;

/// A future's index in the caller's list, and its task.
type WantedOutput = (usize, FutureOrigin, TaskId);
/// A future's index in the caller's list, and its output.
type GatheredOutput = (usize, Result<Value, ClientError>);

impl JobClient {
    /// Fetches the outputs of these tasks, and of other clients' futures, in the order in which they finish. The stream
    /// is boxed so that programs that gather need not compile it.
    #[inline(never)]
    pub(crate) fn outputs(
        &self,
        tasks: Vec<WantedOutput>,
        others: Vec<(usize, Future<Value>)>,
    ) -> BoxStream<'_, GatheredOutput> {
        let settled =
            |(at, origin, task): WantedOutput| async move { ((at, origin, task), self.settled(origin, task).await) };
        let settled: FuturesUnordered<_> = tasks.into_iter().map(settled).collect();
        let batches = settled.ready_chunks(BATCH_OUTPUTS_MAX).map(|batch| Box::pin(self.fetch_batch(batch)));
        let ours = batches.buffer_unordered(BATCHES_MAX).flat_map(stream::iter);
        let others = others.into_iter().map(|(at, future)| async move { (at, future.value().await) });
        stream::select(ours, others.collect::<FuturesUnordered<_>>()).boxed()
    }

    async fn fetch_batch(&self, batch: Vec<(WantedOutput, Result<ResultAt, ClientError>)>) -> Vec<GatheredOutput> {
        let workers = self.workers();
        let mut outcomes = Vec::with_capacity(batch.len());
        let mut by_node: BTreeMap<NodeId, Vec<WantedOutput>> = BTreeMap::new();
        let mut missing: Vec<WantedOutput> = Vec::new();
        for (wanted, settled) in batch {
            match settled {
                Err(error) => outcomes.push((wanted.0, Err(error))),
                Ok(ResultAt::Inline(bytes)) => outcomes.push((wanted.0, decode_inline(wanted.2, &bytes))),
                Ok(ResultAt::Workers(holders) | ResultAt::Try { holders, .. }) => {
                    match holders.iter().find_map(|holder| workers.get(holder)) {
                        Some(info) => by_node.entry(info.node).or_default().push(wanted),
                        None => missing.push(wanted),
                    }
                }
            }
        }
        let fetched = by_node.into_iter().map(|(node, wanted)| self.fetch_together(node, wanted));
        for (wanted, found) in join_all(fetched).await.into_iter().flatten() {
            match found {
                Some(encoded) => outcomes.push((wanted.0, Ok(Value::Encoded(encoded)))),
                None => missing.push(wanted),
            }
        }
        // These outputs come from other holders, or are computed again.
        let singly = missing.into_iter().map(|(at, origin, task)| async move { (at, self.fetch(origin, task).await) });
        outcomes.extend(join_all(singly).await);
        outcomes
    }

    async fn fetch_together(&self, node: NodeId, wanted: Vec<WantedOutput>) -> Vec<(WantedOutput, Option<Encoded>)> {
        let mut tasks: Vec<TaskId> = wanted.iter().map(|wanted| wanted.2).collect();
        tasks.sort_unstable();
        tasks.dedup();
        let mut found: FixedMap<TaskId, Encoded> = FixedMap::default();
        let mut keep = |task: TaskId, block: Option<Encoded>| found.extend(block.map(|block| (task, block)));
        if let Err(error) = self.mesh.fetch(node, &tasks, &mut keep).await {
            tracing::warn!(%node, %error, "results could not be fetched");
        }
        wanted.into_iter().map(|wanted| (wanted, found.get(&wanted.2).cloned())).collect()
    }
}
