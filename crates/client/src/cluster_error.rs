//! The errors of starting a cluster or connecting to one.

use starling_runtime::mesh::MeshError;
use starling_runtime::secret::SecretError;
use starling_runtime::task::ClientError;

use crate::node_error::NodeError;
use starling_link::LinkRefusal;

/// An error starting or connecting to a cluster. A failed attempt leaves nothing running.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The mesh could not be started or joined.
    #[error(transparent)]
    Mesh(#[from] MeshError),
    /// A node of an embedded cluster could not be started.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// There is no usable secret.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The client has no address of a node.
    #[error("a client needs a node to connect to: pass an address, such as 10.12.0.10:8786")]
    NoAddress,
    /// The cluster has no leader. The text gives the reason and the remedy.
    #[error("{0}")]
    NoScheduler(String),
    /// The scheduler refused the client.
    #[error("the scheduler refused the client: {0}")]
    Refused(#[from] LinkRefusal),
    /// [`Cluster::current`](crate::Cluster::current) was called outside of a task.
    #[error("`Cluster::current()` works only inside a task: connect to the cluster instead")]
    NotInTask,
    /// The scheduler is gone, or did not answer.
    #[error(transparent)]
    Client(#[from] ClientError),
}
