//! Finds outputs that are missing from the location that the scheduler reported.

use starling_core::ids::{Attempt, NodeId, TaskId};
use starling_runtime::mesh::{Mesh, MeshError};
use starling_runtime::value::Encoded;

use crate::{Hello, question};

/// Asks a node for the holders of an attempt's output.
pub async fn ask_holders(mesh: &Mesh, node: NodeId, task: TaskId, attempt: Attempt) -> Result<Vec<NodeId>, MeshError> {
    question::ask(mesh, node, &Hello::WhoHas { task, attempt }).await
}

/// Fetches an attempt's output from the first of these nodes that has it.
pub async fn find(mesh: &Mesh, nodes: &[NodeId], task: TaskId, attempt: Attempt) -> Option<Encoded> {
    for node in nodes {
        match mesh.fetch_try(*node, task, attempt).await {
            Ok(Some(found)) => {
                tracing::debug!(%task, %node, "found an output by the registry");
                return Some(found);
            }
            Ok(None) => {}
            Err(error) => tracing::debug!(%task, %node, %error, "an output is not where the registry says"),
        }
    }
    None
}
