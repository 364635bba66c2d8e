//! The network, the clock and the executors of a node.

use std::pin::Pin;

use bytes::Bytes;
use futures::Sink;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use starling_core::ids::NodeId;

/// Everything that entities need from a node.
pub trait Environment: Send + Sync + 'static {
    /// The id of this node.
    fn node(&self) -> NodeId;
    /// The Unix time in milliseconds, by this node's wall clock.
    fn now_ms(&self) -> u64;
    /// Runs a task of this crate.
    fn spawn(&self, task: BoxFuture<'static, ()>);
    /// Runs a task with code of the program, which must not delay the tasks of [`spawn`](Environment::spawn).
    fn spawn_handler(&self, task: BoxFuture<'static, ()>);
    /// Opens a connection, which the other node passes to [`serve_calls`](crate::embed::EntityService::serve_calls).
    fn connect(&self, node: NodeId) -> BoxFuture<'static, Result<Connection, String>>;
    /// Opens a connection, which the leader passes to [`serve_session`](crate::embed::EntityService::serve_session).
    fn connect_to_leader(&self) -> BoxFuture<'static, Result<Connection, ConnectError>>;
    /// Opens a connection, which the leader passes to [`serve_admin`](crate::embed::EntityService::serve_admin).
    fn connect_as_admin(&self) -> BoxFuture<'static, Result<Connection, ConnectError>>;
    /// Writes a backup of the whole cluster to a file, and returns its size.
    fn back_up(&self, _path: std::path::PathBuf) -> BoxFuture<'static, Result<u64, crate::AdminError>> {
        let error = crate::AdminError::Unavailable("only the entities of a node can be backed up".to_owned());
        Box::pin(std::future::ready(Err(error)))
    }
    /// Fails unless all nodes of the cluster speak protocol 16. The error tells the user that `feature` needs that.
    fn check_every_node_speaks_protocol_16(&self, _feature: &'static str) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// What the network knows about a node that has no session with the leader.
    fn presence(&self, _node: NodeId) -> Presence {
        Presence::Ended
    }
}

/// Whether a node is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Presence {
    /// It is a member, although it may have failed or restarted within the last seconds.
    Member,
    /// It does not respond, and may be paused or cut off.
    Unresponsive,
    /// Its process has ended, or is not known at all.
    Ended,
}

/// An ordered, reliable stream of frames in both directions. Dropping it closes it.
pub struct Connection {
    /// Sends frames, and fails once the connection is closed.
    pub sink: Pin<Box<dyn Sink<Bytes, Error = ()> + Send>>,
    /// Receives frames until the connection is closed.
    pub stream: BoxStream<'static, Bytes>,
    /// The latest protocol that both sides speak.
    pub protocol: u32,
}

/// The reason why entities cannot use the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectError {
    /// It lasts until an operator acts, so calls fail at once.
    Unsupported(String),
    /// It may pass, so calls wait until their deadlines.
    Unavailable(String),
}
