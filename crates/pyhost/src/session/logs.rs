//! Requests for event topics and node logs.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use starling_client::Cluster;
use starling_client::coordination::{CoordinationError, LoggedEvent};
use starling_core::ids::NodeId;
use starling_runtime::unix_time;

use super::workers::ask;
use crate::events::{self, LogLine};
use crate::requests::{Answer, Request};

/// A request for a topic, from Python's `_diagnostics/events.py`.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum TopicRequest {
    Names,
    Log { topic: String, message: String },
    Last { topic: String },
    Read { topic: String, after: u64, waits: bool },
}

impl TopicRequest {
    pub(super) async fn answer(self, cluster: &Cluster) -> Result<Value, CoordinationError> {
        Ok(match self {
            TopicRequest::Names => cluster.topics().await?.into(),
            TopicRequest::Log { topic, message } => events::log(cluster, &topic, &[message]).await?.into(),
            TopicRequest::Last { topic } => cluster.last_event(topic).await?.into(),
            TopicRequest::Read { topic, after, waits } => {
                let events = cluster.events_after(&topic, after, (!waits).then_some(Duration::ZERO)).await?;
                events.into_iter().map(describe_event).collect()
            }
        })
    }
}

fn describe_event(event: LoggedEvent) -> Value {
    json!([event.number, unix_time::of(event.at).as_secs_f64(), event.value])
}

/// The logs of the workers with these ids. The log of a worker that has left is `null`.
pub(super) async fn worker_logs(cluster: &Cluster, ids: Vec<String>) -> Value {
    let members = cluster.mesh().members();
    let nodes = ids.iter().map(|id| members.iter().map(|member| member.node).find(|node| node.hex() == *id));
    let fetches: Vec<_> = nodes.map(|node| node_log(cluster, node)).collect();
    json!(futures::future::join_all(fetches).await)
}

/// The log of the node that holds the scheduler.
pub(super) async fn scheduler_log(cluster: &Cluster) -> Value {
    json!(node_log(cluster, cluster.leader()).await)
}

async fn node_log(cluster: &Cluster, node: Option<NodeId>) -> Option<Vec<LogLine>> {
    match ask(cluster, node?, &Request::Log).await {
        Ok(Some(Answer::Log(lines))) => Some(lines),
        _ => None,
    }
}
