//! Finds out whether a cluster still has nodes of 0.5.0, which lack the task `inspect_file` and know no null markers.

use std::collections::HashSet;

use futures::{StreamExt, stream};
use parking_lot::Mutex;
use starling_client::Cluster;
use starling_core::ids::NodeId;
use starling_link::question::protocol_of;
use starling_runtime::mesh::Role;

/// The first protocol whose nodes have `inspect_file`, and read null markers as NULL.
const INSPECTION_PROTOCOL: u32 = 16;

/// The number of nodes that are asked concurrently.
const NODE_CONCURRENCY: usize = 32;

/// The members that are known to speak that protocol. They are not asked again for each table.
#[derive(Default)]
struct UpgradedNodes(Mutex<HashSet<NodeId>>);

/// True if a scheduler or a worker reports an earlier protocol. One that does not answer does not count, so that a
/// crash does not change the types of a table.
pub(super) async fn has_old_nodes(cluster: &Cluster) -> bool {
    let (mesh, known) = (cluster.mesh(), cluster.extension(UpgradedNodes::default));
    let members = mesh.members().into_iter().filter(|member| member.info.role != Role::Client);
    let nodes: HashSet<NodeId> = members.map(|member| member.node).filter(|node| *node != mesh.node()).collect();
    let unknown: Vec<NodeId> = {
        let mut upgraded = known.0.lock();
        upgraded.retain(|node| nodes.contains(node));
        nodes.difference(&upgraded).copied().collect()
    };
    let ask = move |node| async move { (node, protocol_of(mesh, node).await) };
    let mut answers = stream::iter(unknown).map(ask).buffer_unordered(NODE_CONCURRENCY);
    while let Some((node, answer)) = answers.next().await {
        let Ok(protocol) = answer else { continue };
        if protocol < INSPECTION_PROTOCOL {
            return true;
        }
        known.0.lock().insert(node);
    }
    false
}
