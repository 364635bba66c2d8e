//! Keeps a worker registered at the current leader.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use starling_core::ids::{NodeId, Term};
use starling_core::wire::WorkerInfo;
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::{Link, Mesh, MeshError, Multiaddr, Refusal};
use starling_runtime::task::{Tasks, this_build};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::ticket_expiry::is_refusal_permanent;
use super::{cluster_identity, lost_peers, worker_actor};
use crate::node_config::{JoinedByFile, Stopped};
use starling_client::{NodeClient, NodeError, RegistrationListener};
use starling_link::background::spawn;
use starling_link::{Hello, Leaders, LinkRefusal, MessageReceiver, Outbox, Welcome, next_messages};

/// The timeout of one search for a scheduler, after the previous one was lost.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout after a search has timed out, since all workers register with a new scheduler at once.
const SEARCH_TIMEOUT_OVERLOADED: Duration = Duration::from_secs(10);
/// The minimum backoff between attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The maximum backoff between attempts.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A link that closes sooner than this triggers an exponential backoff. The backoff ends when another scheduler takes
/// over, because a new scheduler soon recomputes the outputs of absent workers.
const SHORT_LINK_DURATION: Duration = Duration::from_secs(1);

/// The backoff for an operation whose first attempt was at `since`.
fn backoff(since: Instant) -> Duration {
    since.elapsed().div_f64(4.0).clamp(BACKOFF_MIN, BACKOFF_MAX)
}

async fn log_closed_link(mesh: Mesh, scheduler: NodeId) {
    tracing::info!("the link to the scheduler is closed");
    if lost_peers::turns_out_failed(&mesh, scheduler).await {
        tracing::warn!(node = %scheduler, "the scheduler's node is down");
    }
}

/// Keeps a worker registered at the current leader.
pub(crate) struct WorkerLoop {
    pub(crate) inbox: Inbox<worker_actor::WorkerInput>,
    pub(crate) info: WorkerInfo,
    pub(crate) mesh: Mesh,
    pub(crate) node_client: Weak<NodeClient>,
    pub(crate) leaders: Leaders,
    pub(crate) join: Vec<Multiaddr>,
    pub(crate) joined_by_file: Option<JoinedByFile>,
    pub(crate) registered: watch::Sender<bool>,
    /// Notified when the scheduler has retired the worker.
    pub(crate) retired: Arc<Notify>,
    /// What a retired worker does before it leaves the mesh.
    pub(crate) before_leaving: Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>,
}

/// A link on which a worker is registered, with its term.
pub(crate) struct RegisteredLink {
    link: Link,
    term: Term,
}

impl WorkerLoop {
    /// Registers at the scheduler. `None` if no scheduler is found in time.
    pub(crate) async fn register(&self, search_timeout: Duration) -> Result<Option<RegisteredLink>, NodeError> {
        let (info, kinds) = (self.info.clone(), Tasks::linked().infos());
        let hello = match this_build().await {
            Some(build) => Hello::WorkerOfBuild { info, kinds, build: build.clone() },
            None => Hello::Worker { info, kinds },
        };
        match self.leaders.open(&self.mesh, &hello, search_timeout).await? {
            Some((link, Welcome::Worker { worker, term })) => {
                tracing::info!(
                    worker = worker.number(),
                    scheduler = %link.peer,
                    term = term.number(),
                    "registered at the scheduler"
                );
                RegistrationListener::notify(&self.node_client, self.info.nthreads as usize);
                Ok(Some(RegisteredLink { link, term }))
            }
            Some((_, Welcome::Refused(refusal))) => Err(NodeError::Refused(refusal)),
            Some((_, Welcome::Client { .. } | Welcome::Session { .. } | Welcome::Directory { .. })) => {
                Err(NodeError::Refused(LinkRefusal::BadHello))
            }
            None => Ok(None),
        }
    }

    /// Runs until the scheduler retires the worker, or the node may not stay in the cluster.
    pub(crate) async fn run(self, first: Option<RegisteredLink>, stop: watch::Sender<Option<Stopped>>) {
        let reason = tokio::select! {
            refusal = self.stay_registered(first) => Stopped::Refused(refusal),
            () = self.retired.notified() => {
                tracing::info!("the scheduler has retired this worker");
                (self.before_leaving)().await;
                self.mesh.shutdown().await;
                Stopped::Retired
            }
        };
        stop.send_replace(Some(reason));
    }

    async fn stay_registered(&self, first: Option<RegisteredLink>) -> LinkRefusal {
        let mut next = first;
        let mut delay = BACKOFF_MIN;
        let mut last_term = None;
        loop {
            if let Some(registered) = next.take() {
                let (since, term) = (Instant::now(), registered.term);
                if let (Some(file), Some(last)) = (&self.joined_by_file, last_term.replace(term))
                    && let Err(refusal) = cluster_identity::check(file, &self.mesh, last, term).await
                {
                    self.mesh.shutdown().await;
                    return refusal;
                }
                self.serve(registered).await;
                let is_short = since.elapsed() < SHORT_LINK_DURATION;
                delay = if is_short && !self.leaders.later_within(term, delay).await {
                    (2 * delay).min(BACKOFF_MAX)
                } else {
                    BACKOFF_MIN
                };
            }
            tokio::select! {
                registered = self.reregister() => next = Some(registered),
                refusal = self.rejoin() => return LinkRefusal::NotAllowed(refusal.to_string()),
            }
        }
    }

    /// Registers at the next scheduler that is found and accepts the worker.
    async fn reregister(&self) -> RegisteredLink {
        let since = Instant::now();
        let (mut search_timeout, mut reported) = (SEARCH_TIMEOUT, None);
        loop {
            let known = self.leaders.known().map(|(term, _)| term).unwrap_or_default();
            let outcome = self.register(search_timeout).await;
            let has_timed_out = matches!(outcome, Err(NodeError::Mesh(MeshError::Timeout { .. })));
            search_timeout = if has_timed_out { SEARCH_TIMEOUT_OVERLOADED } else { SEARCH_TIMEOUT };
            let problem = match outcome {
                Ok(Some(registered)) => return registered,
                Ok(None) => "the mesh shows no scheduler; retrying".to_owned(),
                Err(NodeError::Refused(refusal)) => {
                    tracing::warn!(%refusal, "could not register; trying again");
                    self.leaders.later_within(known, backoff(since)).await;
                    continue;
                }
                Err(error) => format!("could not register; trying again: {error}"),
            };
            if reported.as_ref() != Some(&problem) {
                let has_failed = self.leaders.known().is_some_and(|(_, node)| lost_peers::has_failed(&self.mesh, node));
                if has_failed {
                    tracing::warn!("{problem}")
                } else {
                    tracing::info!("{problem}")
                }
                reported = Some(problem);
            }
            self.leaders.later_within(known, backoff(since)).await;
        }
    }

    /// Keeps dialing the join addresses, in case the mesh has lost all its nodes. Dialing a dead host may take seconds,
    /// so this runs concurrently with the search. Returns if the worker's ticket became invalid while it was
    /// disconnected.
    async fn rejoin(&self) -> Refusal {
        let since = Instant::now();
        loop {
            sleep(backoff(since)).await;
            // Further handshakes would only add to the load of a leader that is slow to answer.
            let is_connected = self.leaders.known().is_some_and(|(_, leader)| self.mesh.peers().contains(&leader));
            if is_connected {
                continue;
            }
            for addr in &self.join {
                match self.mesh.join(addr).await {
                    Ok(_) => break,
                    Err(MeshError::Refused { refusal, .. }) if is_refusal_permanent(&self.mesh, refusal, since) => {
                        return refusal;
                    }
                    Err(error @ MeshError::Refused { .. }) => tracing::warn!(%addr, %error, "could not join"),
                    Err(error) => tracing::debug!(%addr, %error, "could not join again"),
                }
            }
        }
    }

    /// Serves the scheduler's link until it is closed, or until another scheduler has taken over.
    async fn serve(&self, RegisteredLink { link, term }: RegisteredLink) {
        use worker_actor::WorkerInput;
        let outbox = Outbox::new();
        outbox.start(link.tx, term);
        self.inbox.extend_when_free([WorkerInput::Registered { outbox: outbox.clone() }]).await;
        self.registered.send_replace(true);
        let mut messages = MessageReceiver::new(link.rx, term);
        let reading = async {
            while let Some(messages) = next_messages(&mut messages, link.peer).await {
                self.inbox.extend_when_free([WorkerInput::FromScheduler(messages)]).await;
            }
        };
        tokio::select! {
            () = reading => drop(spawn(log_closed_link(self.mesh.clone(), link.peer))),
            () = self.leaders.later_than(term) => tracing::info!("another scheduler has taken over"),
        }
        outbox.close();
        self.registered.send_replace(false);
        self.inbox.push(WorkerInput::SchedulerLost);
    }
}

#[cfg(test)]
mod tests {
    use starling_core::ids::WorkerId;
    use starling_runtime::mesh::{MemberInfo, MeshConfig, MeshEvent, MeshLimits, Role, parse_addr};
    use starling_runtime::store::Store;
    use tokio::sync::mpsc;
    use tokio::time::timeout;

    use super::*;
    use crate::node::served_store::ServedStore;
    use starling_link::encode_one;

    async fn mesh(role: Role) -> (Mesh, mpsc::Receiver<MeshEvent>) {
        let member = MemberInfo { name: "node".into(), role, room: 0, keeps: false };
        let listen = vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()];
        let config = MeshConfig { keypair: None, listen, secret: None, member, limits: MeshLimits::default() };
        Mesh::start(config, ServedStore::new(Store::unlimited())).await.unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_worker_that_is_disconnected_immediately_backs_off() {
        let ((worker_mesh, _events), (scheduler_mesh, mut scheduler_events)) =
            (mesh(Role::Worker).await, mesh(Role::Scheduler).await);
        worker_mesh.join(&scheduler_mesh.listen_addrs()[0]).await.unwrap();
        let worker = WorkerLoop {
            inbox: Inbox::new(1_000, || {}),
            info: WorkerInfo { node: worker_mesh.node(), ..WorkerInfo::default() },
            mesh: worker_mesh.clone(),
            node_client: Weak::new(),
            leaders: Leaders::new(),
            join: Vec::new(),
            joined_by_file: None,
            registered: watch::Sender::new(false),
            retired: Arc::default(),
            before_leaving: Box::new(|| Box::pin(async {})),
        };
        let running = tokio::spawn(worker.run(None, watch::Sender::new(None)));
        let mut registered_at = Vec::new();
        let dropping = async {
            while registered_at.len() < 4 {
                let Some(event) = scheduler_events.recv().await else { panic!("the mesh has ended") };
                if let MeshEvent::Link { link, .. } = event {
                    registered_at.push(Instant::now());
                    let welcome = Welcome::Worker { worker: WorkerId(1), term: Term(1) };
                    // The link is closed after this message.
                    link.tx.send(encode_one(&welcome).unwrap()).await.unwrap();
                }
            }
        };
        timeout(Duration::from_secs(30), dropping).await.expect("the worker registers again");
        running.abort();
        // The pauses are at least 50, 100 and 200 ms long.
        assert!(registered_at[3] - registered_at[0] >= 7 * BACKOFF_MIN, "{registered_at:?}");
    }
}
