//! Direct requests from Python clients to a worker's Python host. They need neither the scheduler nor a slot.

use std::path::PathBuf;
use std::sync::{OnceLock, Weak};

use bytes::Bytes;
use futures::future::BoxFuture;
use starling_core::ids::NodeId;
use starling_link::Hello;
use starling_link::question::{receive_long, send_long};
use starling_runtime::mesh::{Link, Mesh, MeshError};

use crate::node_client::{CurrentNode, NodeClient};

/// The interpreter of this process's Python tasks, or of the program that it serves as a client.
pub static PYTHON_INTERPRETER: OnceLock<PathBuf> = OnceLock::new();

/// The handler of requests to a node's Python processes. Requests and replies are opaque outside `starling-pyhost`.
#[derive(Debug)]
pub struct PythonHandler(pub fn(CurrentNode, Bytes) -> BoxFuture<'static, Bytes>);

inventory::collect!(PythonHandler);

impl PythonHandler {
    /// Serves the request on this link. If the program has no Python host, the link is closed.
    pub async fn serve(mut link: Link, node: &Weak<NodeClient>) {
        let Some(request) = receive_long(&mut link.rx).await else { return };
        let handler = inventory::iter::<PythonHandler>.into_iter().next();
        let Some((PythonHandler(answer), node)) = handler.zip(node.upgrade()) else { return };
        let answer = answer(CurrentNode(node), request).await;
        // An error means that the peer has gone.
        if send_long(&link.tx, answer).await.is_ok() {
            link.tx.closed().await;
        }
    }

    /// Sends a request to a node, and waits for the answer as long as the link is open. `None` if the link is closed
    /// first: then the request may have been executed.
    ///
    /// # Errors
    /// The node cannot be reached. Then it has not got the request.
    pub async fn ask(mesh: &Mesh, node: NodeId, request: Bytes) -> Result<Option<Bytes>, MeshError> {
        let mut link = Hello::Python.open(mesh, node).await?;
        Ok(match send_long(&link.tx, request).await {
            Ok(()) => receive_long(&mut link.rx).await,
            Err(_) => None,
        })
    }
}
