//! Processes that can be paused and killed, and connections between them. As with TCP, a partition delays frames and
//! loses none, until the connection is reset.

use std::collections::BTreeMap;
use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::BoxFuture;
use futures::{FutureExt, SinkExt, StreamExt};
use parking_lot::Mutex;
use starling_core::ids::{NodeId, Term};
use starling_core::wire::PROTOCOL_VERSION;
use starling_entities::embed::{ConnectError, Connection, EntityService, Environment};
use starling_quorum::Quorum;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::clocks::TrueClock;
use crate::election::net::SimNetwork;
use crate::rng::Rng;

/// The number of frames that a connection buffers at each end.
const BUFFERED_FRAMES: usize = 1024;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The tasks of one incarnation of a node.
#[derive(Default)]
pub(super) struct Process {
    /// While the process is paused, the tasks that wait to be polled.
    paused: Arc<Mutex<Option<Vec<Waker>>>>,
    /// `None` once the process is killed.
    tasks: Mutex<Option<JoinSet<()>>>,
    /// The error of its wall clock, besides the skew of its node.
    pub(super) clock_jump_ms: AtomicI64,
}

impl Process {
    pub(super) fn start() -> Arc<Process> {
        Arc::new(Process { tasks: Mutex::new(Some(JoinSet::new())), ..Process::default() })
    }

    pub(super) fn spawn(&self, mut task: BoxFuture<'static, ()>) {
        let paused = Arc::clone(&self.paused);
        let pausable = poll_fn(move |context| {
            if let Some(wakers) = &mut *paused.lock() {
                wakers.push(context.waker().clone());
                return Poll::Pending;
            }
            task.poll_unpin(context)
        });
        if let Some(tasks) = &mut *self.tasks.lock() {
            while let Some(ended) = tasks.try_join_next() {
                ended.expect("a task of a node has panicked");
            }
            tasks.spawn(pausable);
        }
    }

    pub(super) fn set_paused(&self, is_paused: bool) {
        let wakers = std::mem::replace(&mut *self.paused.lock(), is_paused.then(Vec::new));
        wakers.into_iter().flatten().for_each(Waker::wake);
    }

    pub(super) fn kill(&self) {
        drop(self.tasks.lock().take());
    }

    pub(super) fn is_killed(&self) -> bool {
        self.tasks.lock().is_none()
    }
}

/// The connections of all nodes. They are cut where the quorum's network is.
#[derive(Clone)]
pub(super) struct Connections {
    net: SimNetwork,
    pub(super) clock: TrueClock,
    state: Arc<Mutex<ConnectionsState>>,
}

struct ConnectionsState {
    rng: Rng,
    delay_ms: u64,
    /// Identifies the cluster. Nodes follow no leader of another.
    founded: Term,
    listeners: BTreeMap<NodeId, (EntityService, Option<Quorum>)>,
    /// The tasks that carry frames, by the node that has opened their connection.
    pipes: BTreeMap<NodeId, JoinSet<()>>,
}

impl Connections {
    pub(super) fn new(net: SimNetwork, rng: Rng, delay_ms: u64) -> Connections {
        let state = ConnectionsState {
            rng,
            delay_ms,
            founded: Term::before_founding(1, 0),
            listeners: BTreeMap::new(),
            pipes: BTreeMap::new(),
        };
        Connections { net, clock: TrueClock(Instant::now()), state: Arc::new(Mutex::new(state)) }
    }

    pub(super) fn founded(&self) -> Term {
        self.state.lock().founded
    }

    pub(super) fn set_founded(&self, founded: Term) {
        self.state.lock().founded = founded;
    }

    pub(super) fn listen(&self, node: NodeId, service: EntityService, quorum: Option<Quorum>) {
        self.state.lock().listeners.insert(node, (service, quorum));
    }

    pub(super) fn stop_listening(&self, node: NodeId) {
        self.state.lock().listeners.remove(&node);
    }

    /// Breaks the connections that a node has opened, and loses their frames.
    pub(super) fn reset(&self, node: NodeId) {
        self.state.lock().pipes.remove(&node);
    }

    /// Waits for the travel time of a frame, and while the link is cut.
    async fn transit(&self, from: NodeId, to: NodeId) {
        let delay_ms = {
            let state = &mut *self.state.lock();
            state.rng.between(1, state.delay_ms)
        };
        sleep(Duration::from_millis(delay_ms)).await;
        while self.net.is_cut(from, to) {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn pipe(&self, opener: NodeId, from: NodeId, to: NodeId) -> (mpsc::Sender<Bytes>, mpsc::Receiver<Bytes>) {
        let ((input, sent), (mut arrived, output)) = (mpsc::channel(BUFFERED_FRAMES), mpsc::channel(BUFFERED_FRAMES));
        let (connections, mut sent) = (self.clone(), sent.ready_chunks(BUFFERED_FRAMES));
        self.state.lock().pipes.entry(opener).or_default().spawn(async move {
            loop {
                let frames = sent.next().await;
                // The end of the stream travels too.
                connections.transit(from, to).await;
                let Some(frames) = frames else { return };
                if arrived.send_all(&mut futures::stream::iter(frames).map(Ok)).await.is_err() {
                    return;
                }
            }
        });
        (input, output)
    }

    /// The two ends of a new connection, and the service that accepts it.
    fn open(&self, from: NodeId, to: NodeId) -> Option<(Connection, Connection, EntityService)> {
        let service = self.state.lock().listeners.get(&to).filter(|_| !self.net.is_cut(from, to))?.0.clone();
        let ((requests, incoming), (responses, answers)) = (self.pipe(from, from, to), self.pipe(from, to, from));
        let end = |sink: mpsc::Sender<Bytes>, stream: mpsc::Receiver<Bytes>| Connection {
            sink: Box::pin(sink.sink_map_err(drop)),
            stream: stream.boxed(),
            protocol: PROTOCOL_VERSION,
        };
        Some((end(requests, answers), end(responses, incoming), service))
    }

    fn open_to_leader(
        &self,
        from: NodeId,
        serve: impl FnOnce(&EntityService, Connection),
    ) -> Result<Connection, ConnectError> {
        let opened = self.leader(from).and_then(|leader| self.open(from, leader));
        let (near, far, service) =
            opened.ok_or_else(|| ConnectError::Unavailable("no leader can be reached".to_owned()))?;
        serve(&service, far);
        Ok(near)
    }

    /// A node that leads, and that `from` can reach.
    fn leader(&self, from: NodeId) -> Option<NodeId> {
        let state = self.state.lock();
        let leads = |quorum: &Option<Quorum>| {
            quorum.as_ref().is_some_and(|quorum| {
                quorum.has_leader_lease().is_some() && quorum.view().borrow().founded == state.founded
            })
        };
        state
            .listeners
            .iter()
            .find(|(node, (_, quorum))| leads(quorum) && !self.net.is_cut(from, **node))
            .map(|(node, _)| *node)
    }
}

/// The environment of one incarnation of a node.
pub(super) struct SimEnvironment {
    pub(super) node: NodeId,
    pub(super) process: Arc<Process>,
    pub(super) connections: Connections,
    /// The offset of the node's wall clock.
    pub(super) skew_ms: u64,
}

impl Environment for SimEnvironment {
    fn node(&self) -> NodeId {
        self.node
    }

    fn now_ms(&self) -> u64 {
        let skewed_ms = self.connections.clock.now().as_millis() as u64 + self.skew_ms;
        skewed_ms.saturating_add_signed(self.process.clock_jump_ms.load(Ordering::Relaxed))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.process.spawn(task);
    }

    fn spawn_handler(&self, task: BoxFuture<'static, ()>) {
        self.process.spawn(task);
    }

    fn connect(&self, node: NodeId) -> BoxFuture<'static, Result<Connection, String>> {
        let opened = self.connections.open(self.node, node).ok_or_else(|| "the node cannot be reached".to_owned());
        ready(opened.map(|(near, far, service)| {
            service.serve_calls(far);
            near
        }))
        .boxed()
    }

    fn connect_to_leader(&self) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        ready(self.connections.open_to_leader(self.node, |service, far| service.serve_session(self.node, far))).boxed()
    }

    fn connect_as_admin(&self) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        ready(self.connections.open_to_leader(self.node, EntityService::serve_admin)).boxed()
    }
}
