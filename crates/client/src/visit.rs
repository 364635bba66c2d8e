//! Joins a mesh as a client without opening a job, for requests that need no scheduler.

use std::sync::Arc;

use starling_core::ids::NodeId;
use starling_link::NoOutputs;
use starling_link::background::spawn;
use starling_runtime::mesh::{MemberInfo, Mesh, MeshConfig, MeshError, MeshLimits, Multiaddr, Role};
use starling_runtime::secret::ClusterSecret;

use crate::cluster_error::ClusterError;

/// A mesh that has joined a cluster. Its owner shuts it down.
pub(crate) struct JoinedMesh {
    pub(crate) mesh: Mesh,
    /// The node that has answered.
    pub(crate) node: NodeId,
    /// The address at which it has answered.
    pub(crate) addr: Multiaddr,
}

/// Joins at the first address that answers. The error is a refusal if there was one, and otherwise that of the first
/// address.
pub(crate) async fn join_mesh(
    addrs: &[Multiaddr],
    secret: Option<ClusterSecret>,
    name: &str,
) -> Result<JoinedMesh, ClusterError> {
    let member = MemberInfo { name: name.to_owned(), role: Role::Client, room: 0, keeps: false };
    let config = MeshConfig { keypair: None, listen: Vec::new(), secret, member, limits: MeshLimits::default() };
    let (mesh, mut events) = Mesh::start(config, Arc::new(NoOutputs)).await?;
    // This task exits when the mesh shuts down.
    spawn(async move { while events.recv().await.is_some() {} });
    let mut errors = Vec::new();
    for addr in addrs {
        match mesh.join(addr).await {
            Ok(node) => return Ok(JoinedMesh { mesh, node, addr: addr.clone() }),
            Err(error) => errors.push(error),
        }
    }
    mesh.shutdown().await;
    let error = errors.into_iter().min_by_key(|error| !matches!(error, MeshError::Refused { .. }));
    Err(error.map_or(ClusterError::NoAddress, Into::into))
}
