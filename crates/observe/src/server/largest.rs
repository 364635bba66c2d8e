//! The route that lists the largest outputs and their holders.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use futures::TryFutureExt;
use futures::future::try_join_all;
use starling_core::ids::{NodeId, TaskId};

use super::ServerState;
use crate::api::{LargestView, OutputView};
use crate::source::{HasWhat, SourceError};

/// The number of outputs that are listed.
const LISTED_MAX: usize = 10;
/// The output count above which the scheduler is not queried, since it would have to send all of them.
const OUTPUTS_MAX: u64 = 100_000;

pub(super) async fn largest(State(server): State<Arc<ServerState>>) -> Result<Json<LargestView>, SourceError> {
    let source = server.watcher.source();
    let workers = source.workers().await?;
    if workers.iter().map(|worker| worker.outputs).sum::<u64>() > OUTPUTS_MAX {
        return Ok(Json(LargestView { outputs: Vec::new(), are_too_many: true }));
    }
    let name_of = |node: &NodeId| {
        let worker = workers.iter().find(|worker| worker.info.node == *node);
        worker.map_or_else(|| node.to_string(), |worker| worker.info.name.clone())
    };
    let view = |LargeOutput { task, nbytes, holders }| {
        let holders = holders.iter().map(name_of).collect();
        source.explain(task).map_ok(move |explanation| OutputView {
            task: task.to_string(),
            name: explanation.name,
            nbytes,
            holders,
        })
    };
    let requests: Vec<_> = largest_of(&source.has_what().await?).into_iter().map(view).collect();
    let outputs = try_join_all(requests).await?;
    Ok(Json(LargestView { outputs, are_too_many: false }))
}

#[derive(Debug, PartialEq, Eq)]
struct LargeOutput {
    task: TaskId,
    nbytes: u64,
    holders: Vec<NodeId>,
}

/// The largest outputs, the largest first.
fn largest_of(has_what: &HasWhat) -> Vec<LargeOutput> {
    let mut largest = BTreeSet::new();
    for (task, nbytes) in has_what.values().flatten() {
        largest.insert((Reverse(*nbytes), *task));
        if largest.len() > LISTED_MAX {
            largest.pop_last();
        }
    }
    let with_holders = |(Reverse(nbytes), task): (Reverse<u64>, TaskId)| {
        let holders = has_what.iter().filter(|(_, outputs)| outputs.iter().any(|(other, _)| *other == task));
        LargeOutput { task, nbytes, holders: holders.map(|(node, _)| *node).collect() }
    };
    largest.into_iter().map(with_holders).collect()
}

#[cfg(test)]
mod tests {
    use starling_core::ids::JobId;

    use super::*;

    #[test]
    fn an_output_with_copies_is_listed_once_with_all_its_holders() {
        let (alpha, beta) = (NodeId([1; 32]), NodeId([2; 32]));
        let output = |index: u32| (TaskId::new(JobId(1), index), u64::from(index));
        let largest = largest_of(&[(alpha, (0..30).map(output).collect()), (beta, vec![output(29)])].into());
        assert_eq!(largest.iter().map(|large| large.nbytes).collect::<Vec<_>>(), (20..30).rev().collect::<Vec<_>>());
        assert_eq!(largest[0], LargeOutput { task: output(29).0, nbytes: 29, holders: vec![alpha, beta] });
    }
}
