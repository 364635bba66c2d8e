//! Routes that query every node: logs and round-trip times. They need no leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use starling_actors::{MemberStatus, NodeLog};
use starling_core::ids::NodeId;
use starling_runtime::mesh::Role;

use super::ServerState;
use crate::api::{Level, LogLineView, LogsView, RoundTrip};
use crate::source::DashboardSource;

/// The total number of log lines requested, divided among the nodes.
const LINES_REQUESTED: usize = 2_000;
/// The minimum number of lines requested from each node.
const LINES_PER_NODE_MIN: usize = 3;
/// The maximum number of lines in an answer.
const LINES_MAX: usize = 500;

pub(super) async fn logs(State(server): State<Arc<ServerState>>) -> Json<LogsView> {
    let source = server.watcher.source();
    let members = members(source);
    let lines_per_node = (LINES_REQUESTED / members.len().max(1)).max(LINES_PER_NODE_MIN);
    let mut replies = fetch_logs(source, &members, lines_per_node as u32).await;
    let mut view = LogsView::default();
    for MemberStatus { node, name, .. } in members {
        let Some(log) = replies.remove(&node) else {
            view.silent.push(name);
            continue;
        };
        view.lines.extend(log.lines.into_iter().map(|line| LogLineView {
            node: name.clone(),
            at_ms: line.at_ms,
            level: if line.is_error { Level::Error } else { Level::Warning },
            text: line.text,
        }));
    }
    view.lines.sort_by_key(|line| line.at_ms);
    view.lines.drain(..view.lines.len().saturating_sub(LINES_MAX));
    for line in &mut view.lines {
        line.text = server.watcher.with_node_names(&line.text);
    }
    Json(view)
}

pub(super) async fn round_trips(State(server): State<Arc<ServerState>>) -> Json<Vec<RoundTrip>> {
    let source = server.watcher.source();
    let members = members(source);
    // A request for zero lines serves as a ping.
    let replies = fetch_logs(source, &members, 0).await;
    let view = |member: &MemberStatus| RoundTrip {
        node: member.node.to_string(),
        round_trip_us: replies.get(&member.node).map(|log| log.round_trip.as_micros() as u64),
    };
    Json(members.iter().map(view).collect())
}

/// The nodes that serve requests.
fn members(source: &dyn DashboardSource) -> Vec<MemberStatus> {
    source.status().members.into_iter().filter(|member| member.role != Role::Client).collect()
}

async fn fetch_logs(
    source: &dyn DashboardSource,
    members: &[MemberStatus],
    lines_max: u32,
) -> BTreeMap<NodeId, NodeLog> {
    let nodes: Vec<NodeId> = members.iter().map(|member| member.node).collect();
    source.logs(&nodes, lines_max).await.into_iter().map(|log| (log.node, log)).collect()
}
