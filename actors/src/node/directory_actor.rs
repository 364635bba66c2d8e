//! The actor that drives the directory of named actors. On the leader, it connects the nodes to the state machine.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use starling_core::directory::{ActorState, Directory, Effects, Event, FromNode, HeldName, LinkId, StartKind, ToNode};
use starling_core::ids::{NodeId, Term, Time};
use starling_core::protocol::{LedgerEntry, LedgerState};
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::{Link, Mesh};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::actor_host::NodeActor;
use super::leader_term::LeaderTerm;
use super::lease_holders::LeaseHolders;
use super::serving;
use starling_link::background::spawn_on;
use starling_link::{Outbox, Welcome};

/// The maximum number of entry batches waiting to be proposed. Each of the node's actors also limits its own requests.
const PENDING_PROPOSALS_MAX: usize = 65_536;

/// The inputs of [`DirectoryActor`].
pub(crate) enum DirectoryInput {
    /// This node became the leader.
    BeginTerm(Box<DirectoryTerm>),
    /// This node is no longer the leader.
    EndTerm,
    /// The outcome of proposing a ledger entry in this term.
    Logged { term: Term, entry: LedgerEntry, outcome: Result<(), String> },
    /// A node or client has opened a link.
    Link { node: NodeId, outbox: Outbox<ToNode>, welcome: oneshot::Sender<(LinkId, Term)> },
    /// Messages from the node of this link, in order.
    FromNode { link: LinkId, messages: Vec<FromNode> },
    /// The link is closed.
    LinkClosed { link: LinkId },
    /// Membership has declared a node dead, or the node has left.
    NodeDown { node: NodeId, has_left: bool },
    /// An earlier leader lists the nodes that had names at the end of its term.
    LeaseHolders { term: Term, nodes: Vec<NodeId> },
    /// This node's quorum has shut down. The reply is the task that passes its list of lease holders on, if any.
    Leave { reply: oneshot::Sender<Option<JoinHandle<()>>> },
    /// Asks for the term, and the kind of start of the actor with this name. Only a leader replies.
    DescribeStart { name: String, reply: oneshot::Sender<(LeaderTerm, StartKind)> },
    /// Asks for the number of actors in each state. Only a leader replies.
    Count { reply: oneshot::Sender<Vec<(ActorState, u64)>> },
    /// Restores an actor that was given up. Only a leader replies, with its term and the actor's spec id.
    Restore { name: String, reply: oneshot::Sender<(LeaderTerm, Result<u64, String>)> },
}

/// An entry as the state machine knows it, and as the ledger should record it.
struct Proposal {
    entry: LedgerEntry,
    ledger_entry: LedgerEntry,
}

/// The initial state of the directory in a new term.
pub(crate) struct DirectoryTerm {
    pub(crate) term: LeaderTerm,
    pub(crate) mesh: Mesh,
    pub(crate) ledger: Arc<LedgerState>,
    /// The nodes that will probably report the names that they hold.
    pub(crate) expected: Vec<NodeId>,
    /// True if further nodes may have a lease of an earlier term.
    pub(crate) has_unknown_lease_holders: bool,
}

pub(crate) struct DirectoryActor {
    leader_state: Option<LeadingDirectory>,
    /// Receives the outcomes of proposed entries.
    inbox: Inbox<DirectoryInput>,
    /// Runs the requests to the quorum.
    runtime: Handle,
    started: Instant,
    links: HashMap<LinkId, Outbox<ToNode>>,
    /// The number of the last link. No number is used twice.
    next_link: u64,
    effects: Effects,
    lease_holders: LeaseHolders,
}

struct LeadingDirectory {
    machine: Directory,
    term: LeaderTerm,
    mesh: Mesh,
    /// Entries to propose, in order.
    to_log: mpsc::Sender<Vec<Proposal>>,
}

impl DirectoryActor {
    /// Creates the actor. Its proposals run on `runtime`.
    pub(super) fn new(inbox: Inbox<DirectoryInput>, runtime: Handle, lease_holders: LeaseHolders) -> DirectoryActor {
        DirectoryActor {
            leader_state: None,
            inbox,
            runtime,
            started: Instant::now(),
            links: HashMap::new(),
            next_link: 0,
            effects: Effects::default(),
            lease_holders,
        }
    }

    fn begin_term(&mut self, initial: DirectoryTerm) {
        self.end_term();
        let DirectoryTerm { term, mesh, ledger, mut expected, has_unknown_lease_holders } = initial;
        let (to_log, proposals) = mpsc::channel(PENDING_PROPOSALS_MAX);
        spawn_on(&self.runtime, propose_entries(term.clone(), mesh.clone(), proposals, self.inbox.clone()));
        expected.retain(|node| !mesh.has_left(*node));
        let mut machine = Directory::new(term.id, self.now(), expected);
        if has_unknown_lease_holders {
            machine.expect_unknown_lease_holders();
        }
        self.leader_state = Some(LeadingDirectory { machine, term, mesh, to_log });
        for spec in ledger.actors.values() {
            self.event(Event::Restored(spec.clone()));
        }
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.machine.inherit_given_up(ledger.given_up());
        }
        self.inherit_lease_holders();
    }

    /// Gives the machine the previous leader's list of the nodes with names, if that has come.
    fn inherit_lease_holders(&mut self) {
        let Some(LeadingDirectory { term, mesh, .. }) = &self.leader_state else { return };
        if let Some(mut nodes) = self.lease_holders.take_for(term.id) {
            nodes.retain(|node| !mesh.has_left(*node));
            self.event(Event::LeaseHolders(nodes));
        }
    }

    fn on_logged(&mut self, term: Term, entry: LedgerEntry, outcome: Result<(), String>) {
        let Some(leader_state) = self.leader_state.as_mut().filter(|state| state.term.id == term) else { return };
        let ledger = leader_state.term.quorum.ledger();
        leader_state.machine.set_given_up(ledger.given_up());
        self.event(match outcome {
            Ok(()) => Event::Logged(entry),
            Err(problem) => Event::NotLogged { entry, problem },
        });
    }

    /// Closes all links and drops the machine.
    fn end_term(&mut self) {
        if let Some(LeadingDirectory { machine, term, mesh, .. }) = self.leader_state.take()
            && let Some(nodes) = machine.lease_holders()
        {
            self.lease_holders.record_own(term, mesh, nodes);
        }
        self.lease_holders.send_if_final(&self.runtime);
        self.close_links();
        self.effects = Effects::default();
    }

    fn close_links(&mut self) -> Vec<LinkId> {
        let closed: Vec<(LinkId, Outbox<ToNode>)> = self.links.drain().collect();
        closed.iter().for_each(|(_, outbox)| outbox.close());
        closed.into_iter().map(|(link, _)| link).collect()
    }

    fn now(&self) -> Time {
        Time(self.started.elapsed().as_micros() as u64)
    }

    fn event(&mut self, event: Event) {
        let now = self.now();
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.machine.handle(now, event, &mut self.effects);
        }
    }

    /// Stops the reported actors of which a later incarnation has stored a snapshot, and removes them from the report.
    /// Their state is outdated, and the voters would refuse all their snapshots.
    fn stop_superseded_actors(&mut self, link: LinkId, names: &mut Vec<HeldName>) {
        let Some(leader_state) = &self.leader_state else { return };
        let ledger = leader_state.term.quorum.ledger();
        let is_superseded = |reported: &mut HeldName| {
            let versions = reported.spawned.zip(ledger.snapshot_floor(&reported.name));
            versions.is_some_and(|((spec, incarnation), floor)| spec == floor.spec && incarnation < floor.incarnation)
        };
        for HeldName { name, actor, .. } in names.extract_if(.., is_superseded) {
            self.effects.to_nodes.push((link, ToNode::Stop { name, actor, is_over: false }));
        }
    }

    fn drop_link(&mut self, link: LinkId) {
        if let Some(outbox) = self.links.remove(&link) {
            outbox.close();
            self.event(Event::Unlinked { link });
        }
    }

    /// True if this node's leader lease is still valid. If not, closes all links, so that the nodes rediscover the
    /// leader, which may be this node again.
    fn has_leader_lease(&mut self) -> bool {
        let Some(leader_state) = &self.leader_state else { return false };
        if leader_state.term.has_leader_lease() {
            return true;
        }
        for entry in std::mem::take(&mut self.effects).to_log {
            let problem = "the leader may have lost its quorum".to_owned();
            self.event(Event::NotLogged { entry, problem });
        }
        for link in self.close_links() {
            self.event(Event::Unlinked { link });
        }
        // All links are closed, so nobody could receive these effects.
        self.effects = Effects::default();
        false
    }
}

impl NodeActor for DirectoryActor {
    type Input = DirectoryInput;
    const TICK: Option<Duration> = Some(Duration::from_millis(100));

    fn needs_ticks(&self) -> bool {
        self.leader_state.is_some() || self.lease_holders.has_unsent_list()
    }

    fn tick(&mut self) {
        self.lease_holders.send_if_final(&self.runtime);
        if self.leader_state.is_some() && self.has_leader_lease() {
            self.event(Event::Tick);
        }
    }

    fn input(&mut self, input: DirectoryInput) {
        match input {
            DirectoryInput::BeginTerm(initial) => self.begin_term(*initial),
            DirectoryInput::EndTerm => self.end_term(),
            DirectoryInput::Logged { term, entry, outcome } => self.on_logged(term, entry, outcome),
            DirectoryInput::Link { node, outbox, welcome } => {
                let Some(term) = self.leader_state.as_ref().map(|leader_state| leader_state.term.id) else { return };
                self.next_link += 1;
                let link = LinkId(self.next_link);
                // An error means that the node has gone, and its link with it.
                if welcome.send((link, term)).is_ok() {
                    self.links.insert(link, outbox);
                    self.event(Event::Linked { link, node });
                }
            }
            DirectoryInput::FromNode { link, messages } => {
                for mut message in messages {
                    if let FromNode::Names { names, .. } = &mut message {
                        self.stop_superseded_actors(link, names);
                    }
                    self.event(Event::FromNode { link, message });
                }
            }
            DirectoryInput::LinkClosed { link } => self.drop_link(link),
            DirectoryInput::NodeDown { node, has_left: true } => self.event(Event::NodeLeft { node }),
            DirectoryInput::NodeDown { node, has_left: false } => self.event(Event::NodeDown { node }),
            DirectoryInput::LeaseHolders { term, nodes } => {
                self.lease_holders.record(term, nodes);
                self.inherit_lease_holders();
            }
            DirectoryInput::Leave { reply } => {
                self.end_term();
                // An error means that the node has stopped waiting.
                let _ = reply.send(self.lease_holders.leave(&self.runtime));
            }
            DirectoryInput::DescribeStart { name, reply } => {
                if let Some(LeadingDirectory { machine, term, .. }) = &self.leader_state {
                    // An error means that the node has stopped waiting.
                    let _ = reply.send((term.clone(), machine.start_kind(&name)));
                }
            }
            DirectoryInput::Count { reply } => {
                if let Some(LeadingDirectory { machine, .. }) = &self.leader_state {
                    // An error means that the client has stopped waiting.
                    let _ = reply.send(machine.counts());
                }
            }
            DirectoryInput::Restore { name, reply } => {
                if let Some(LeadingDirectory { machine, term, .. }) = &mut self.leader_state {
                    // An error means that the client has stopped waiting.
                    let _ = reply.send((term.clone(), machine.restore(&name, &mut self.effects)));
                }
            }
        }
    }

    fn perform(&mut self) {
        while !self.effects.to_nodes.is_empty() || !self.effects.to_log.is_empty() || !self.effects.to_close.is_empty()
        {
            if !self.has_leader_lease() {
                return;
            }
            let Effects { to_nodes, to_log, to_close } = std::mem::take(&mut self.effects);
            let mut failed_links = Vec::new();
            for (link, message) in to_nodes {
                if self.links.get(&link).is_some_and(|outbox| outbox.send([message]).is_err()) {
                    failed_links.push(link);
                }
            }
            to_close.into_iter().chain(failed_links).for_each(|link| self.drop_link(link));
            let Some(leader_state) = self.leader_state.as_ref().filter(|_| !to_log.is_empty()) else { continue };
            let propose = |entry| Proposal { ledger_entry: leader_state.machine.ledger_entry(&entry), entry };
            if let Err(error) = leader_state.to_log.try_send(to_log.into_iter().map(propose).collect()) {
                for Proposal { entry, .. } in error.into_inner() {
                    let problem = "too many entries wait for the quorum".to_owned();
                    self.event(Event::NotLogged { entry, problem });
                }
            }
        }
    }
}

/// Proposes entries for the ledger, one after the other, until the term ends.
async fn propose_entries(
    term: LeaderTerm,
    mesh: Mesh,
    mut proposals: mpsc::Receiver<Vec<Proposal>>,
    inbox: Inbox<DirectoryInput>,
) {
    while let Some(proposals) = proposals.recv().await {
        for Proposal { entry, ledger_entry } in proposals {
            let outcome = match &ledger_entry {
                LedgerEntry::GiveUpActor { name, .. } if !term.quorum.ledger().has_room_to_give_up(name) => {
                    let problem = "too many permanently failed actors have snapshots: restore or stop some of them";
                    tracing::warn!(actor = name, "an actor cannot be restored yet, since {problem}");
                    Err(problem.to_owned())
                }
                _ => term.commit(&mesh, &ledger_entry).await.map_err(|error| error.problem),
            };
            inbox.push(DirectoryInput::Logged { term: term.id, entry, outcome });
        }
    }
}

/// The number of actors with names in each state. `None` if this node does not lead.
pub(crate) async fn counts(inbox: &Inbox<DirectoryInput>) -> Option<Vec<(ActorState, u64)>> {
    let (reply, answer) = oneshot::channel();
    inbox.extend_when_free([DirectoryInput::Count { reply }]).await;
    answer.await.ok()
}

/// Restores an actor that was given up, and waits until it is in the ledger. `None` if this node does not lead.
pub(crate) async fn restore(inbox: &Inbox<DirectoryInput>, name: String) -> Option<Result<(), String>> {
    let (reply, answer) = oneshot::channel();
    inbox.extend_when_free([DirectoryInput::Restore { name: name.clone(), reply }]).await;
    let (term, outcome) = answer.await.ok()?;
    let mut applied = term.quorum.applied();
    while let Ok(id) = outcome
        && term.quorum.ledger().actors.get(&name).is_none_or(|spec| spec.id != id)
    {
        applied.changed().await.ok()?;
    }
    Some(outcome.map(drop))
}

/// Waits until a node that has led has passed on which nodes have names. Its quorum must have shut down.
pub(crate) async fn leave(inbox: &Inbox<DirectoryInput>) {
    let (reply, sending) = oneshot::channel();
    inbox.push(DirectoryInput::Leave { reply });
    if let Ok(Some(sending)) = sending.await {
        // Without the list, the successor only waits longer.
        let _ = sending.await;
    }
}

/// Serves the link of a node or client until it is closed.
pub(crate) async fn serve(link: Link, inbox: Inbox<DirectoryInput>) {
    let outbox = Outbox::new();
    let (welcome, welcome_rx) = oneshot::channel();
    let node = link.peer;
    inbox.extend_when_free([DirectoryInput::Link { node, outbox: outbox.clone(), welcome }]).await;
    let Ok((id, term)) = welcome_rx.await else { return };
    let input = |messages| DirectoryInput::FromNode { link: id, messages };
    serving::serve(link, term, Welcome::Directory { term }, &outbox, &inbox, |_| false, input).await;
    inbox.push(DirectoryInput::LinkClosed { link: id });
}
