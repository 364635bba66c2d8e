//! One-shot RPCs ("questions") that any node serves, even without a scheduler. The first message of a link is the
//! request, and a single message is the response.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_core::ids::NodeId;
use starling_runtime::mesh::{
    AccessReport, Budget, Link, LinkError, LinkReceiver, LinkSender, Mesh, MeshError, Offence, Role,
};
use tokio::time::timeout;

use crate::{Hello, encode_one};

/// The timeout of a request that needs no computation.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest number of nodes that are asked for their protocol at a time.
const CONCURRENT_REQUESTS_MAX: usize = 32;
/// The chunk size of a long message, in bytes.
const CHUNK_BYTES: usize = 4 * 1024 * 1024;
/// The maximum size of a long message in bytes, the same as for a block.
const LONG_BYTES_MAX: u64 = 16 << 30;
/// The number of response bytes that count as one request for rate limiting.
const RESPONSE_BYTES_PER_REQUEST: usize = 16 * 1024;

/// Responds to the request that opened this link. `answer` is polled once the peer's rate limit allows it, and never if
/// the peer closes the link or sends more data first.
pub async fn answer<A: Serialize>(link: Link, answer: impl Future<Output = A>) {
    let Link { tx, mut rx, .. } = link;
    let account = rx.account().clone();
    let respond = async {
        account.spend(Budget::Requests, 1).await;
        let Ok(frame) = encode_one(&answer.await) else { return };
        let cost = frame.len() / RESPONSE_BYTES_PER_REQUEST;
        // An error means that the peer has gone.
        let _ = tx.send(frame).await;
        account.spend(Budget::Requests, cost).await;
        tx.closed().await;
    };
    tokio::select! {
        () = respond => {}
        _ = rx.recv() => {}
    }
}

/// Sends a long message: a frame with its length, and then its chunks.
pub async fn send_long(link: &LinkSender, mut message: Bytes) -> Result<(), LinkError> {
    link.send(Bytes::copy_from_slice(&(message.len() as u64).to_le_bytes())).await?;
    while !message.is_empty() {
        link.send(message.split_to(CHUNK_BYTES.min(message.len()))).await?;
    }
    Ok(())
}

/// Receives what [`send_long`] has sent. `None` if the link is closed first, or the message has more than 16 GiB.
pub async fn receive_long(link: &mut LinkReceiver) -> Option<Bytes> {
    let length = u64::from_le_bytes(link.recv().await?[..].try_into().ok()?);
    if length > LONG_BYTES_MAX {
        link.account()
            .report(Offence::Refused, &format_args!("it has {length} bytes, and the limit is {LONG_BYTES_MAX}"));
        return None;
    }
    let mut message = Vec::new();
    while (message.len() as u64) < length {
        message.extend_from_slice(&link.recv().await?);
    }
    Some(message.into())
}

/// Sends a request that the node can answer without a scheduler.
pub async fn ask<T: DeserializeOwned>(mesh: &Mesh, node: NodeId, hello: &Hello) -> Result<T, MeshError> {
    ask_within(RESPONSE_TIMEOUT, mesh, node, hello).await
}

/// As [`ask`], with this timeout.
pub async fn ask_within<T: DeserializeOwned>(
    time_limit: Duration,
    mesh: &Mesh,
    node: NodeId,
    hello: &Hello,
) -> Result<T, MeshError> {
    let frame = ask_boxed(time_limit, mesh, node, hello).await?;
    postcard::from_bytes(&frame).map_err(|error| MeshError::Protocol { node, why: error.to_string() })
}

/// The latest protocol that a node speaks.
pub async fn protocol_of(mesh: &Mesh, node: NodeId) -> Result<u32, MeshError> {
    Ok(ask::<AccessReport>(mesh, node, &Hello::Access).await?.protocol)
}

/// The error that a node does not, or may not, support the required protocol.
#[derive(Debug, thiserror::Error)]
pub enum NotSpoken {
    /// The node is not upgraded yet.
    #[error("node {0} speaks protocol {1}: upgrade it")]
    Earlier(NodeId, u32),
    /// The node has not answered.
    #[error("the protocol of node {0} is not known: {1}")]
    Unknown(NodeId, #[source] MeshError),
}

/// Fails unless all members other than clients speak this protocol, and so do `extra_nodes`, such as voters that are
/// down. Asks each of them.
pub async fn check_every_node_speaks(mesh: &Mesh, extra_nodes: Vec<NodeId>, protocol: u32) -> Result<(), NotSpoken> {
    let members = mesh.members().into_iter().filter(|member| member.info.role != Role::Client);
    let mut nodes: BTreeSet<NodeId> = members.map(|member| member.node).collect();
    nodes.extend(&extra_nodes);
    nodes.remove(&mesh.node());
    let extra_nodes = &extra_nodes;
    let check = move |node| async move {
        match protocol_of(mesh, node).await {
            Ok(version) if version >= protocol => Ok(()),
            Ok(version) => Err(NotSpoken::Earlier(node, version)),
            // A member may leave while it is asked.
            Err(_) if mesh.member(node).is_none() && !extra_nodes.contains(&node) => Ok(()),
            Err(error) => Err(NotSpoken::Unknown(node, error)),
        }
    };
    stream::iter(nodes).map(check).buffer_unordered(CONCURRENT_REQUESTS_MAX).try_collect().await
}

#[inline(never)]
fn ask_boxed<'a>(
    time_limit: Duration,
    mesh: &'a Mesh,
    node: NodeId,
    hello: &'a Hello,
) -> BoxFuture<'a, Result<Bytes, MeshError>> {
    Box::pin(request_frame(time_limit, mesh, node, hello))
}

/// The encoded answer of a node.
async fn request_frame(time_limit: Duration, mesh: &Mesh, node: NodeId, hello: &Hello) -> Result<Bytes, MeshError> {
    let mut link = hello.open(mesh, node).await?;
    first_frame(&mut link, time_limit).await
}

/// Receives the response to a link's first message. A timeout means that the node is overloaded or gone; it may be
/// retried.
pub(crate) async fn first_frame(link: &mut Link, time_limit: Duration) -> Result<Bytes, MeshError> {
    let node = link.peer;
    match timeout(time_limit, link.rx.recv()).await {
        Ok(Some(frame)) => Ok(frame),
        Ok(None) => Err(MeshError::Broken { node, source: std::io::Error::other("it did not answer") }),
        Err(_) => Err(timed_out(node, time_limit)),
    }
}

pub(crate) fn timed_out(node: NodeId, after: Duration) -> MeshError {
    MeshError::Timeout { what: format!("a request to node {node}"), ms: after.as_millis() as u64 }
}
