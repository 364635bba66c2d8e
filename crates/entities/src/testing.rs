//! Entities without a cluster, for the tests of a program: [`TestEntities`].

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::{BoxFuture, ready};
use futures::{FutureExt, SinkExt, StreamExt};
use parking_lot::Mutex;
use starling_core::ids::{NodeId, Term};
use starling_core::ledger::Entry;
use starling_core::wire::PROTOCOL_VERSION;
use starling_quorum::{Quorum, QuorumConfig, Transport, TransportError};
use tokio::time::{Instant, sleep};

use crate::coordinator::post_office::first_rows;
use crate::environment::{ConnectError, Connection, Environment};
use crate::mail::INBOXES;
use crate::node::{Entities, EntityService, ServiceConfig};
use crate::record::{DUE_PREFIX, due_bound};
use crate::registry::EntityType;
use crate::storage::RedbStorage;

const NODE: NodeId = NodeId([1; 32]);
/// The longest wait for reminders and posts.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// All entity types of the program, in the memory of this task's runtime. It opens no socket and no file, and otherwise
/// behaves as a cluster of one node. With tokio's paused clock, a test takes milliseconds.
///
/// It dereferences to [`Entities`], and stops them when it is dropped.
pub struct TestEntities {
    service: EntityService,
    quorum: Quorum,
    loopback: Arc<Loopback>,
}

impl TestEntities {
    /// Starts without any state.
    ///
    /// # Panics
    /// Outside of a tokio runtime with timers.
    pub async fn start() -> TestEntities {
        let loopback = Arc::new(Loopback {
            service: Mutex::default(),
            started: Instant::now(),
            offset_ms: AtomicU64::new(SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)),
        });
        let config = QuorumConfig { table: Some(Arc::new(RedbStorage::in_memory())), ..QuorumConfig::new(NODE) };
        let quorum = Quorum::start(config, Arc::new(NoPeers)).await.expect("a quorum in memory starts");
        quorum.bootstrap().await.expect("the only voter is elected");
        quorum.propose(Entry::Founded(Term::before_founding(1, 0))).await.expect("the only voter commits");
        let config = ServiceConfig { quorum: Some(quorum.clone()), ..ServiceConfig::new(EntityType::linked()) };
        let service = EntityService::start(Box::new(Arc::clone(&loopback)), config);
        *loopback.service.lock() = Some(service.clone());
        TestEntities { service, quorum, loopback }
    }

    /// Makes a value available to [`Context::resource`](crate::Context::resource).
    #[must_use]
    pub fn with_resource<T: Send + Sync + 'static>(self, value: T) -> TestEntities {
        self.node.resources.write().insert(value);
        self
    }

    /// Moves the clock of reminders forward, and [settles](TestEntities::settle).
    pub async fn advance(&self, time: Duration) {
        self.loopback.offset_ms.fetch_add(time.as_millis() as u64, Ordering::Relaxed);
        self.settle().await;
    }

    /// Waits until all posts and all reminders that are due are handled.
    ///
    /// # Panics
    /// If that takes more than 30 seconds.
    pub async fn settle(&self) {
        let (deadline, due_end) = (Instant::now() + SETTLE_TIMEOUT, due_bound(self.loopback.now_ms() + 1));
        let has_rows = async |after: &'static [u8], end: Bytes| {
            first_rows(&self.quorum, Bytes::from_static(after), end).await.is_ok_and(|(rows, _)| !rows.is_empty())
        };
        while has_rows(DUE_PREFIX, due_end.clone()).await || has_rows(INBOXES.0, Bytes::from_static(INBOXES.1)).await {
            assert!(Instant::now() < deadline, "posts or reminders are not handled after {SETTLE_TIMEOUT:?}");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Drops all durable entities from memory, as a failover does. Their next messages load the stored states.
    pub fn reload(&self) {
        self.node.session.end();
        crate::host::release_all(&self.node, EntityType::is_durable);
    }
}

impl Deref for TestEntities {
    type Target = Entities;

    fn deref(&self) -> &Entities {
        self.service.entities()
    }
}

impl Drop for TestEntities {
    fn drop(&mut self) {
        self.service.close();
        // The service and its environment refer to each other.
        self.loopback.service.lock().take();
    }
}

struct NoPeers;

impl Transport for NoPeers {
    fn call(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        ready(Err(TransportError("there is no other node".to_owned()))).boxed()
    }
}

/// The environment of a node that is its own leader.
struct Loopback {
    service: Mutex<Option<EntityService>>,
    started: Instant,
    /// The Unix time at `started`.
    offset_ms: AtomicU64,
}

impl Loopback {
    fn open(&self, serve: fn(&EntityService, Connection)) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        let end = |sink: mpsc::Sender<Bytes>, stream: mpsc::Receiver<Bytes>| Connection {
            sink: Box::pin(sink.sink_map_err(drop)),
            stream: stream.boxed(),
            protocol: PROTOCOL_VERSION,
        };
        let ((requests, incoming), (responses, answers)) = (mpsc::channel(16), mpsc::channel(16));
        let service = self.service.lock().clone();
        let connection =
            service.map(|service| serve(&service, end(responses, incoming))).map(|()| end(requests, answers));
        ready(connection.ok_or_else(|| ConnectError::Unavailable("the entities are not running".to_owned()))).boxed()
    }
}

impl Environment for Arc<Loopback> {
    fn node(&self) -> NodeId {
        NODE
    }

    fn now_ms(&self) -> u64 {
        self.offset_ms.load(Ordering::Relaxed) + self.started.elapsed().as_millis() as u64
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn spawn_handler(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn connect(&self, _: NodeId) -> BoxFuture<'static, Result<Connection, String>> {
        ready(Err("there is no other node".to_owned())).boxed()
    }

    fn connect_to_leader(&self) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        self.open(|service, connection| service.serve_session(NODE, connection))
    }

    fn connect_as_admin(&self) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        self.open(EntityService::serve_admin)
    }

    fn check_protocol(&self, _: u32, _: Vec<NodeId>) -> BoxFuture<'static, Result<(), ConnectError>> {
        ready(Ok(())).boxed()
    }
}
