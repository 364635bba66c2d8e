//! Test hooks that let other crates simulate a faulty peer by writing arbitrary bytes to mesh streams.

use std::io;

use bytes::Bytes;
use futures::{AsyncRead, AsyncWrite};
use starling_core::ids::NodeId;

use super::relay::{self, StreamService};
use super::{Mesh, MeshError};

#[doc(hidden)]
impl Mesh {
    /// Opens a link stream or a bulk stream, without writing to it.
    pub async fn open_raw(
        &self,
        node: NodeId,
        is_link: bool,
    ) -> Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>, MeshError> {
        let service = if is_link { StreamService::Link } else { StreamService::Bulk };
        Ok(relay::open(self.shared(), node, service).await?.stream)
    }

    /// Sends a raw frame on the gossip stream to a connected node.
    pub async fn send_raw_gossip(&self, node: NodeId, frame: Bytes) -> io::Result<()> {
        let sender = self.shared().table().sender_to(node).cloned().ok_or(io::ErrorKind::NotConnected)?;
        sender.send(frame).await.map_err(io::Error::other)
    }
}
