//! The actor directory: a state machine that resolves actor names, and supervises spawned actors during one term.
//!
//! A new directory starts with the spawned actors in the ledger, and waits for the nodes to report their actors. It
//! decides nothing else until all expected nodes have reported, or no report has made progress for [`RECOVERY_US`]
//! microseconds. It gives away no name that the lease of a node may still cover, as the module `leases` describes.
//!
//! ```text
//! spawn: Logging -> Starting -> Running -> Waiting -> Starting ...      exit or node loss, per the restart policy
//!                                   \-> Forgetting -> (free)            stopped, or given up
//! ```
//!
//! A name has one holder in a term. Any other actor that claims to hold it is told to stop. The directory never starts
//! an actor that is not in the ledger, and never runs one itself.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::ids::{NodeId, Term, Time};
use crate::protocol::{GivenUpActor, LedgerEntry};

mod leases;
mod listing;
mod registered;
mod removal;
mod spawned;
mod stopping;
#[cfg(test)]
mod tests;
mod wire;

use self::leases::{GrantedLease, InheritedLeases, Standing};
use self::registered::RegisteredNames;
pub use self::spawned::StartKind;
use self::spawned::{EndCause, SpawnPhase, SpawnedActor};
pub use self::wire::{
    ARGS_BYTES_MAX, ActorSpec, ActorState, ActorStatus, Answer, Ask, End, FromNode, HOST_LEFT, HeldName, Holder,
    Incarnation, KEEPS_NAME, LISTED_MAX, NAME_BYTES_MAX, NodeInfo, Placement, Renewal, Restart, STATE_NOT_STORED,
    STATE_UNAVAILABLE, ToNode,
};

/// The time that a new directory waits for the reports of nodes, in microseconds.
pub const RECOVERY_US: u64 = 2_000_000;
/// The time for which a renewal lets a node's actors use their names, in microseconds.
pub const LEASE_US: u64 = 4_000_000;
/// The time that a node keeps its names after a renewal, or after its link was lost, in microseconds. It exceeds the
/// lease, since clocks run at different rates.
pub const GRACE_US: u64 = 5_000_000;
/// The maximum number of names.
pub const NAMES_MAX: usize = 2_000_000;
/// The maximum number of spawned actors.
pub const SPAWNED_MAX: usize = 10_000;
/// The maximum number of spawned actors on one node.
pub const SPAWNED_ON_NODE_MAX: usize = 1_024;
/// The maximum size of the arguments of all spawned actors, in bytes. They are in the ledger.
pub const SPAWNED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The maximum number of requests that wait for the end of the recovery.
const PENDING_MAX: usize = 65_536;
/// The maximum number of actor types of one program.
const TYPES_MAX: usize = 4_096;
/// The number of permanently failed actors whose reason is remembered.
const FAILED_MAX: usize = 1_024;

/// A link of a node or client to the directory. An id is never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// An event that the directory reacts to.
#[derive(Clone, Debug)]
pub enum Event {
    /// The ledger contains this actor. Comes before all other events.
    Restored(Arc<ActorSpec>),
    /// A node or client has opened a link, which replaces an earlier one of the same node.
    Linked {
        /// The link.
        link: LinkId,
        /// The link's node.
        node: NodeId,
    },
    /// A link is closed.
    Unlinked {
        /// The link.
        link: LinkId,
    },
    /// A node is dead, or is cut off.
    NodeDown {
        /// The node.
        node: NodeId,
    },
    /// A node has announced its departure.
    NodeLeft {
        /// The node.
        node: NodeId,
    },
    /// The previous leader has listed all nodes that had names at the end of its term.
    LeaseHolders(Vec<NodeId>),
    /// A message came over a link.
    FromNode {
        /// The link.
        link: LinkId,
        /// The message.
        message: FromNode,
    },
    /// The ledger has recorded an entry.
    Logged(LedgerEntry),
    /// The ledger has not recorded an entry, or that is not known.
    NotLogged {
        /// The entry.
        entry: LedgerEntry,
        /// The reason, for display.
        problem: String,
    },
    /// Time has passed.
    Tick,
}

/// The messages and ledger entries that the directory wants to send.
#[derive(Debug, Default)]
pub struct Effects {
    /// Messages, in order for each link.
    pub to_nodes: Vec<(LinkId, ToNode)>,
    /// Entries for the ledger, in order.
    pub to_log: Vec<LedgerEntry>,
    /// Links to close.
    pub to_close: Vec<LinkId>,
}

/// The link and request number to reply to.
type ReplyTo = (LinkId, u64);

/// The directory state machine. See the [module documentation](self).
#[derive(Debug)]
pub struct Directory {
    term: Term,
    /// The nodes that have not reported their actors, and the time when the directory stops waiting for them; `None`
    /// after the recovery.
    recovery: Option<(BTreeSet<NodeId>, Time)>,
    /// `None` once no lease of an earlier term can cover an unreported name. Outlasts the recovery.
    inherited: Option<InheritedLeases>,
    nodes: BTreeMap<NodeId, KnownNode>,
    links: BTreeMap<LinkId, NodeId>,
    /// All and only the names of actors that were registered by their nodes, not spawned.
    registered: RegisteredNames,
    /// All and only the names of spawned actors.
    spawned: BTreeMap<String, SpawnedActor>,
    /// The size of the spawned actors' arguments, in bytes.
    spawned_bytes: usize,
    /// The number of the last incarnation in this term.
    last_incarnation: u64,
    /// The names whose last actors were given up, with the reasons.
    failed: VecDeque<(String, String)>,
    /// A copy of the ledger's list.
    given_up: Vec<Arc<GivenUpActor>>,
    /// The requests that wait for the end of the recovery, or of a lease.
    pending: Vec<(ReplyTo, Ask)>,
}

/// A node or client that has, or had, a link.
#[derive(Debug, Default)]
struct KnownNode {
    link: Option<LinkId>,
    /// The time when the node loses its names; `None` while it has a link.
    kept_until: Option<Time>,
    lease: GrantedLease,
    /// True from when membership has declared the node dead until it has reported its names again.
    is_down: bool,
    info: NodeInfo,
    /// All and only the names of registered actors on this node.
    registered: BTreeSet<Arc<str>>,
    /// All and only the names of spawned actors that this node runs or is starting.
    spawned: BTreeSet<String>,
    /// The names of both kinds that the node has not reported since its link was opened; `None` once its report is
    /// complete.
    unreported: Option<BTreeSet<Arc<str>>>,
}

impl Effects {
    fn send(&mut self, link: LinkId, message: ToNode) {
        self.to_nodes.push((link, message));
    }

    fn answer(&mut self, (link, ask): ReplyTo, answer: Answer) {
        self.send(link, ToNode::Answer { ask, answer });
    }
}

impl Directory {
    /// Creates the directory of a term. It waits for the reports of the `expected` nodes.
    pub fn new(term: Term, now: Time, expected: impl IntoIterator<Item = NodeId>) -> Directory {
        let expected: BTreeSet<NodeId> = expected.into_iter().collect();
        Directory {
            term,
            recovery: Some((expected.clone(), Time(now.0 + RECOVERY_US))),
            inherited: Some(InheritedLeases::new(now, expected)),
            nodes: BTreeMap::new(),
            links: BTreeMap::new(),
            registered: RegisteredNames::default(),
            spawned: BTreeMap::new(),
            spawned_bytes: 0,
            last_incarnation: 0,
            failed: VecDeque::new(),
            given_up: Vec::new(),
            pending: Vec::new(),
        }
    }

    /// Handles an event and appends its effects.
    pub fn handle(&mut self, now: Time, event: Event, effects: &mut Effects) {
        match event {
            Event::Restored(spec) => self.insert(SpawnedActor::restored(spec)),
            Event::Linked { link, node } => self.on_linked(link, node, effects),
            Event::Unlinked { link } => self.on_unlinked(now, link),
            Event::NodeDown { node } => self.on_node_down(now, node, effects),
            Event::NodeLeft { node } => self.on_node_left(now, node, effects),
            Event::LeaseHolders(holders) => {
                if let Some(inherited) = &mut self.inherited {
                    inherited.complete(holders);
                }
            }
            Event::FromNode { link, message } => self.on_message(now, link, message, effects),
            Event::Logged(entry) => self.on_logged(now, &entry, effects),
            Event::NotLogged { entry, problem } => self.on_not_logged(now, &entry, &problem, effects),
            Event::Tick => self.on_tick(now, effects),
        }
        self.end_recovery(now, effects);
        self.end_inherited_leases(now, effects);
    }

    fn on_linked(&mut self, link: LinkId, node: NodeId, effects: &mut Effects) {
        let entry = self.nodes.entry(node).or_default();
        if let Some(old_link) = entry.link.replace(link) {
            self.links.remove(&old_link);
            effects.to_close.push(old_link);
        }
        entry.kept_until = None;
        // The node may have restarted with an earlier release.
        if entry.lease.standing != Standing::ExpiredWithNames {
            entry.lease.standing = Standing::Unleased;
        }
        let mut unreported = entry.registered.clone();
        unreported.extend(entry.spawned.iter().map(|name| Arc::from(name.as_str())));
        entry.unreported = Some(unreported);
        self.links.insert(link, node);
    }

    fn on_unlinked(&mut self, now: Time, link: LinkId) {
        let Some(node) = self.links.remove(&link) else { return };
        if let Some(node) = self.nodes.get_mut(&node) {
            node.link = None;
            node.kept_until = Some(Time(now.0 + node.grace_us()));
        }
    }

    /// Releases all names of a node that is gone.
    fn on_node_gone(&mut self, now: Time, node: NodeId, effects: &mut Effects) {
        if let Some((expected, _)) = &mut self.recovery {
            expected.remove(&node);
        }
        let Some(lost_node) = self.nodes.remove(&node) else { return };
        if let Some(link) = lost_node.link {
            self.links.remove(&link);
            effects.to_close.push(link);
        }
        for name in &lost_node.registered {
            self.registered.remove(name);
        }
        for name in lost_node.spawned {
            self.on_actor_ended(now, &name, &EndCause::NodeLost(lost_node.info.name.clone()), effects);
        }
        if lost_node.is_down && !self.pending.is_empty() {
            self.resume_pending(now, effects);
        }
    }

    fn on_message(&mut self, now: Time, link: LinkId, message: FromNode, effects: &mut Effects) {
        // Messages over a replaced link are outdated.
        let Some(&node) = self.links.get(&link) else { return };
        match message {
            FromNode::Introduce(mut info) => {
                info.types.truncate(TYPES_MAX);
                if let Some(node) = self.nodes.get_mut(&node) {
                    node.info = info;
                }
            }
            FromNode::Names { names, is_last } => {
                let known_names = self.registered.len();
                names.into_iter().for_each(|reported| self.on_reported_name(now, link, node, reported, effects));
                if !is_last && self.registered.len() > known_names {
                    self.prolong_recovery(now, node);
                }
                if is_last {
                    self.on_report_complete(now, link, node, effects);
                }
            }
            FromNode::Ask { ask, question } => self.on_request((link, ask), node, question, effects),
            FromNode::Released { name, actor } => self.on_released(now, node, &name, actor, effects),
            FromNode::AnnounceLease { is_valid } => self.on_lease_announced(now, node, is_valid),
            FromNode::RenewLease(renewal) => self.on_renewal(now, link, renewal, effects),
            FromNode::Started { name, incarnation, outcome } => {
                self.on_started(now, node, &name, incarnation, outcome, effects);
            }
            FromNode::Ended { name, incarnation, end } => {
                if self.runs(node, &name, incarnation) {
                    let cause = if end == End::Stopped { EndCause::Stopped } else { EndCause::Panicked };
                    self.on_actor_ended(now, &name, &cause, effects);
                }
            }
        }
    }

    fn on_released(&mut self, now: Time, node: NodeId, name: &str, actor: u64, effects: &mut Effects) {
        let is_holder = |holder: &Holder| holder.node == node && holder.actor == actor;
        if self.registered.get(name).is_some_and(is_holder) {
            self.release(name);
        } else if self.draining_holder(name).is_some_and(is_holder) {
            self.on_actor_ended(now, name, &EndCause::Stopped, effects);
        }
        // The actor's claim may have been withdrawn while it waited.
        let link = self.nodes.get(&node).and_then(|node| node.link);
        self.pending.retain(|((asking_link, _), request)| {
            Some(*asking_link) != link || !matches!(request, Ask::Claim { actor: claimant, .. } if *claimant == actor)
        });
    }

    /// Waits for the rest of a report that has made progress. The limit on names bounds how often that happens.
    fn prolong_recovery(&mut self, now: Time, node: NodeId) {
        let is_reporting = self.nodes.get(&node).is_some_and(|node| node.unreported.is_some());
        if is_reporting && let Some((expected, until)) = &mut self.recovery {
            expected.insert(node);
            *until = Time(now.0 + RECOVERY_US);
        }
    }

    /// Handles a node's report that its actor holds a name.
    fn on_reported_name(&mut self, now: Time, link: LinkId, node: NodeId, reported: HeldName, effects: &mut Effects) {
        if let Some(unreported) = self.nodes.get_mut(&node).and_then(|node| node.unreported.as_mut()) {
            unreported.remove(reported.name.as_str());
        }
        self.weigh_reported_name(now, node, &reported, effects);
        let is_holder = match reported.spawned {
            Some((id, incarnation)) => {
                self.adopt(now, node, &reported, (id, incarnation), effects)
                    || self.resume_drain(node, &reported, (id, incarnation), effects)
            }
            // An actor that holds its name keeps it, also if an earlier node has joined since.
            None => {
                let holder = Holder { node, actor: reported.actor, type_name: reported.type_name };
                self.register(&reported.name, holder).is_ok()
            }
        };
        if !is_holder {
            effects.send(link, ToNode::Stop { name: reported.name, actor: reported.actor, is_over: false });
        }
    }

    /// Completes a node's report. Unreported actors have exited while the node was disconnected.
    fn on_report_complete(&mut self, now: Time, link: LinkId, node: NodeId, effects: &mut Effects) {
        let Some(known_node) = self.nodes.get_mut(&node) else { return };
        let mut unreported = known_node.unreported.take().unwrap_or_default();
        // A name that the node has lost during its report may have another holder by now.
        unreported.retain(|name| known_node.registered.contains(name) || known_node.spawned.contains(&**name));
        // A node that was declared dead has probably restarted, which is no failure of its actors.
        let was_down = std::mem::take(&mut known_node.is_down);
        let cause = if was_down { EndCause::NodeLost(known_node.info.name.clone()) } else { EndCause::EndedUnlinked };
        for name in unreported {
            if self.registered.contains(&name) {
                self.release(&name);
            } else if let Some(SpawnedActor { spec, phase: SpawnPhase::Starting { incarnation, .. }, .. }) =
                self.spawned.get(&*name)
            {
                // The node may not have received the order to start this actor.
                effects.send(link, ToNode::Start { spec: spec.clone(), incarnation: *incarnation });
            } else {
                self.on_actor_ended(now, &name, &cause, effects);
            }
        }
        effects.send(link, ToNode::Confirmed);
        if let Some(inherited) = &mut self.inherited {
            inherited.settle(node);
        }
        if let Some((expected, _)) = &mut self.recovery {
            expected.remove(&node);
        }
        if was_down && !self.pending.is_empty() {
            self.resume_pending(now, effects);
        }
    }

    /// Registers a name for a node's actor. The error is the answer to the node.
    fn register(&mut self, name: &str, holder: Holder) -> Result<(), Answer> {
        if let Some(spawned) = self.spawned.get(name) {
            let holder = spawned.node().map(Answer::Taken);
            let problem = format!("an actor with the name {name} is spawned, but is not running at the moment");
            return Err(holder.unwrap_or(Answer::Problem(problem)));
        }
        // If the same node held the name, its earlier actor has exited: the node is authoritative.
        let earlier_node = self.registered.get(name).map(|earlier| earlier.node);
        if let Some(node) = earlier_node.filter(|node| *node != holder.node) {
            return Err(Answer::Taken(node));
        }
        check_name(name).map_err(Answer::Problem)?;
        if earlier_node.is_none() && self.registered.len() + self.spawned.len() >= NAMES_MAX {
            return Err(Answer::Problem(format!("the limit of {NAMES_MAX} names is reached")));
        }
        let Some(known_node) = self.nodes.get_mut(&holder.node) else {
            return Err(Answer::Problem("its link is closed".to_owned()));
        };
        self.failed.retain(|(failed, _)| failed != name);
        let name = Arc::<str>::from(name);
        known_node.registered.insert(name.clone());
        self.registered.insert(name, holder);
        Ok(())
    }

    fn release(&mut self, name: &str) {
        if let Some(node) = self.registered.remove(name)
            && let Some(node) = self.nodes.get_mut(&node)
        {
            node.registered.remove(name);
        }
    }

    fn on_request(&mut self, reply_to: ReplyTo, node: NodeId, request: Ask, effects: &mut Effects) {
        let is_known = || matches!(&request, Ask::Find(name) if self.holder(name).is_some());
        let awaits_lease = self.awaits_inherited_leases(&request) || self.awaits_lost_holder(&request);
        if self.recovery.is_some() && !is_known() || awaits_lease {
            if self.pending.len() < PENDING_MAX {
                return self.pending.push((reply_to, request));
            }
            let problem = "too many requests are waiting for the nodes to report their actors: try again later";
            return effects.answer(reply_to, Answer::Problem(problem.to_owned()));
        }
        match request {
            Ask::Find(name) => {
                if !self.spawned.get_mut(&name).is_some_and(|spawned| spawned.defer_lookup(reply_to)) {
                    effects.answer(reply_to, self.find(&name));
                }
            }
            Ask::Claim { name, actor, type_name } => {
                let claimed = self.register(&name, Holder { node, actor, type_name });
                effects.answer(reply_to, claimed.err().unwrap_or(Answer::Done));
            }
            Ask::Spawn(spec) => self.on_spawn(reply_to, spec, effects),
            Ask::Stop(name) => self.on_stop(reply_to, &name, effects),
            Ask::FindSpec(name) => effects.answer(reply_to, self.find_spec(&name)),
            Ask::StopSpec { name, id } => self.on_stop_spec(reply_to, &name, id, effects),
            Ask::List => effects.answer(reply_to, Answer::Listed(self.list())),
        }
    }

    fn holder(&self, name: &str) -> Option<&Holder> {
        self.registered.get(name).or_else(|| self.spawned.get(name)?.holder())
    }

    fn find(&self, name: &str) -> Answer {
        if let Some(spawned) = self.spawned.get(name)
            && spawned.lacks_state()
        {
            return spawned.lookup_answer();
        }
        let failed = || self.failed.iter().find(|(failed, _)| failed == name);
        match self.holder(name) {
            None if let Some(reason) = self.failure_that_keeps(name) => {
                Answer::GivenUp(format!("{reason}{KEEPS_NAME}"))
            }
            None if let Some((_, reason)) = failed() => Answer::GivenUp(reason.clone()),
            holder => Answer::Held(holder.cloned()),
        }
    }

    fn on_tick(&mut self, now: Time, effects: &mut Effects) {
        let is_expired = |node: &KnownNode| node.kept_until.is_some_and(|until| until <= now);
        let expired_nodes: Vec<NodeId> =
            self.nodes.iter().filter(|(_, node)| is_expired(node)).map(|(node, _)| *node).collect();
        expired_nodes.into_iter().for_each(|node| self.on_node_gone(now, node, effects));
        self.start_due_actors(now, effects);
    }

    /// Ends the recovery once all expected nodes have reported, or once their time is over.
    fn end_recovery(&mut self, now: Time, effects: &mut Effects) {
        let Some((expected, until)) = &self.recovery else { return };
        if !expected.is_empty() && now < *until {
            return;
        }
        self.recovery = None;
        self.resume_pending(now, effects);
    }

    /// Handles the requests that have waited, and starts the actors that have.
    fn resume_pending(&mut self, now: Time, effects: &mut Effects) {
        for ((link, ask), request) in std::mem::take(&mut self.pending) {
            if let Some(&node) = self.links.get(&link) {
                self.on_request((link, ask), node, request, effects);
            }
        }
        self.start_due_actors(now, effects);
    }

    /// What has preceded the current start of the spawned actor with this name.
    pub fn start_kind(&self, name: &str) -> StartKind {
        self.spawned.get(name).map_or(StartKind::Restart, SpawnedActor::start_kind)
    }

    /// Panics if the machine's records contradict each other. Meant for tests and simulations.
    pub fn check(&self) {
        for (name, registration) in self.registered.iter() {
            assert!(!self.spawned.contains_key(name), "{name} is held twice");
            let node = &self.nodes[&registration.holder.node];
            assert!(node.registered.contains(name), "{name} is missing from the names of its node");
        }
        for (name, spawned) in &self.spawned {
            let hosts: Vec<&NodeId> =
                self.nodes.iter().filter(|(_, node)| node.spawned.contains(name)).map(|(node, _)| node).collect();
            assert_eq!(spawned.current_node().iter().collect::<Vec<_>>(), hosts, "{name} is listed on the wrong node");
        }
        let name_count = |node: &KnownNode| node.registered.len();
        assert_eq!(self.nodes.values().map(name_count).sum::<usize>(), self.registered.len());
        assert_eq!(self.spawned.values().map(|spawned| spawned.spec.args.len()).sum::<usize>(), self.spawned_bytes);
        assert!(self.links.iter().all(|(link, node)| self.nodes[node].link == Some(*link)));
    }
}

fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Err(format!("a name has 1 to {NAME_BYTES_MAX} bytes, and this one has {}", name.len()));
    }
    Ok(())
}
