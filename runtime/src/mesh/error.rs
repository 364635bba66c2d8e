//! Errors of the mesh, classified by what the user or the caller should do about them.

use std::io;
use std::path::PathBuf;

use libp2p::Multiaddr;
use starling_core::ids::{NodeId, TaskId};

use super::{Access, Refusal};

/// Errors of the mesh. Unless a variant says otherwise, nothing has changed and the operation may be tried again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MeshError {
    /// The string is not a valid address.
    #[error("{text:?} is not an address: {why}; write HOST:PORT or /ip4/IP/tcp/PORT")]
    BadAddress {
        /// The text that was given.
        text: String,
        /// The parse error.
        why: String,
    },
    /// The host name does not resolve.
    #[error("the host {host} is not known ({why}): check the spelling or use its IP address")]
    UnknownHost {
        /// The name.
        host: String,
        /// The resolver's error.
        why: String,
    },
    /// Another program listens there.
    #[error("{addr} is in use: stop the program that listens there or choose another port with --listen")]
    PortInUse {
        /// The address.
        addr: Multiaddr,
    },
    /// The system did not let this node listen.
    #[error("cannot listen on {addr}: {source}")]
    Listen {
        /// The address.
        addr: Multiaddr,
        /// The system's error.
        source: io::Error,
    },
    /// The connection was refused: nothing listens on that port.
    #[error("no node is listening on {addr}: start the node there first, or check the address and port")]
    NobodyListens {
        /// The address.
        addr: Multiaddr,
    },
    /// The machine does not answer.
    #[error("{addr} cannot be reached ({why}): check the address, the network and the firewall")]
    Unreachable {
        /// The address.
        addr: Multiaddr,
        /// The system's error.
        why: String,
    },
    /// A program listens there that does not speak the mesh's protocol.
    #[error(
        "the program on {addr} does not answer as a starling node ({why}): check the address and port; a node may \
         also close connections while many others are joining, so try again"
    )]
    NotStarling {
        /// The address.
        addr: Multiaddr,
        /// The program's behaviour.
        why: String,
    },
    /// The node at the address does not have the expected peer id.
    #[error("another node answers on {addr} than the one that its /p2p part names: check the address")]
    OtherNode {
        /// The address.
        addr: Multiaddr,
    },
    /// The address is this node's own.
    #[error("{addr} is this node itself: use the address of another node")]
    Itself {
        /// The address.
        addr: Multiaddr,
    },
    /// Another running process has this node's identity, and keeps it. This node's mesh has stopped.
    #[error(
        "node {node} runs twice, as {original} and as this process, {copy}, which is refused: one data directory is a \
         copy of the other; start this node with an empty one"
    )]
    #[non_exhaustive]
    Duplicate {
        /// The identity.
        node: NodeId,
        /// The name and the address of the process that keeps it.
        original: String,
        /// Those of this process.
        copy: String,
    },
    /// The admission handshake failed. Retrying without a change will not help.
    #[error("{at} and this node do not admit each other: {refusal}")]
    Refused {
        /// The address or the node.
        at: String,
        /// The reason.
        refusal: Refusal,
    },
    /// This node's ticket does not allow the action. Retrying will not help.
    #[error("{what} needs {needs}, and this node has {has}")]
    NotAllowed {
        /// The action.
        what: &'static str,
        /// The minimum access that allows it.
        needs: Access,
        /// This node's access.
        has: Access,
    },
    /// The other node's ticket does not allow it to answer.
    #[error("node {node} cannot be trusted with {what}: it has only {has}, or is relayed by such a node")]
    Untrusted {
        /// The node.
        node: NodeId,
        /// The action.
        what: &'static str,
        /// The node's access.
        has: Access,
    },
    /// The node runs an earlier release, which does not know the request.
    #[error("node {node} speaks protocol {protocol}, which lacks {what}: upgrade it first")]
    EarlierProtocol {
        /// The node.
        node: NodeId,
        /// Its protocol.
        protocol: u32,
        /// The action.
        what: &'static str,
    },
    /// The action makes no sense without a secret.
    #[error("{what} needs a cluster with a secret, and this one runs with --insecure")]
    Insecure {
        /// The action.
        what: &'static str,
    },
    /// The list of revoked tickets is full.
    #[error(
        "{max} tickets are revoked and not yet expired, which is the limit: stop the holder, and rotate the secret"
    )]
    TooManyRevoked {
        /// The limit.
        max: usize,
    },
    /// A rotation was given a ticket, or a secret that the cluster has had.
    #[error("the new secret is a ticket, or the cluster has had it before: generate another one")]
    NotNewSecret,
    /// The file with the revoked tickets cannot be read.
    #[error(
        "the revoked tickets cannot be read from {path}: {source}; restore the file, or remove it to admit them again"
    )]
    AccessFile {
        /// The file.
        path: PathBuf,
        /// The system's error, or the mistake in the file.
        source: io::Error,
    },
    /// The node was started with a secret that its cluster has rotated.
    #[error(
        "this secret was rotated: copy the new one from another node, or remove {path} to admit the old one's holders again"
    )]
    ReplacedSecret {
        /// The file that records the rotation.
        path: PathBuf,
    },
    /// There was no answer in time.
    #[error("{what} was not done within {ms} ms: the node may be overloaded or unreachable")]
    Timeout {
        /// The operation.
        what: String,
        /// The time limit in milliseconds.
        ms: u64,
    },
    /// The node is neither connected nor dialable, and no node that is connected with both relays to it.
    #[error("node {node} cannot be reached: {why}")]
    NoRoute {
        /// The node.
        node: NodeId,
        /// The reason.
        why: String,
    },
    /// The connection to the node broke during the operation, part of which may have been done.
    #[error("the connection to node {node} broke: {source}")]
    Broken {
        /// The node.
        node: NodeId,
        /// The error of the stream.
        source: io::Error,
    },
    /// The node sent a message that the protocol does not allow, and its stream was closed.
    #[error("node {node} broke the protocol: {why}")]
    Protocol {
        /// The node.
        node: NodeId,
        /// The mistake in the message.
        why: String,
    },
    /// The node rejected the block.
    #[error("node {node} rejected the block of task {task}: {why}")]
    PutRefused {
        /// The node.
        node: NodeId,
        /// The block's task.
        task: TaskId,
        /// The node's reason.
        why: String,
    },
    /// A block, frame or name is larger than the limits allow.
    #[error("{what} is {size} bytes, which is more than the limit of {max}: split it or raise the limit on every node")]
    TooLarge {
        /// The block, frame or name.
        what: String,
        /// Its size in bytes.
        size: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// The node's own keypair is not an ed25519 one.
    #[error("the node's key is not an ed25519 key: pass another key, or omit the key to generate one")]
    KeyType,
    /// The transport could not be set up.
    #[error("the transport cannot be set up: {0}")]
    Transport(String),
    /// The mesh was shut down.
    #[error("the mesh is shut down")]
    Closed,
}

impl MeshError {
    /// A [`MeshError::Duplicate`].
    #[doc(hidden)]
    pub fn duplicate(node: NodeId, original: String, copy: String) -> MeshError {
        MeshError::Duplicate { node, original, copy }
    }
}
