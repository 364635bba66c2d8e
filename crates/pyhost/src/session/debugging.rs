//! A client's requests to the processes of chosen workers: for their stacks, and to replace them.

use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use starling_client::Cluster;
use starling_core::ids::NodeId;
use starling_runtime::mesh::Access;

use super::workers::ask;
use crate::requests::{Answer, Request};

/// For each of the workers with these ids, the list of its processes' answers to a query.
pub(super) async fn inspect(cluster: &Cluster, ids: Vec<String>, query: Value) -> Result<Value, String> {
    let request = Request::Inspect { query: query.to_string() };
    let answers: Vec<_> =
        nodes_of(cluster, &ids)?.into_iter().map(|node| answers_of(cluster, node, &request)).collect();
    Ok(join_all(answers).await.into())
}

/// A worker has no answers if it has left or runs no Python.
pub(super) async fn answers_of(cluster: &Cluster, node: Option<NodeId>, request: &Request) -> Value {
    let Some(node) = node else { return json!([]) };
    let Ok(Some(Answer::Returned { value, .. })) = ask(cluster, node, request).await else { return json!([]) };
    value.pieces().first().and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_else(|| json!([]))
}

/// Replaces the processes of the workers with these ids. Returns Dask's word for the outcome, by id.
pub(super) async fn restart_workers(
    cluster: &Cluster,
    ids: Vec<String>,
    seconds: Option<f64>,
) -> Result<Value, String> {
    let limit = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds.max(0.0)).ok()).unwrap_or(Duration::MAX);
    let restarts: Vec<_> =
        nodes_of(cluster, &ids)?.into_iter().map(|node| tokio::time::timeout(limit, restart(cluster, node))).collect();
    let outcomes = join_all(restarts).await.into_iter().map(|outcome| outcome.unwrap_or("timed out").into());
    Ok(Value::Object(ids.into_iter().zip(outcomes).collect()))
}

async fn restart(cluster: &Cluster, node: Option<NodeId>) -> &'static str {
    let Some(node) = node else { return "removed" };
    let answer = ask(cluster, node, &Request::KillAndRestart).await;
    if matches!(answer, Ok(Some(_))) { "OK" } else { "removed" }
}

fn nodes_of(cluster: &Cluster, ids: &[String]) -> Result<Vec<Option<NodeId>>, String> {
    if cluster.mesh().access() == Access::Viewer {
        return Err("a viewer ticket gives no access to Python processes: ask for a client ticket".to_owned());
    }
    let workers = cluster.worker_infos();
    Ok(ids.iter().map(|id| workers.iter().map(|worker| worker.node).find(|node| node.hex() == *id)).collect())
}
