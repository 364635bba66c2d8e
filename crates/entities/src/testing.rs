//! Entities without a cluster, for the tests of a program: [`TestEntities`].

use std::collections::HashMap;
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
use starling_core::protocol::LedgerEntry;
use starling_core::wire::PROTOCOL_VERSION;
use starling_quorum::{Quorum, QuorumConfig, Transport, TransportError};
use tokio::time::{Instant, sleep};

use crate::coordinator::post_office::first_rows;
use crate::environment::{ConnectError, Connection, Environment};
use crate::mail::{INBOXES, Post, id_in, parse_inbox_key};
use crate::node::{Entities, EntityService, ServiceConfig};
use crate::record::{DUE_PREFIX, Record, due_bound, record_key};
use crate::registry::EntityType;
use crate::retries::HeldSenders;
use crate::storage::RedbStorage;

const NODE: NodeId = NodeId([1; 32]);
/// The longest wait for reminders and posts.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest wait for the retries of posts.
const RETRIES_TIMEOUT: Duration = Duration::from_secs(600);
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
        quorum.propose(LedgerEntry::Founded(Term::before_founding(1, 0))).await.expect("the only voter commits");
        let config = ServiceConfig { quorum: Some(quorum.clone()), ..ServiceConfig::new(EntityType::linked()) };
        let service = EntityService::start(Box::new(Arc::clone(&loopback)), config);
        service.entities().node.clock.use_wall_clock();
        *loopback.service.lock() = Some(service.clone());
        TestEntities { service, quorum, loopback }
    }

    /// Makes a value available to [`Context::resource`](crate::Context::resource).
    #[must_use]
    pub fn with_resource<T: Send + Sync + 'static>(self, value: T) -> TestEntities {
        self.node.resources.insert(value);
        self
    }

    /// Moves the clock of reminders and retries forward, and waits until everything that is due is handled. A post whose
    /// next [retry](crate::Durable::POST_RETRY_TIMEOUT) is later stays.
    ///
    /// # Panics
    /// If that takes more than 30 seconds.
    pub async fn advance(&self, time: Duration) {
        // The time for the retries of a post starts with its first failure.
        self.handle_due().await;
        self.loopback.offset_ms.fetch_add(time.as_millis() as u64, Ordering::Relaxed);
        self.handle_due().await;
    }

    /// Waits until all reminders that are due are handled, and all posts are handled or are dead letters. For a post that
    /// keeps failing, that takes the [time of its retries](crate::Durable::POST_RETRY_TIMEOUT), unless tokio's clock is
    /// paused.
    ///
    /// # Panics
    /// If handlers take more than 30 seconds, or retries more than 10 minutes.
    pub async fn settle(&self) {
        let deadline = Instant::now() + RETRIES_TIMEOUT;
        self.handle_due().await;
        while self.has_rows(INBOXES.0, Bytes::from_static(INBOXES.1)).await {
            assert!(Instant::now() < deadline, "posts are still retried after {RETRIES_TIMEOUT:?}: use `advance`");
            sleep(10 * POLL_INTERVAL).await;
        }
    }

    async fn handle_due(&self) {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let now_ms = self.loopback.now_ms();
        let commits = || self.service.overview().map(|overview| overview.commits);
        loop {
            // A handled post may add another one to an inbox that was already read.
            let commits_before = commits();
            let is_due = self.has_rows(DUE_PREFIX, due_bound(now_ms + 1)).await || self.has_due_post(now_ms).await;
            let has_posts = self.has_rows(INBOXES.0, Bytes::from_static(INBOXES.1)).await;
            if !is_due && (!has_posts || commits() == commits_before) {
                return;
            }
            assert!(Instant::now() < deadline, "posts or reminders are not handled after {SETTLE_TIMEOUT:?}");
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn has_rows(&self, after: &'static [u8], end: Bytes) -> bool {
        first_rows(&self.quorum, Bytes::from_static(after), end).await.is_ok_and(|(rows, _)| !rows.is_empty())
    }

    /// Returns whether some post does not wait for a later retry.
    async fn has_due_post(&self, now_ms: u64) -> bool {
        let mut held: HashMap<_, HeldSenders> = HashMap::new();
        let mut after = Some(Bytes::from_static(INBOXES.0));
        while let Some(start) = after {
            let (rows, limit) =
                first_rows(&self.quorum, start, Bytes::from_static(INBOXES.1)).await.unwrap_or_default();
            for (key, row) in rows {
                let (Some(entity), Some(id), Some(post)) = (parse_inbox_key(&key), id_in(&key), Post::decode(&row))
                else {
                    continue;
                };
                let record = self.read_record(record_key(&entity.type_name, &entity.key)).await.unwrap_or_default();
                if held.entry(entity).or_default().admit(id, post.origin, &record.retries, now_ms) {
                    return true;
                }
            }
            after = limit;
        }
        false
    }

    async fn read_record(&self, key: Bytes) -> Option<Record> {
        let row = self.quorum.read_table(vec![key], 0).await.ok()?.pop()??;
        Record::decode(&row).ok()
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
}
