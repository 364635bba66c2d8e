//! Questions that any node answers, also without a scheduler. The first message of a link is the question, and one
//! message is the answer.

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

/// The longest wait for an answer that the node has at hand.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest number of nodes that are asked for their protocol at a time.
const ASKED_MAX: usize = 32;
/// The largest piece of a long message, in bytes.
const PIECE_BYTES: usize = 4 * 1024 * 1024;
/// The largest long message, in bytes: as much as a block.
const LONG_BYTES_MAX: u64 = 16 << 30;
/// The number of bytes of an answer that cost as much as its question.
const ANSWER_BYTES_PER_UNIT: usize = 16 * 1024;

/// Sends the answer to the question that has opened this link. It is computed when the asking node has its turn, and
/// not at all if that node closes the link or sends more.
pub async fn answer<A: Serialize>(link: Link, answer: impl Future<Output = A>) {
    let Link { tx, mut rx, .. } = link;
    let account = rx.account().clone();
    let answering = async {
        account.spend(Budget::Requests, 1).await;
        let Ok(frame) = encode_one(&answer.await) else { return };
        let units = frame.len() / ANSWER_BYTES_PER_UNIT;
        // An error means that the peer has gone.
        let _ = tx.send(frame).await;
        account.spend(Budget::Requests, units).await;
        tx.closed().await;
    };
    tokio::select! {
        () = answering => {}
        _ = rx.recv() => {}
    }
}

/// Sends a long message: a frame with its length, and then its pieces.
pub async fn send_long(link: &LinkSender, mut message: Bytes) -> Result<(), LinkError> {
    link.send(Bytes::copy_from_slice(&(message.len() as u64).to_le_bytes())).await?;
    while !message.is_empty() {
        link.send(message.split_to(PIECE_BYTES.min(message.len()))).await?;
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

/// Asks a node a question that it can answer without a scheduler.
pub async fn ask<T: DeserializeOwned>(mesh: &Mesh, node: NodeId, hello: &Hello) -> Result<T, MeshError> {
    ask_within(ANSWER_TIMEOUT, mesh, node, hello).await
}

/// As [`ask`], for an answer that may take as long as `time_limit`.
pub async fn ask_within<T: DeserializeOwned>(
    time_limit: Duration,
    mesh: &Mesh,
    node: NodeId,
    hello: &Hello,
) -> Result<T, MeshError> {
    let frame = asking(time_limit, mesh, node, hello).await?;
    postcard::from_bytes(&frame).map_err(|error| MeshError::Protocol { node, why: error.to_string() })
}

/// The latest protocol that a node speaks.
pub async fn protocol_of(mesh: &Mesh, node: NodeId) -> Result<u32, MeshError> {
    Ok(ask::<AccessReport>(mesh, node, &Hello::Access).await?.protocol)
}

/// A node that may not be able to read what a later protocol writes.
#[derive(Debug, thiserror::Error)]
pub enum NotSpoken {
    /// The node is not upgraded yet.
    #[error("node {0} speaks protocol {1}: upgrade it")]
    Earlier(NodeId, u32),
    /// The node has not answered.
    #[error("the protocol of node {0} is not known: {1}")]
    Unknown(NodeId, #[source] MeshError),
}

/// Fails unless all members other than clients speak this protocol, and so do `others`, such as voters that are down.
/// Asks each of them.
pub async fn check_every_node_speaks(mesh: &Mesh, others: Vec<NodeId>, protocol: u32) -> Result<(), NotSpoken> {
    let members = mesh.members().into_iter().filter(|member| member.info.role != Role::Client);
    let mut nodes: BTreeSet<NodeId> = members.map(|member| member.node).collect();
    nodes.extend(&others);
    nodes.remove(&mesh.node());
    let others = &others;
    let check = move |node| async move {
        match protocol_of(mesh, node).await {
            Ok(spoken) if spoken >= protocol => Ok(()),
            Ok(spoken) => Err(NotSpoken::Earlier(node, spoken)),
            // A member may leave while it is asked.
            Err(_) if mesh.member(node).is_none() && !others.contains(&node) => Ok(()),
            Err(error) => Err(NotSpoken::Unknown(node, error)),
        }
    };
    stream::iter(nodes).map(check).buffer_unordered(ASKED_MAX).try_collect().await
}

#[inline(never)]
fn asking<'a>(
    time_limit: Duration,
    mesh: &'a Mesh,
    node: NodeId,
    hello: &'a Hello,
) -> BoxFuture<'a, Result<Bytes, MeshError>> {
    Box::pin(answer_of(time_limit, mesh, node, hello))
}

/// The encoded answer of a node.
async fn answer_of(time_limit: Duration, mesh: &Mesh, node: NodeId, hello: &Hello) -> Result<Bytes, MeshError> {
    let mut link = hello.open(mesh, node).await?;
    first_frame(&mut link, time_limit).await
}

/// The answer to the first message of a link. A node that gives none is overloaded or gone, and may be asked again.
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
