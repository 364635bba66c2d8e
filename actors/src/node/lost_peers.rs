//! Logs the end of a link to another node: as a warning only if that node has failed, and not if it has stopped cleanly.

use std::time::Duration;

use starling_core::ids::NodeId;
use starling_runtime::mesh::Mesh;
use tokio::time::{Instant, sleep};

/// The longest wait for the mesh to tell what has become of a node. Its links close first.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// True for a node that is down without having said that it leaves.
pub(super) fn has_failed(mesh: &Mesh, node: NodeId) -> bool {
    !mesh.is_closed() && mesh.member(node).is_none() && !mesh.has_left(node)
}

/// Like [`has_failed`], just after a link to the node has closed.
pub(super) async fn turns_out_failed(mesh: &Mesh, node: NodeId) -> bool {
    let deadline = Instant::now() + VERDICT_TIMEOUT;
    while node != mesh.node() && mesh.member(node).is_some() && !mesh.is_closed() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    has_failed(mesh, node)
}
