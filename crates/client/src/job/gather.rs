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
type OutputRequest = (usize, FutureOrigin, TaskId);
/// A future's index in the caller's list, and its output.
type GatheredOutput = (usize, Result<Value, ClientError>);

impl JobClient {
    /// Fetches the outputs of these tasks, and of other clients' futures, in the order in which they finish. The stream
    /// is boxed so that programs that gather need not compile it.
    #[inline(never)]
    pub(crate) fn outputs(
        &self,
        tasks: Vec<OutputRequest>,
        foreign: Vec<(usize, Future<Value>)>,
    ) -> BoxStream<'_, GatheredOutput> {
        let settled = |(index, origin, task): OutputRequest| async move {
            ((index, origin, task), self.wait_for_outcome(origin, task).await)
        };
        let settled: FuturesUnordered<_> = tasks.into_iter().map(settled).collect();
        let batches = settled.ready_chunks(BATCH_OUTPUTS_MAX).map(|batch| Box::pin(self.fetch_batch(batch)));
        let local = batches.buffer_unordered(BATCHES_MAX).flat_map(stream::iter);
        let foreign = foreign.into_iter().map(|(index, future)| async move { (index, future.value().await) });
        stream::select(local, foreign.collect::<FuturesUnordered<_>>()).boxed()
    }

    async fn fetch_batch(&self, batch: Vec<(OutputRequest, Result<ResultAt, ClientError>)>) -> Vec<GatheredOutput> {
        let workers = self.workers();
        let mut outcomes = Vec::with_capacity(batch.len());
        let mut by_node: BTreeMap<NodeId, Vec<OutputRequest>> = BTreeMap::new();
        let mut missing: Vec<OutputRequest> = Vec::new();
        for (request, settled) in batch {
            match settled {
                Err(error) => outcomes.push((request.0, Err(error))),
                Ok(ResultAt::Inline(bytes)) => outcomes.push((request.0, decode_inline(request.2, &bytes))),
                Ok(ResultAt::Workers(holders) | ResultAt::Try { holders, .. }) => {
                    match holders.iter().find_map(|holder| workers.get(holder)) {
                        Some(info) => by_node.entry(info.node).or_default().push(request),
                        None => missing.push(request),
                    }
                }
            }
        }
        let fetched = by_node.into_iter().map(|(node, requests)| self.fetch_from_node(node, requests));
        for (request, found) in join_all(fetched).await.into_iter().flatten() {
            match found {
                Some(encoded) => outcomes.push((request.0, Ok(Value::Encoded(encoded)))),
                None => missing.push(request),
            }
        }
        // These outputs come from other holders, or are computed again.
        let fallbacks =
            missing.into_iter().map(|(index, origin, task)| async move { (index, self.fetch(origin, task).await) });
        outcomes.extend(join_all(fallbacks).await);
        outcomes
    }

    async fn fetch_from_node(
        &self,
        node: NodeId,
        requests: Vec<OutputRequest>,
    ) -> Vec<(OutputRequest, Option<Encoded>)> {
        let mut tasks: Vec<TaskId> = requests.iter().map(|request| request.2).collect();
        tasks.sort_unstable();
        tasks.dedup();
        let mut found: FixedMap<TaskId, Encoded> = FixedMap::default();
        let mut on_block = |task: TaskId, block: Option<Encoded>| found.extend(block.map(|block| (task, block)));
        if let Err(error) = self.mesh.fetch(node, &tasks, &mut on_block).await {
            tracing::warn!(%node, %error, "results could not be fetched");
        }
        requests.into_iter().map(|request| (request, found.get(&request.2).cloned())).collect()
    }
}
