//! The actor that drives the scheduler. On the leader, it connects workers and clients to the state machine.
//!
//! It checks the leader lease before every send, so a process that was paused cannot act as a stale leader. On a
//! follower, the actor has neither a state machine nor links.

use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::time::{Duration, Instant};

use serde::Serialize;
use starling_core::ids::{ClientId, JobId, KindId, NodeId, Term, Time, WorkerId};
use starling_core::protocol::{
    BuildInfo, ClientMessage, ClientReply, Input, KindDifference, LedgerEntry, Outputs, WorkerMessage, WorkerOrder,
};
use starling_core::record::Header;
use starling_core::scheduler::{Scheduler, TICK_US};
use starling_core::wire::{FromClient, FromWorker, Inventory, KeptName, KindInfo, WorkerInfo};
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::{Access, Link, Mesh, Offence};
use starling_runtime::recorder::{Recorder, Recording};
use starling_runtime::spans::Spans;
use starling_runtime::task::Tasks;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::actor_host::NodeActor;
use super::failure_bursts::FailureBursts;
use super::leader_term::{CommitError, LeaderTerm};
use super::lost_peers;
use super::serving;
use super::spans::SchedulerSpans;
use super::task_traces::TaskTraces;
use crate::node_config::NTHREADS_MAX;
use starling_link::background::spawn_on;
use starling_link::{Outbox, Welcome, forbidden_to_viewers};

/// How long a disconnected client may reconnect, as long as its node is alive.
const CLIENT_GRACE: Duration = Duration::from_secs(15);

/// The inputs of [`SchedulerActor`].
pub(crate) enum SchedulerInput {
    /// This node became the leader.
    BeginTerm(Box<SchedulerTerm>),
    /// This node is no longer the leader.
    EndTerm,
    /// The outcome of proposing a ledger entry in this term.
    Logged { term: Term, entry: LedgerEntry, outcome: Result<(), CommitError> },
    /// A worker has opened a link, and its first message was valid.
    WorkerLink {
        info: WorkerInfo,
        difference: KindDifference,
        build: Option<BuildInfo>,
        protocol: u32,
        outbox: Outbox<WorkerOrder>,
        welcome: oneshot::Sender<(WorkerId, Term)>,
    },
    /// Messages from a worker, in order.
    FromWorker { worker: WorkerId, messages: Vec<WorkerMessage> },
    /// A worker's link is closed. `is_silent` means that the mesh closed it because the node stopped responding.
    WorkerLinkClosed { worker: WorkerId, is_silent: bool },
    /// A client, which runs on `node`, has opened a link. The welcome has the functions that it may submit.
    ClientLink { node: NodeId, outbox: Outbox<ClientReply>, welcome: oneshot::Sender<(ClientId, Term, Vec<KindInfo>)> },
    /// Messages from a client, in order.
    FromClient { client: ClientId, messages: Vec<ClientMessage> },
    /// A client's link is closed.
    ClientLinkClosed { client: ClientId },
    /// Membership has declared a node down. If `is_gone` is true, the node has exited and its clients will not
    /// reconnect.
    NodeDown { node: NodeId, is_gone: bool },
}

/// The initial state of the scheduler in a new term.
pub(crate) struct SchedulerTerm {
    pub(crate) term: LeaderTerm,
    pub(crate) header: Header,
    pub(crate) recording: Option<Recording>,
    pub(crate) mesh: Mesh,
    /// The contents of the ledger.
    pub(crate) restored: Vec<Input>,
    /// The nodes whose workers will probably register.
    pub(crate) expected: Vec<NodeId>,
    /// The longest time that the scheduler waits for them.
    pub(crate) recovery_timeout: Duration,
}

pub(crate) struct SchedulerActor {
    leader_state: Option<LeadingScheduler>,
    /// Receives the outcomes of proposed entries.
    inbox: Inbox<SchedulerInput>,
    /// Runs the requests to the quorum.
    runtime: Handle,
    /// Takes the spans of tasks, if they are exported.
    spans: Option<Spans>,
    started: Instant,
    workers: HashMap<WorkerId, WorkerLink>,
    bursts: FailureBursts,
    clients: HashMap<ClientId, ClientLink>,
    traces: TaskTraces,
    /// The disconnected clients, with their deadlines to reconnect.
    disconnected: Vec<(Instant, ClientId, NodeId)>,
    /// The id of the next worker. No id is used twice.
    next_worker: u32,
    /// The id of the next client. No id is used twice.
    next_client: u32,
    /// Reused for each event.
    effects: Outputs,
}

/// The actor's state while its node leads.
struct LeadingScheduler {
    machine: Scheduler,
    recorder: Option<Recorder>,
    /// Kept until the term ends, which ends the recording.
    _recording: Option<Recording>,
    spans: Option<SchedulerSpans>,
    term: LeaderTerm,
    mesh: Mesh,
    /// Jobs and data sets whose clients got an error because the ledger write timed out. The entries may still be
    /// committed.
    rejected_entries: Vec<RejectedEntry>,
    /// During recovery: the nodes whose workers have not reported their outputs yet, and the recovery deadline.
    recovery: Option<(BTreeSet<NodeId>, Instant)>,
}

/// A job or data set that was reported to its client as not persisted, so no later scheduler may restore it.
struct RejectedEntry {
    name: KeptName,
    job: JobId,
    /// True while its removal from the ledger is in flight.
    is_being_removed: bool,
}

struct WorkerLink {
    node: NodeId,
    name: String,
    outbox: Outbox<WorkerOrder>,
    /// Messages that are about to go into the outbox. Empty between inputs.
    unsent: Vec<WorkerOrder>,
}

struct ClientLink {
    node: NodeId,
    outbox: Outbox<ClientReply>,
    unsent: Vec<ClientReply>,
}

/// The largest number of rejected jobs and data sets that the actor remembers.
const REJECTED_ENTRIES_MAX: usize = 1_000;

/// The largest number of characters of a client's name in the log.
const LOGGED_NAME_CHARS_MAX: usize = 128;

/// The capacity, in messages, that a reused list keeps.
const BUFFER_CAPACITY_MAX: usize = 4_096;

impl SchedulerActor {
    /// Creates the actor. Its proposals run on `runtime`, and it traces tasks to `spans`.
    pub(crate) fn new(inbox: Inbox<SchedulerInput>, runtime: Handle, spans: Option<Spans>) -> SchedulerActor {
        SchedulerActor {
            leader_state: None,
            inbox,
            runtime,
            spans,
            started: Instant::now(),
            workers: HashMap::new(),
            bursts: FailureBursts::default(),
            clients: HashMap::new(),
            traces: TaskTraces::default(),
            disconnected: Vec::new(),
            next_worker: 0,
            next_client: 0,
            effects: Outputs::default(),
        }
    }

    fn begin_term(&mut self, initial: SchedulerTerm) {
        self.end_term();
        let SchedulerTerm { term, header, recording, mesh, restored, expected, recovery_timeout } = initial;
        // Ids of an earlier scheduler must not name workers of this one.
        self.next_worker = self.next_worker.max(WorkerId::first_of(term.id).0);
        self.started = Instant::now();
        let recovery = Some((expected.into_iter().collect(), Instant::now() + recovery_timeout));
        self.leader_state = Some(LeadingScheduler {
            machine: header.scheduler(),
            recorder: recording.as_ref().map(Recording::recorder),
            _recording: recording,
            spans: self.spans.clone().map(|spans| SchedulerSpans::new(spans, self.started)),
            term,
            mesh,
            rejected_entries: Vec::new(),
            recovery,
        });
        restored.into_iter().for_each(|input| self.event(input));
        self.end_recovery_if_complete();
    }

    /// Closes all links and drops the machine.
    fn end_term(&mut self) {
        self.leader_state = None;
        self.workers.drain().for_each(|(_, link)| link.outbox.close());
        self.clients.drain().for_each(|(_, link)| link.outbox.close());
        self.disconnected.clear();
        self.traces = TaskTraces::default();
        self.effects = Outputs::default();
    }

    /// The timestamp for a batch of events. Reading the clock costs as much as handling a small event.
    fn now(&self) -> Time {
        Time(self.started.elapsed().as_micros() as u64)
    }

    fn event(&mut self, event: Input) {
        self.event_at(self.now(), event);
    }

    fn event_at(&mut self, now: Time, event: Input) {
        let Some(leader_state) = &mut self.leader_state else { return };
        if let Some(recorder) = &leader_state.recorder {
            recorder.record_input(now, &event);
        }
        let Some(spans) = &mut leader_state.spans else {
            return leader_state.machine.apply(now, event, &mut self.effects);
        };
        let (to_workers, to_clients) = (self.effects.to_workers.len(), self.effects.to_clients.len());
        spans.event(now, &event);
        leader_state.machine.apply(now, event, &mut self.effects);
        spans.effects(now, &self.effects.to_workers[to_workers..], &self.effects.to_clients[to_clients..]);
    }

    /// Adds a worker to the machine, and tells the clients of the functions that it brings.
    fn add_worker(&mut self, worker: WorkerId, info: WorkerInfo, difference: KindDifference, protocol: u32) {
        if difference.is_empty() {
            return self.event(Input::WorkerJoined { worker, info, protocol });
        }
        let (missing, extra) = (difference.missing.len(), difference.extra.len());
        tracing::info!(worker = worker.number(), missing, extra, "the worker's tasks differ from this node's");
        let mut kinds: Vec<KindId> = difference.extra.iter().map(|info| info.kind).collect();
        kinds.retain(|kind| !self.has_function(*kind));
        self.event(Input::WorkerKinds { worker, difference });
        // Clients that wait for the worker must know its functions when they hear of it.
        let position = self.effects.to_clients.len();
        self.event(Input::WorkerJoined { worker, info, protocol });
        kinds.retain(|kind| self.has_function(*kind));
        let clients = self.clients.keys().filter(|_| !kinds.is_empty());
        let news = clients.map(|client| (*client, ClientReply::NewFunctions { kinds: kinds.clone() }));
        self.effects.to_clients.splice(position..position, news);
    }

    fn has_function(&self, kind: KindId) -> bool {
        self.leader_state.as_ref().is_some_and(|leader_state| leader_state.machine.has_function(kind))
    }

    fn remove_worker(&mut self, worker: WorkerId, reason: &'static str, is_silent: bool) {
        if let Some(link) = self.workers.remove(&worker) {
            self.log_lost_worker(worker, link.node, link.name, reason);
            link.outbox.close();
            let blames_tasks = !self.bursts.continues_burst(Instant::now(), is_silent);
            self.event(Input::WorkerLost { worker, blames_tasks });
        }
    }

    fn log_lost_worker(&self, worker: WorkerId, node: NodeId, name: String, reason: &'static str) {
        let Some(mesh) = self.leader_state.as_ref().map(|leader_state| leader_state.mesh.clone()) else { return };
        self.runtime.spawn(async move {
            if lost_peers::turns_out_failed(&mesh, node).await {
                tracing::warn!(worker = worker.number(), %node, %name, reason, "worker lost");
            } else if mesh.has_left(node) || mesh.is_closed() || node == mesh.node() {
                tracing::info!(worker = worker.number(), %node, %name, "worker left");
            } else {
                // Only the link was lost, and the worker will register again.
                tracing::info!(worker = worker.number(), %node, %name, reason, "worker lost");
            }
        });
    }

    fn remove_client(&mut self, client: ClientId) {
        if let Some(link) = self.clients.remove(&client) {
            link.outbox.close();
        }
        self.traces.remove_client(client);
        self.event(Input::ClientLost { client });
    }

    /// Ends the recovery once all expected workers have reported, or when its time is over.
    fn end_recovery_if_complete(&mut self) {
        let Some(LeadingScheduler { recovery: Some((pending_workers, deadline)), .. }) = &self.leader_state else {
            return;
        };
        if !pending_workers.is_empty() && Instant::now() < *deadline {
            return;
        }
        if !pending_workers.is_empty() {
            tracing::warn!(
                workers = pending_workers.len(),
                "some workers have not registered in time: the jobs continue without them"
            );
        }
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.recovery = None;
        }
        self.event(Input::Recovered);
    }

    fn stop_waiting_for(&mut self, node: NodeId) {
        if let Some(LeadingScheduler { recovery: Some((pending_workers, _)), .. }) = &mut self.leader_state {
            pending_workers.remove(&node);
        }
    }

    fn on_node_down(&mut self, node: NodeId) {
        self.stop_waiting_for(node);
        let on_node = self.workers.iter().filter(|(_, link)| link.node == node);
        let lost: Vec<WorkerId> = on_node.map(|(&worker, _)| worker).collect();
        for worker in lost {
            self.remove_worker(worker, "its node is down", true);
        }
    }

    /// Drops the clients of a node that has left or exited. They will not reconnect, even if their links still appear
    /// open.
    fn on_node_exited(&mut self, node: NodeId) {
        let disconnected =
            self.disconnected.extract_if(.., |(_, _, client_node)| *client_node == node).map(|(_, client, _)| client);
        let linked = self.clients.iter().filter(|(_, link)| link.node == node).map(|(client, _)| *client);
        let gone: Vec<ClientId> = disconnected.chain(linked).collect();
        gone.into_iter().for_each(|client| self.remove_client(client));
    }

    /// Closes all links because the leader lease has expired. If this node keeps its term, as after a pause of the
    /// whole cluster, workers and clients reconnect. Otherwise the actor receives `EndTerm`.
    fn close_links(&mut self) {
        let unsent = std::mem::take(&mut self.effects);
        if let Some(leader_state) =
            self.leader_state.as_ref().filter(|_| !self.workers.is_empty() || !self.clients.is_empty())
        {
            tracing::info!(
                term = leader_state.term.id.number(),
                "this node may have lost its quorum: it closes all links"
            );
        }
        for entry in unsent.to_log {
            let problem = "the scheduler may have lost its quorum".to_owned();
            self.event(Input::NotLogged { entry, problem, was_proposed: false });
        }
        self.traces = TaskTraces::default();
        let reconnect_deadline = Instant::now() + CLIENT_GRACE;
        for (client, link) in self.clients.drain() {
            link.outbox.close();
            self.disconnected.push((reconnect_deadline, client, link.node));
        }
        let workers: Vec<(WorkerId, WorkerLink)> = self.workers.drain().collect();
        for (worker, link) in workers {
            link.outbox.close();
            self.event(Input::WorkerLost { worker, blames_tasks: false });
        }
        // All links are closed, so nobody could receive these effects.
        self.effects = Outputs { warnings: std::mem::take(&mut self.effects.warnings), ..Outputs::default() };
    }

    /// True if this node's leader lease is still valid.
    fn has_leader_lease(&mut self) -> bool {
        let Some(leader_state) = &self.leader_state else { return false };
        if leader_state.term.has_leader_lease() {
            return true;
        }
        self.close_links();
        false
    }

    /// Removes jobs and data sets that were committed too late from the ledger, so that no later scheduler restores
    /// them. Their clients have already received an error.
    fn remove_rejected_entries(&mut self) {
        let Some(LeadingScheduler { machine, term, rejected_entries, .. }) = &mut self.leader_state else { return };
        if rejected_entries.is_empty() {
            return;
        }
        let ledger = term.quorum.ledger();
        // If the name has been persisted again since, keep the new entry.
        rejected_entries.retain(|rejected| !machine.keeps(&rejected.name));
        for rejected in rejected_entries.iter_mut().filter(|rejected| !rejected.is_being_removed) {
            if ledger.kept.get(&rejected.name).is_some_and(|stored| stored.job == rejected.job) {
                rejected.is_being_removed = true;
                self.effects.to_log.push(LedgerEntry::Forget(rejected.name.clone()));
            }
        }
    }

    /// Proposes entries for the ledger, one after the other.
    fn propose_entries(&mut self) {
        let Some(leader_state) = &self.leader_state else { return };
        if self.effects.to_log.is_empty() {
            return;
        }
        let entries = std::mem::take(&mut self.effects.to_log);
        let (term, mesh, inbox) = (leader_state.term.clone(), leader_state.mesh.clone(), self.inbox.clone());
        spawn_on(&self.runtime, async move {
            for entry in entries {
                let outcome = term.commit(&mesh, &entry).await;
                inbox.push(SchedulerInput::Logged { term: term.id, entry, outcome });
            }
        });
    }
}

impl NodeActor for SchedulerActor {
    type Input = SchedulerInput;
    const TICK: Option<Duration> = Some(Duration::from_micros(TICK_US));

    fn needs_ticks(&self) -> bool {
        self.leader_state.is_some()
    }

    fn tick(&mut self) {
        let now = Instant::now();
        self.bursts.tick(now);
        if self.leader_state.is_none() || !self.has_leader_lease() {
            return;
        }
        let gone: Vec<ClientId> = self
            .disconnected
            .extract_if(.., |(reconnect_deadline, ..)| *reconnect_deadline <= now)
            .map(|(_, client, _)| client)
            .collect();
        gone.into_iter().for_each(|client| self.remove_client(client));
        self.remove_rejected_entries();
        self.event(Input::Tick);
    }

    fn input(&mut self, input: SchedulerInput) {
        match input {
            SchedulerInput::BeginTerm(initial) => self.begin_term(*initial),
            SchedulerInput::EndTerm => self.end_term(),
            SchedulerInput::Logged { term, entry, outcome } => {
                let Some(leader_state) = self.leader_state.as_mut().filter(|leader_state| leader_state.term.id == term)
                else {
                    return;
                };
                match (&entry, &outcome) {
                    (LedgerEntry::Keep(kept), Err(_)) if leader_state.rejected_entries.len() < REJECTED_ENTRIES_MAX => {
                        leader_state.rejected_entries.push(RejectedEntry {
                            name: kept.name.clone(),
                            job: kept.job,
                            is_being_removed: false,
                        });
                    }
                    (LedgerEntry::Forget(name), Ok(())) => {
                        leader_state.rejected_entries.retain(|rejected| rejected.name != *name)
                    }
                    (LedgerEntry::Forget(name), Err(_)) => {
                        leader_state
                            .rejected_entries
                            .iter_mut()
                            .filter(|rejected| rejected.name == *name)
                            .for_each(|rejected| rejected.is_being_removed = false);
                    }
                    _ => {}
                }
                self.event(match outcome {
                    Ok(()) => Input::Logged(entry),
                    Err(CommitError { problem, was_proposed }) => Input::NotLogged { entry, problem, was_proposed },
                });
            }
            SchedulerInput::WorkerLink { info, difference, build, protocol, outbox, welcome } => {
                let Some(term) = self.leader_state.as_ref().map(|leader_state| leader_state.term.id) else { return };
                let worker = WorkerId(self.next_worker);
                // An error means that the worker has gone, and its link with it.
                if welcome.send((worker, term)).is_err() {
                    return;
                }
                self.next_worker += 1;
                tracing::info!(worker = worker.number(), node = %info.node, name = %info.name, nthreads = info.nthreads, "worker joined");
                self.workers.insert(
                    worker,
                    WorkerLink { node: info.node, name: info.name.clone(), outbox, unsent: Vec::new() },
                );
                if let Some(build) = build {
                    self.event(Input::WorkerBuild { worker, build: build.into() });
                }
                self.add_worker(worker, info, difference, protocol);
            }
            SchedulerInput::FromWorker { worker, messages } => {
                let now = self.now();
                for message in messages {
                    let is_inventory_complete =
                        matches!(&message, WorkerMessage::Base(FromWorker::Inventory(Inventory { is_last: true, .. })));
                    self.event_at(now, Input::FromWorker { worker, message });
                    if let Some(node) =
                        self.workers.get(&worker).map(|link| link.node).filter(|_| is_inventory_complete)
                    {
                        self.stop_waiting_for(node);
                    }
                }
            }
            SchedulerInput::WorkerLinkClosed { worker, is_silent } => {
                self.remove_worker(worker, "its link is closed", is_silent)
            }
            SchedulerInput::ClientLink { node, outbox, welcome } => {
                let Some(LeadingScheduler { term, machine, .. }) = &self.leader_state else { return };
                let client = ClientId(self.next_client);
                if welcome.send((client, term.id, machine.functions())).is_err() {
                    return;
                }
                self.next_client += 1;
                self.clients.insert(client, ClientLink { node, outbox, unsent: Vec::new() });
                self.event(Input::ClientJoined { client });
            }
            SchedulerInput::FromClient { client, messages } => {
                let now = self.now();
                for message in messages {
                    match message {
                        ClientMessage::Trace { first, context } if self.clients.contains_key(&client) => {
                            self.traces.insert(client, first, context.map(|context| *context));
                        }
                        ClientMessage::Trace { .. } => {}
                        message => self.event_at(now, Input::FromClient { client, message }),
                    }
                }
            }
            SchedulerInput::ClientLinkClosed { client } => {
                self.traces.remove_client(client);
                if let Some(link) = self.clients.remove(&client) {
                    link.outbox.close();
                    self.disconnected.push((Instant::now() + CLIENT_GRACE, client, link.node));
                }
            }
            SchedulerInput::NodeDown { node, is_gone } => {
                self.on_node_down(node);
                if is_gone {
                    self.on_node_exited(node);
                }
            }
        }
    }

    /// Sends the state machine's messages, in one batch per receiver. An unreachable receiver is reported as lost,
    /// which may produce further messages.
    fn perform(&mut self) {
        self.end_recovery_if_complete();
        while !self.effects.to_workers.is_empty() || !self.effects.to_clients.is_empty() {
            if !self.has_leader_lease() {
                return;
            }
            self.traces.add_to(&mut self.effects.to_workers);
            let lost_workers = send_grouped(&mut self.effects.to_workers, &mut self.workers);
            let lost_clients = send_grouped(&mut self.effects.to_clients, &mut self.clients);
            for worker in lost_workers {
                self.remove_worker(worker, "it is not reading its messages", false);
            }
            for client in lost_clients {
                self.input(SchedulerInput::ClientLinkClosed { client });
            }
        }
        self.effects.warnings.drain(..).for_each(|warning| tracing::warn!(warning));
        self.propose_entries();
    }
}

/// A link whose messages are batched.
trait BatchedLink<M> {
    fn parts(&mut self) -> (&Outbox<M>, &mut Vec<M>);
}

impl BatchedLink<WorkerOrder> for WorkerLink {
    fn parts(&mut self) -> (&Outbox<WorkerOrder>, &mut Vec<WorkerOrder>) {
        (&self.outbox, &mut self.unsent)
    }
}

impl BatchedLink<ClientReply> for ClientLink {
    fn parts(&mut self) -> (&Outbox<ClientReply>, &mut Vec<ClientReply>) {
        (&self.outbox, &mut self.unsent)
    }
}

/// Sends messages to their receivers, in order, and returns the receivers that cannot be reached. All lists are left
/// empty and keep their capacity, unless they were very long.
fn send_grouped<K: Copy + Eq + Hash, M: Serialize + Send + 'static>(
    messages: &mut Vec<(K, M)>,
    links: &mut HashMap<K, impl BatchedLink<M>>,
) -> Vec<K> {
    let mut receivers: Vec<K> = Vec::new();
    for (receiver, message) in messages.drain(..) {
        let Some(link) = links.get_mut(&receiver) else { continue };
        let (_, unsent) = link.parts();
        if unsent.is_empty() {
            receivers.push(receiver);
        }
        unsent.push(message);
    }
    messages.shrink_to(BUFFER_CAPACITY_MAX);
    receivers.retain(|receiver| {
        let Some(link) = links.get_mut(receiver) else { return false };
        let (outbox, unsent) = link.parts();
        let sent = outbox.send(unsent.drain(..));
        unsent.clear();
        unsent.shrink_to(BUFFER_CAPACITY_MAX);
        sent.is_err()
    });
    receivers
}

/// Serves a worker's link until it is closed.
pub(crate) async fn serve_worker(
    link: Link,
    mut info: WorkerInfo,
    kinds: Vec<KindInfo>,
    build: Option<BuildInfo>,
    mesh: &Mesh,
    inbox: Inbox<SchedulerInput>,
) {
    let (node, protocol) = (link.peer, link.protocol());
    serving::throttle_registration(&link).await;
    info.nthreads = info.nthreads.clamp(1, NTHREADS_MAX);
    let difference = KindDifference::between(kinds, &Tasks::linked().infos());
    let outbox = Outbox::new();
    let (welcome, worker) = oneshot::channel();
    let registration =
        SchedulerInput::WorkerLink { info, difference, build, protocol, outbox: outbox.clone(), welcome };
    inbox.extend_when_free([registration]).await;
    let Ok((worker, term)) = worker.await else { return };
    let input = |messages| SchedulerInput::FromWorker { worker, messages };
    serving::serve(link, term, Welcome::Worker { worker, term }, &outbox, &inbox, |_| false, input).await;
    inbox.push(SchedulerInput::WorkerLinkClosed { worker, is_silent: mesh.member(node).is_none() });
}

/// Serves a client's link until it is closed, or until a viewer sends a message that is not read-only.
pub(crate) async fn serve_client(link: Link, mut name: String, inbox: Inbox<SchedulerInput>) {
    name = name.chars().take(LOGGED_NAME_CHARS_MAX).collect();
    serving::throttle_registration(&link).await;
    let outbox = Outbox::new();
    let (welcome, client) = oneshot::channel();
    inbox.extend_when_free([SchedulerInput::ClientLink { node: link.peer, outbox: outbox.clone(), welcome }]).await;
    let Ok((client, term, kinds)) = client.await else { return };
    tracing::info!(client = client.0, peer = %link.peer, name, "client connected");
    let (account, is_viewer) = (link.rx.account().clone(), link.access() < Access::Client);
    let input = |messages: Vec<ClientMessage>| {
        if is_viewer && let Some(action) = messages.iter().find_map(forbidden_to_viewers) {
            account
                .report(Offence::Refused, &format_args!("a viewer ticket does not allow {action}: the link is closed"));
            return None;
        }
        Some(SchedulerInput::FromClient { client, messages })
    };
    serving::serve_while_allowed(
        link,
        term,
        Welcome::Client { client, term, kinds },
        &outbox,
        &inbox,
        is_rate_limited,
        input,
    )
    .await;
    inbox.push(SchedulerInput::ClientLinkClosed { client });
}

/// True for the small messages of a client that cause much work or a large answer, and that no task waits for.
fn is_rate_limited(message: &ClientMessage) -> bool {
    matches!(
        message,
        ClientMessage::Shares { .. }
            | ClientMessage::Demand { .. }
            | ClientMessage::Exchanges { .. }
            | ClientMessage::Base(
                FromClient::OpenJob { .. }
                    | FromClient::Jobs { .. }
                    | FromClient::Kept { .. }
                    | FromClient::Query { .. }
                    | FromClient::Explain { .. }
                    | FromClient::TaskStream { .. }
                    | FromClient::Rebalance { .. }
            )
    )
}
