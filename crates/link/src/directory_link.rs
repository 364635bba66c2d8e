//! The connection from a node or client to the leader's directory of named actors.
//!
//! On each new link a node reports the names that its actors hold. It then executes the directory's commands, and
//! renews the [lease](crate::directory_lease) of those names. A client connects lazily, on its first request.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use starling_core::directory::{
    ActorSpec, Answer, Ask, FromNode, GRACE_US, HOST_LEFT, Incarnation, NodeInfo, STATE_NOT_STORED, ToNode,
};
use starling_core::ids::Term;
use starling_core::protocol::V16;
use starling_remote::{Actors, Directory, EndReason};
use starling_runtime::mesh::{Link, Mesh, Role};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::background::spawn_on;
use crate::directory_lease::{self, LeaseKeeper};
use crate::{Hello, Leaders, MessageReceiver, Outbox, Welcome, next_messages};

/// The timeout of one search for the leader.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two searches.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout of a name lookup, including reconnects.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// The extra timeout on a link to a new directory, which defers lookups until it has restored the ledger's actors.
const RESTORE_TIMEOUT: Duration = Duration::from_micros(GRACE_US);
/// The timeout of other requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest wait for an actor to be spawned or stopped, which includes a write of the ledger and the actor's code.
const SPAWN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a starting node waits for the directory to confirm its registration.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(2);
/// The largest number of names in one message.
const NAMES_PER_MESSAGE: usize = 500;
/// The maximum number of reports queued while disconnected. The directory infers dropped reports from the names that
/// the node holds.
const REPORTS_MAX: usize = 4_096;

/// Creates actors on a node at the directory's request.
pub trait ActorSpawner: Send + Sync {
    /// Creates an actor, and reports the outcome to the directory. If it is already running, repeats the report.
    fn start(
        self: Arc<Self>,
        actors: &Actors,
        directory: &DirectoryLink,
        spec: Arc<ActorSpec>,
        incarnation: Incarnation,
    );

    /// Stops an actor, after a drain if `is_over`. Returns whether it was spawned here.
    fn stop(&self, name: &str, actor: u64, is_over: bool) -> bool;

    /// Cancels all starts but these, which the directory knows. It may give the names of the others away while this node's
    /// lease is valid, so the next leader must not find them here.
    fn cancel_unknown_starts(&self, actors: &Actors, known: &BTreeSet<Incarnation>);
}

/// A link to the directory that reconnects automatically. Clones share it.
#[derive(Clone)]
pub struct DirectoryLink {
    shared: Arc<DirectoryLinkShared>,
}

struct DirectoryLinkShared {
    mesh: Mesh,
    leaders: Leaders,
    info: NodeInfo,
    /// Creates actors on this node; `None` if it hosts no spawned actors. The node keeps the spawner alive.
    spawner: Option<Weak<dyn ActorSpawner>>,
    /// Runs the link.
    runtime: Handle,
    is_started: AtomicBool,
    /// True once the node takes no more spawned actors.
    is_leaving: AtomicBool,
    /// The time at which the last link was opened, if there has been one.
    linked_at: watch::Sender<Option<Instant>>,
    link: watch::Sender<Option<OpenLink>>,
    /// True once the directory knows the names that this node holds.
    is_confirmed: watch::Sender<bool>,
    /// Locked while messages are added to the outbox, so that reports and held names stay in order.
    reports: Mutex<Reports>,
    pending_requests: Mutex<HashMap<u64, oneshot::Sender<Answer>>>,
    next_request_id: AtomicU64,
}

/// A link that is open for requests.
#[derive(Clone)]
struct OpenLink {
    outbox: Outbox<FromNode>,
    protocol: u32,
}

#[derive(Default)]
struct Reports {
    /// The reports on spawned actors that wait for a link.
    waiting: Vec<FromNode>,
    /// `Some` while the held names are being reported. It has the ends of actors that the report may still name, which
    /// follow it. The number of actors bounds it.
    ends_during_report: Option<Vec<FromNode>>,
    /// The latest reports on actors whose state could not be stored, by name, until the actor is started here again. Each
    /// link repeats them before the names are complete, since the directory takes a missing name for a failure.
    not_stored: VecDeque<(String, FromNode)>,
}

impl DirectoryLink {
    /// Creates the link on the current tokio runtime, without opening it.
    pub fn new(
        mesh: &Mesh,
        leaders: &Leaders,
        info: NodeInfo,
        spawner: Option<Weak<dyn ActorSpawner>>,
    ) -> DirectoryLink {
        DirectoryLink {
            shared: Arc::new(DirectoryLinkShared {
                mesh: mesh.clone(),
                leaders: leaders.clone(),
                info,
                spawner,
                runtime: Handle::current(),
                is_started: AtomicBool::new(false),
                is_leaving: AtomicBool::new(false),
                linked_at: watch::Sender::new(None),
                link: watch::Sender::new(None),
                is_confirmed: watch::Sender::new(false),
                reports: Mutex::default(),
                pending_requests: Mutex::default(),
                next_request_id: AtomicU64::new(0),
            }),
        }
    }

    /// Opens the link, and keeps it open until the mesh shuts down.
    pub fn start(&self, actors: &Actors) {
        if !self.shared.is_started.swap(true, Ordering::AcqRel) {
            spawn_on(&self.shared.runtime, self.clone().stay_connected(actors.clone()));
        }
    }

    /// Waits until the directory has first registered this node. Returns immediately if no node may lead, and after
    /// `REGISTRATION_TIMEOUT` in any case.
    pub async fn known(&self) {
        let mut is_confirmed = self.shared.is_confirmed.subscribe();
        if self.is_there() {
            // After a timeout the node continues, and is registered a little later.
            let _ = timeout(REGISTRATION_TIMEOUT, is_confirmed.wait_for(|is_confirmed| *is_confirmed)).await;
        }
    }

    /// Returns whether the link is open. A leader closes it when it loses its quorum.
    pub fn is_connected(&self) -> bool {
        self.shared.link.borrow().is_some()
    }

    /// Reports that an actor spawned here has started or stopped, over this link or the next one.
    pub fn report(&self, report: FromNode) {
        let mut reports = self.shared.reports();
        if let Some(OpenLink { outbox, .. }) = &*self.shared.link.borrow() {
            // If the outbox is closed, the next link begins with the names that are held then.
            let _ = outbox.send([report]);
        } else if reports.waiting.len() < REPORTS_MAX {
            reports.waiting.push(report);
        }
    }

    /// Reports that this node has ended an actor, since its state cannot be stored.
    pub fn report_not_stored(&self, name: String, incarnation: Incarnation, problem: &str) {
        let outcome = Err(format!("{STATE_NOT_STORED}{problem}"));
        let report = FromNode::Started { name: name.clone(), incarnation, outcome };
        {
            let mut reports = self.shared.reports();
            if reports.not_stored.len() == REPORTS_MAX {
                reports.not_stored.pop_front();
            }
            reports.not_stored.push_back((name.clone(), report.clone()));
        }
        self.report(report);
        // A leader of protocol 15 ignores that report, and restarts the actor after this one.
        self.report_left(name, incarnation);
    }

    /// Tells the directory to start no more actors on this node.
    pub fn announce_leaving(&self) {
        if !self.shared.is_leaving.swap(true, Ordering::AcqRel) {
            self.report(self.shared.introduction());
        }
    }

    /// Returns whether [`announce_leaving`](DirectoryLink::announce_leaving) was called.
    pub fn is_leaving(&self) -> bool {
        self.shared.is_leaving.load(Ordering::Acquire)
    }

    /// Lets the directory start an actor elsewhere that this leaving node has stopped.
    pub fn report_left(&self, name: String, incarnation: Incarnation) {
        let mut reports = self.shared.reports();
        self.report_end(&mut reports, FromNode::Started { name, incarnation, outcome: Err(HOST_LEFT.to_owned()) });
    }

    /// Without a link nothing is sent, since the next link's initial report omits the name.
    fn report_end(&self, reports: &mut Reports, end: FromNode) {
        if let Some(ends) = &mut reports.ends_during_report {
            ends.push(end);
        } else if let Some(OpenLink { outbox, .. }) = &*self.shared.link.borrow() {
            let _ = outbox.send([end]);
        }
    }

    async fn stay_connected(self, actors: Actors) {
        let shared = &*self.shared;
        let mut keeper = LeaseKeeper::default();
        while !shared.mesh.is_closed() {
            keeper.check_unlinked(&shared.mesh, &shared.leaders, &actors);
            let outage_at = keeper.outage_at;
            let opened = tokio::select! {
                opened = shared.open() => opened,
                () = sleep_until(outage_at.unwrap_or_else(Instant::now)), if outage_at.is_some() => continue,
            };
            match opened {
                Some((link, term)) => {
                    let announcement = keeper.on_linked(link.protocol() >= V16, &actors);
                    self.serve(link, term, announcement, &actors).await;
                    keeper.on_unlinked(&shared.mesh);
                }
                None => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Serves both directions of a link until it is closed. `announcement` is `None` if the leader grants no leases.
    async fn serve(&self, link: Link, term: Term, announcement: Option<FromNode>, actors: &Actors) {
        let shared = &*self.shared;
        let (outbox, protocol, is_leased) = (Outbox::new(), link.protocol(), announcement.is_some());
        outbox.start(link.tx, term);
        shared.linked_at.send_replace(Some(Instant::now()));
        // If the outbox is closed, another link follows.
        let _ = outbox.send(announcement);
        let mut known_starts = Some(self.report_names(OpenLink { outbox: outbox.clone(), protocol }, actors).await);
        let mut messages = MessageReceiver::new(link.rx, term);
        let reading = async {
            while let Some(messages) = next_messages(&mut messages, link.peer).await {
                for message in messages {
                    self.reconcile_starts(&message, &mut known_starts, actors);
                    self.handle_message(message, is_leased, actors);
                }
            }
        };
        tokio::select! {
            () = reading => tracing::debug!("the link to the directory is closed"),
            () = directory_lease::renew(actors, &outbox), if is_leased => tracing::debug!("the directory is gone"),
            () = shared.leaders.later_than(term) => tracing::debug!("another node is the leader"),
        }
        {
            let _reports = shared.reports();
            shared.link.send_replace(None);
        }
        outbox.close();
        // Pending requests are retried by their callers.
        shared.pending_requests().clear();
    }

    /// Begins a link with the names that this node holds, and then opens it for requests. A node may hold a million, so
    /// other tasks run between two batches. Returns the incarnations of the spawned actors among them.
    async fn report_names(&self, link: OpenLink, actors: &Actors) -> BTreeSet<Incarnation> {
        let (shared, outbox) = (&*self.shared, &link.outbox);
        // If the outbox is closed, another link follows.
        let _ = outbox.send([shared.introduction()]);
        shared.reports().ends_during_report = Some(Vec::new());
        let (mut last_name, mut incarnations) = (String::new(), BTreeSet::new());
        loop {
            {
                let mut reports = shared.reports();
                let names = actors.held_names_after(&last_name, NAMES_PER_MESSAGE);
                last_name = names.last().map(|held| held.name.clone()).unwrap_or_default();
                let is_last = names.len() < NAMES_PER_MESSAGE;
                incarnations.extend(names.iter().filter_map(|held| held.spawned).map(|(_, incarnation)| incarnation));
                if is_last && link.protocol >= V16 {
                    let _ = outbox.send(reports.not_stored.iter().map(|(_, report)| report.clone()));
                }
                if outbox.send([FromNode::Names { names, is_last }]).is_err() || is_last {
                    let ends = reports.ends_during_report.take().unwrap_or_default();
                    let _ = outbox.send(reports.waiting.drain(..).chain(ends));
                    shared.link.send_replace(Some(link.clone()));
                    return incarnations;
                }
            }
            yield_now().await;
        }
    }

    /// Before it confirms a report, the directory repeats the orders for all unreported actors that it still wants here.
    /// `known` is `None` after the confirmation.
    fn reconcile_starts(&self, message: &ToNode, known: &mut Option<BTreeSet<Incarnation>>, actors: &Actors) {
        match message {
            ToNode::Start { spec, incarnation } => {
                self.shared.reports().not_stored.retain(|(name, _)| *name != spec.name);
                if let Some(known) = known {
                    known.insert(*incarnation);
                }
            }
            ToNode::Confirmed => {
                if let Some((known, spawner)) = known.take().zip(self.shared.spawner()) {
                    spawner.cancel_unknown_starts(actors, &known);
                }
            }
            ToNode::Answer { .. } | ToNode::LeaseGranted(_) | ToNode::Stop { .. } => {}
        }
    }

    fn handle_message(&self, message: ToNode, is_leased: bool, actors: &Actors) {
        match message {
            ToNode::Answer { ask, answer } => {
                if let Some(response_tx) = self.shared.pending_requests().remove(&ask) {
                    // An error means that the caller has stopped waiting.
                    let _ = response_tx.send(answer);
                }
            }
            ToNode::LeaseGranted(renewal) => actors.lease().extend(renewal),
            ToNode::Confirmed => {
                if !is_leased {
                    actors.lease().waive();
                }
                actors.suspend(false);
                self.shared.is_confirmed.send_replace(true);
            }
            ToNode::Start { spec, incarnation } => match self.shared.spawner() {
                Some(spawner) => spawner.start(actors, self, spec, incarnation),
                None => {
                    let outcome = Err("this node hosts no actors".to_owned());
                    self.report(FromNode::Started { name: spec.name.clone(), incarnation, outcome });
                }
            },
            ToNode::Stop { name, actor, is_over } => {
                actors.set_end_reason(actor, if is_over { EndReason::Stopped } else { EndReason::NameLost });
                let was_spawned = self.shared.spawner().is_some_and(|spawner| spawner.stop(&name, actor, is_over));
                if !was_spawned {
                    tracing::warn!(name, "another actor holds the name: this node stops hosting its own");
                }
                // An actor must not drain if another may hold its name already.
                if !(was_spawned && is_over) {
                    actors.let_go(actor);
                    self.release(name, actor);
                }
            }
        }
    }
}

impl Directory for DirectoryLink {
    fn is_there(&self) -> bool {
        let DirectoryLinkShared { mesh, leaders, linked_at, .. } = &*self.shared;
        let may_lead = |role: Role| matches!(role, Role::Scheduler | Role::Auto);
        let was_linked = linked_at.borrow().is_some();
        // A partitioned node sees no other members.
        mesh.has_member(|member| may_lead(member.info.role)) || was_linked && !leaders.have_left(mesh)
    }

    fn ask(&self, actors: &Actors, question: Ask) -> BoxFuture<'static, Result<Answer, String>> {
        let terms = Hello::Directory.terms();
        if let Err(error) = self.shared.mesh.access().require(terms.opener, terms.what) {
            return Box::pin(std::future::ready(Err(error.to_string())));
        }
        self.start(actors);
        let shared = self.shared.clone();
        let time_limit = match question {
            Ask::Find(_) => LOOKUP_TIMEOUT,
            Ask::Spawn(_) | Ask::Stop(_) | Ask::StopSpec { .. } => SPAWN_TIMEOUT,
            Ask::Claim { .. } | Ask::List | Ask::FindSpec(_) => REQUEST_TIMEOUT,
        };
        Box::pin(async move {
            let mut retry_loop = pin!(async {
                if let Ask::Stop(name) = &question {
                    return shared.stop_actor(name).await;
                }
                loop {
                    if let Some(answer) = shared.request_once(&shared.wait_for_link().await, &question).await {
                        return Ok(answer);
                    }
                }
            });
            let mut answer = timeout(time_limit, &mut retry_loop).await;
            let is_linked = shared.link.borrow().is_some();
            let linked_at = shared.linked_at.borrow().filter(|_| is_linked);
            if let (Err(_), Ask::Find(_), Some(linked_at)) = (&answer, &question, linked_at) {
                answer = timeout_at(linked_at + RESTORE_TIMEOUT + LOOKUP_TIMEOUT, retry_loop).await;
            }
            answer.map_err(|_| format!("the cluster's leader has not answered within {time_limit:?}"))?
        })
    }

    fn release(&self, name: String, actor: u64) {
        self.report_end(&mut self.shared.reports(), FromNode::Released { name, actor });
    }
}

impl DirectoryLinkShared {
    fn introduction(&self) -> FromNode {
        let can_host = self.info.can_host && !self.is_leaving.load(Ordering::Acquire);
        FromNode::Introduce(NodeInfo { can_host, ..self.info.clone() })
    }

    fn spawner(&self) -> Option<Arc<dyn ActorSpawner>> {
        self.spawner.as_ref().and_then(Weak::upgrade)
    }

    fn reports(&self) -> MutexGuard<'_, Reports> {
        self.reports.lock()
    }

    fn pending_requests(&self) -> MutexGuard<'_, HashMap<u64, oneshot::Sender<Answer>>> {
        self.pending_requests.lock()
    }

    /// Opens a link to the leader, if one is found soon.
    async fn open(&self) -> Option<(Link, Term)> {
        match self.leaders.open(&self.mesh, &Hello::Directory, SEARCH_TIMEOUT).await {
            Ok(Some((link, Welcome::Directory { term }))) => Some((link, term)),
            Ok(Some((link, welcome))) => {
                tracing::debug!(node = %link.peer, ?welcome, "no link to the directory");
                None
            }
            Ok(None) => None,
            Err(error) => {
                tracing::debug!(%error, "no link to the directory");
                None
            }
        }
    }

    /// Stops the actor that has this name now, and no later one, however often the link is lost.
    async fn stop_actor(&self, name: &str) -> Result<Answer, String> {
        let mut spec = None;
        loop {
            let link = self.wait_for_link().await;
            let request = match spec {
                None if link.protocol >= V16 => Ask::FindSpec(name.to_owned()),
                Some(id) if link.protocol >= V16 => Ask::StopSpec { name: name.to_owned(), id },
                // An older leader stops actors only by name, so the request must not be repeated.
                None => {
                    let answer = self.request_once(&link, &Ask::Stop(name.to_owned())).await;
                    return answer.ok_or_else(|| "the link to the leader was lost before its answer".to_owned());
                }
                Some(_) => return Err("a node of an earlier release has become the leader meanwhile".to_owned()),
            };
            match self.request_once(&link, &request).await {
                Some(Answer::Spec(id)) => spec = Some(id),
                Some(answer) => return Ok(answer),
                None => {}
            }
        }
    }

    /// The current link, or the next one.
    async fn wait_for_link(&self) -> OpenLink {
        let mut link_rx = self.link.subscribe();
        loop {
            if let Some(link) = link_rx.borrow_and_update().clone() {
                return link;
            }
            // The sender lives as long as `self`.
            let _ = link_rx.changed().await;
        }
    }

    /// Sends a request over a link. `None` if the link is lost before the response.
    async fn request_once(&self, link: &OpenLink, question: &Ask) -> Option<Answer> {
        let mut link_rx = self.link.subscribe();
        let ask = self.next_request_id.fetch_add(1, Ordering::Relaxed);
        let (answer, response) = oneshot::channel();
        let guard = PendingRequestGuard { shared: self, ask };
        self.pending_requests().insert(ask, answer);
        if link.outbox.send([FromNode::Ask { ask, question: question.clone() }]).is_err() {
            sleep(RETRY_INTERVAL).await;
            return None;
        }
        // If the link closed just before the request was recorded, nothing else would end the wait.
        let link_closed = async {
            let _ = link_rx.wait_for(Option::is_none).await;
        };
        let response = tokio::select! {
            biased;
            response = response => response.ok(),
            () = link_closed => None,
        };
        drop(guard);
        response
    }
}

/// Removes a pending request when its caller stops waiting.
struct PendingRequestGuard<'a> {
    shared: &'a DirectoryLinkShared,
    ask: u64,
}

impl Drop for PendingRequestGuard<'_> {
    fn drop(&mut self) {
        self.shared.pending_requests().remove(&self.ask);
    }
}
