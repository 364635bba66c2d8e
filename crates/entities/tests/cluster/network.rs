//! A leader that hosts nothing, and the hosts that a test starts.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::{BoxFuture, ready};
use futures::{FutureExt, SinkExt, StreamExt};
use parking_lot::Mutex;
use starling_core::ids::{NodeId, Term};
use starling_core::protocol::LedgerEntry;
use starling_core::wire::PROTOCOL_VERSION;
use starling_entities::embed::{ConnectError, Connection, EntityService, Environment, RedbStorage, ServiceConfig};
use starling_entities::{Entities, Registered};
use starling_quorum::{Disk, MemoryDisk, Quorum, QuorumConfig, Transport, TransportError};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

const LEADER: NodeId = NodeId([0; 32]);
const START_MS: u64 = 1_000_000_000;

/// A running node. Dropping it is a crash.
pub(crate) struct Node {
    pub(crate) service: EntityService,
    port: Port,
}

#[derive(Clone)]
struct Port {
    node: NodeId,
    protocol: u32,
    services: Arc<Mutex<BTreeMap<NodeId, EntityService>>>,
    started: Instant,
    skew_seconds: Arc<AtomicI64>,
    reset: Arc<Notify>,
}

pub(crate) async fn pass_seconds(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

impl Node {
    pub(crate) async fn leader() -> Node {
        Node::leader_on(Box::new(MemoryDisk::new())).await
    }

    pub(crate) async fn leader_on(disk: Box<dyn Disk>) -> Node {
        let port = Port {
            node: LEADER,
            protocol: PROTOCOL_VERSION,
            services: Arc::default(),
            started: Instant::now(),
            skew_seconds: Arc::default(),
            reset: Arc::default(),
        };
        let config = QuorumConfig { table: Some(Arc::new(RedbStorage::in_memory())), ..QuorumConfig::new(LEADER) };
        let quorum = Quorum::start_on(config, Arc::new(port.clone()), disk).await.unwrap();
        quorum.bootstrap().await.unwrap();
        quorum.propose(LedgerEntry::Founded(Term::before_founding(1, 0))).await.unwrap();
        Node::start(port, ServiceConfig { is_host: false, quorum: Some(quorum), ..ServiceConfig::new(Vec::new()) })
    }

    /// Starts a host with one type, and lets it get its shards.
    pub(crate) async fn add_host<E: Registered>(&self, number: u8) -> Node {
        self.add_node(number, PROTOCOL_VERSION, ServiceConfig::new(vec![E::definition()])).await
    }

    /// Starts a node whose connections have this protocol.
    pub(crate) async fn add_node(&self, number: u8, protocol: u32, config: ServiceConfig) -> Node {
        let port = Port {
            node: NodeId([number; 32]),
            protocol,
            skew_seconds: Arc::default(),
            reset: Arc::default(),
            ..self.port.clone()
        };
        let host = Node::start(port, config);
        pass_seconds(1).await;
        host
    }

    fn start(port: Port, config: ServiceConfig) -> Node {
        let service = EntityService::start(Box::new(port.clone()), config);
        port.services.lock().insert(port.node, service.clone());
        Node { service, port }
    }

    pub(crate) fn set_skew_seconds(&self, seconds: i64) {
        self.port.skew_seconds.store(seconds, Ordering::Relaxed);
    }

    pub(crate) async fn leave(self) {
        self.service.leave().await;
    }

    /// Breaks the connections that the node has opened.
    pub(crate) fn reset_connections(&self) {
        self.port.reset.notify_waiters();
    }
}

impl Deref for Node {
    type Target = Entities;

    fn deref(&self) -> &Entities {
        self.service.entities()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.service.close();
        self.port.services.lock().remove(&self.port.node);
    }
}

impl Port {
    fn open(&self, node: NodeId, serve: impl FnOnce(&EntityService, Connection)) -> Result<Connection, String> {
        let end = |sink: mpsc::Sender<Bytes>, stream: mpsc::Receiver<Bytes>| Connection {
            sink: Box::pin(sink.sink_map_err(drop)),
            stream: stream.take_until(Arc::clone(&self.reset).notified_owned()).boxed(),
            protocol: self.protocol,
        };
        let ((requests, incoming), (responses, answers)) = (mpsc::channel(16), mpsc::channel(16));
        serve(self.services.lock().get(&node).ok_or("the node is down")?, end(responses, incoming));
        Ok(end(requests, answers))
    }
}

impl Transport for Port {
    fn call(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        unreachable!("there is only one voter")
    }
}

impl Environment for Port {
    fn node(&self) -> NodeId {
        self.node
    }

    fn now_ms(&self) -> u64 {
        let true_ms = START_MS + self.started.elapsed().as_millis() as u64;
        true_ms.saturating_add_signed(1_000 * self.skew_seconds.load(Ordering::Relaxed))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn spawn_handler(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn connect(&self, node: NodeId) -> BoxFuture<'static, Result<Connection, String>> {
        ready(self.open(node, EntityService::serve_calls)).boxed()
    }

    fn connect_to_leader(&self) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        let opened = self.open(LEADER, |leader, connection| leader.serve_session(self.node, connection));
        ready(opened.map_err(ConnectError::Unavailable)).boxed()
    }

    fn connect_as_admin(&self) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        ready(self.open(LEADER, EntityService::serve_admin).map_err(ConnectError::Unavailable)).boxed()
    }
}
