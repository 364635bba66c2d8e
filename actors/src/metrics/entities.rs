//! The metrics of entities.

use starling_core::ids::NodeId;
use starling_core::protocol::{EntityLoad, EntityOverview};
use starling_link::NodeStatus;

use super::MetricsWriter;

/// Writes the leader's report.
pub fn entity_metrics(overview: &EntityOverview, status: &NodeStatus) -> String {
    let mut out = MetricsWriter::default();
    for (name, kind, help, value) in [
        ("starling_entity_commits_total", "counter", "The log entries of this leader for entities", overview.commits),
        ("starling_entity_posts", "gauge", "The stored posts that are not handled yet", overview.undelivered_posts),
        ("starling_entity_dead_letters", "gauge", "The dead letters", overview.dead_letters),
        ("starling_entity_table_bytes", "gauge", "The size of the leader's table on disk", overview.table_bytes),
        ("starling_entity_log_bytes", "gauge", "The size of the leader's log on disk", overview.log_bytes),
        ("starling_entity_lagging_nodes", "gauge", "The nodes whose copy is behind", overview.lagging.len() as u64),
    ] {
        out.family(name, kind, help);
        out.value(name, &[], value);
    }
    out.family("starling_entity_version", "gauge", "The version of a type that is hosted");
    for entity_type in &overview.types {
        out.value("starling_entity_version", &[("type", &entity_type.name)], entity_type.version);
    }
    let mut family = |name, kind, help, value: fn(EntityLoad) -> u64| {
        out.family(name, kind, help);
        for entity_type in &overview.types {
            for (node, load) in entity_type.hosts.iter().filter_map(|host| Some((host.node, host.load?))) {
                let (id, node_name) = (node.to_string(), name_of(status, node).unwrap_or_default());
                out.value(name, &[("type", &entity_type.name), ("node", &id), ("name", node_name)], value(load));
            }
        }
    };
    family("starling_entity_shards", "gauge", "The shards that a node owns, of 256", |load| load.shards);
    family("starling_entity_active", "gauge", "The entities in memory", |load| load.active);
    family("starling_entity_active_bytes", "gauge", "The size of their encoded states", |load| load.bytes);
    family("starling_entity_messages_total", "counter", "The handled messages and reminders", |load| load.handled);
    family("starling_entity_failures_total", "counter", "The handlers that have failed", |load| load.failed);
    family("starling_entity_stuck_handlers", "gauge", "The handlers that run for more than 10 s", |load| load.stuck);
    out.into_text()
}

/// The name of a member, or of a voter that is away.
pub fn name_of(status: &NodeStatus, node: NodeId) -> Option<&str> {
    let away = status.quorum.iter().flat_map(|quorum| &quorum.away);
    status.members.iter().chain(away).find(|member| member.node == node).map(|member| member.name.as_str())
}
