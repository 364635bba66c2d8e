//! The leader's report on entities, as a view for the page.

use serde::Serialize;
use starling_actors::NodeStatus;
use starling_actors::metrics::{FeedLag, name_of};
use starling_core::ids::NodeId;
use starling_core::protocol::{EntityLoad, EntityOverview};

/// The entities of a cluster in the API. `openapi.json` describes the fields.
#[derive(Serialize)]
pub(crate) struct EntitiesView {
    hosts: Vec<HostView>,
    undelivered_posts: u64,
    dead_letters: u64,
    table_bytes: u64,
    log_bytes: u64,
    lagging: Vec<String>,
    feeds: Vec<FeedLag>,
}

/// One type on one node.
#[derive(Serialize)]
struct HostView {
    type_name: String,
    hosted_version: u32,
    node: String,
    version: u32,
    load: Option<EntityLoad>,
}

pub(crate) fn view(overview: &EntityOverview, feeds: Vec<FeedLag>, status: &NodeStatus) -> EntitiesView {
    let name = |node: NodeId| name_of(status, node).map_or_else(|| node.to_string(), str::to_owned);
    let hosts = overview.types.iter().flat_map(|entity_type| {
        entity_type.hosts.iter().map(|host| HostView {
            type_name: entity_type.name.clone(),
            hosted_version: entity_type.version,
            node: name(host.node),
            version: host.version,
            load: host.load,
        })
    });
    EntitiesView {
        hosts: hosts.collect(),
        undelivered_posts: overview.undelivered_posts,
        dead_letters: overview.dead_letters,
        table_bytes: overview.table_bytes,
        log_bytes: overview.log_bytes,
        lagging: overview.lagging.iter().copied().map(name).collect(),
        feeds,
    }
}
