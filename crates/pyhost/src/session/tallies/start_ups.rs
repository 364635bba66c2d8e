//! Asks workers for the [start-up times](crate::start_up) of tasks, which are not their functions' time.

use std::time::Duration;

use futures::future::join_all;
use starling_client::Cluster;
use starling_core::fixed::FixedMap;
use starling_core::ids::{TaskId, WorkerId};

use crate::requests::Request;
use crate::session::debugging::answers_of;
use crate::start_up::StartUp;

/// The counts wait no longer for a worker. It is asked again for the next ones.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(700);

/// The start-up times on one worker.
pub(super) struct WorkerStartUps {
    pub(super) worker: WorkerId,
    pub(super) start_ups_us: FixedMap<TaskId, u64>,
}

/// The answers of those of these workers, given with their names, that answer in time.
pub(super) async fn fetch(cluster: &Cluster, workers: Vec<(WorkerId, Option<String>)>) -> Vec<WorkerStartUps> {
    let Ok(Ok(nodes)) = tokio::time::timeout(ANSWER_TIMEOUT, cluster.settled_workers()).await else {
        return Vec::new();
    };
    let (nodes, request) = (&nodes, &Request::StartUpTimes { job: cluster.job() });
    let answers = workers.into_iter().map(|(worker, name)| {
        tokio::time::timeout(ANSWER_TIMEOUT, async move {
            let mut start_ups_us = FixedMap::default();
            // The task stream has only a worker's name, which others may share.
            for node in nodes {
                if name.as_ref() != Some(&node.name) {
                    continue;
                }
                let answer = answers_of(cluster, Some(node.node), request).await;
                for start_up in serde_json::from_value::<Vec<StartUp>>(answer).unwrap_or_default() {
                    start_ups_us.insert(TaskId::new(cluster.job(), start_up.index), start_up.start_up_us);
                }
            }
            WorkerStartUps { worker, start_ups_us }
        })
    });
    join_all(answers.collect::<Vec<_>>()).await.into_iter().flatten().collect()
}
