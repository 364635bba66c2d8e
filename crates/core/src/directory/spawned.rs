//! Supervision of spawned actors: placement, restart policies and backoff.

use std::collections::VecDeque;
use std::sync::Arc;

use super::removal::Removal;
use super::{
    ARGS_BYTES_MAX, ActorSpec, ActorState, Answer, Directory, Effects, HOST_LEFT, HeldName, Holder, Incarnation,
    KnownNode, Placement, ReplyTo, Restart, SPAWNED_BYTES_MAX, SPAWNED_MAX, SPAWNED_ON_NODE_MAX, STATE_NOT_STORED,
    STATE_UNAVAILABLE, ToNode, check_name,
};
use crate::ids::{NodeId, Time};
use crate::protocol::LedgerEntry;

/// The wait after an actor's first failure, in microseconds. Each further failure doubles it, up to [`BACKOFF_US_MAX`].
const BACKOFF_US: u64 = 100_000;
/// The longest wait after a failure, in microseconds.
const BACKOFF_US_MAX: u64 = 12_800_000;
/// The window in which failures are counted if the restart policy has none, in microseconds.
const FAILURE_WINDOW_US: u64 = 60_000_000;
/// The maximum number of failures that are remembered for each actor.
const FAILURES_MAX: usize = 1_024;
/// The delay before placement or a ledger write is retried, in microseconds.
pub(super) const RETRY_US: u64 = 500_000;
/// The delay before an actor that could not be created after a move is started again, in microseconds.
const CREATE_RETRY_US: u64 = 2_000_000;
/// The delay before loading an actor's state is retried, unless a lookup comes first, in microseconds.
pub(super) const LOAD_RETRY_US: u64 = 5_000_000;
/// The longest time that lookups wait for such a retry, in microseconds.
const LOAD_WAIT_US: u64 = 2_000_000;
/// The minimum length of a node id prefix. A shorter string may be the name of an absent node.
const ID_PREFIX_MIN: usize = 8;
/// The maximum number of requests that may wait for one actor.
pub(super) const WAITERS_MAX: usize = 1_024;

/// A spawned actor.
#[derive(Debug)]
pub(super) struct SpawnedActor {
    pub(super) spec: Arc<ActorSpec>,
    pub(super) phase: SpawnPhase,
    /// The requests that are answered once the actor runs.
    pub(super) waiters: Vec<ReplyTo>,
    /// The lookups that wait for an actor that is moving or was restored from the ledger, or for another attempt to load
    /// its state. Otherwise `None`.
    lookups: Option<Vec<ReplyTo>>,
    /// The times of the failures that count.
    failures: VecDeque<Time>,
    /// The node that ran the actor last.
    last_node: Option<NodeId>,
    /// The time of the last order to start the actor.
    ordered_at: Time,
    /// True from the loss of its node, or of the leader, until the actor runs again.
    is_moving: bool,
    /// True if the actor's last end was a failed start.
    has_failed_to_start: bool,
    /// True if the actor had been given up.
    is_revived: bool,
    pub(super) restarts: u32,
    pub(super) problem: Option<String>,
}

#[derive(Debug)]
pub(super) enum SpawnPhase {
    /// The actor is being recorded in the ledger.
    Logging,
    /// The actor waits for placement, not before this time.
    Waiting { from: Time },
    /// A node was told to start the actor.
    Starting { node: NodeId, incarnation: Incarnation },
    /// The actor runs.
    Running { holder: Holder, incarnation: Incarnation },
    /// The actor is being removed from the ledger, and its holder is stopped afterwards.
    Forgetting { holder: Option<(Holder, Incarnation)>, removal: Removal },
}

/// How an actor's last node affects the choice of its next one.
#[derive(Clone, Copy, Debug)]
enum NodePreference {
    /// The actor has had no node.
    None,
    /// This node, if it is available.
    Same(NodeId),
    /// The node that follows this one, in the cyclic order of their ids.
    After(NodeId),
}

/// The reason why an actor terminated.
#[derive(Debug)]
pub(super) enum EndCause {
    Stopped,
    Panicked,
    /// The actor failed to start.
    StartFailed(String),
    /// The node has ended the actor, since its state cannot be stored. The text says so.
    NotStored(String),
    /// The actor ended on a node without a link.
    EndedUnlinked,
    /// The node of this name was lost with the actor.
    NodeLost(String),
    /// The node of this name has stopped the actor before it leaves.
    NodeLeft(String),
}

impl EndCause {
    fn describe(&self) -> String {
        match self {
            EndCause::Stopped => "it stopped itself".to_owned(),
            EndCause::Panicked => "it panicked".to_owned(),
            EndCause::StartFailed(problem) => format!("it could not be created: {problem}"),
            EndCause::NotStored(problem) => problem.clone(),
            EndCause::EndedUnlinked => "it ended while its node had no link to the scheduler".to_owned(),
            EndCause::NodeLost(name) => format!("its node {name} was lost"),
            EndCause::NodeLeft(name) => format!("its node {name} has left"),
        }
    }
}

/// What has preceded the current start of a spawned actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartKind {
    /// The request that has spawned the actor still waits, and no other node was told to start it.
    First,
    /// That request still waits, but an earlier attempt may have created the actor.
    RepeatedFirst,
    /// The actor has run before.
    Restart,
}

impl SpawnedActor {
    pub(super) fn new(spec: Arc<ActorSpec>, phase: SpawnPhase) -> SpawnedActor {
        let (waiters, failures) = Default::default();
        SpawnedActor {
            spec,
            phase,
            waiters,
            lookups: None,
            failures,
            last_node: None,
            ordered_at: Time(0),
            is_moving: false,
            has_failed_to_start: false,
            is_revived: false,
            restarts: 0,
            problem: None,
        }
    }

    /// An actor from the ledger, which may still run somewhere.
    pub(super) fn restored(spec: Arc<ActorSpec>) -> SpawnedActor {
        let phase = SpawnPhase::Waiting { from: Time(0) };
        SpawnedActor { lookups: Some(Vec::new()), is_moving: true, ..SpawnedActor::new(spec, phase) }
    }

    /// An actor that had been given up, and is being recorded in the ledger again.
    pub(super) fn revived(spec: Arc<ActorSpec>) -> SpawnedActor {
        SpawnedActor { phase: SpawnPhase::Logging, is_revived: true, ..SpawnedActor::restored(spec) }
    }

    /// Lets a lookup wait for a restored actor. Returns false if it has to be answered now.
    pub(super) fn defer_lookup(&mut self, reply_to: ReplyTo) -> bool {
        let Some(lookups) = self.lookups.as_mut().filter(|lookups| lookups.len() < WAITERS_MAX) else { return false };
        lookups.push(reply_to);
        true
    }

    pub(super) fn answer_lookups(&mut self, effects: &mut Effects) {
        for reply_to in self.lookups.take().unwrap_or_default() {
            effects.answer(reply_to, self.lookup_answer());
        }
    }

    pub(super) fn lookup_answer(&self) -> Answer {
        match &self.problem {
            Some(problem) if self.lacks_state() => Answer::GivenUp(problem.clone()),
            _ => Answer::Held(self.holder().cloned()),
        }
    }

    /// True if the last start has failed because the actor's state could not be loaded, and another will follow.
    pub(super) fn lacks_state(&self) -> bool {
        matches!(self.phase, SpawnPhase::Waiting { .. } | SpawnPhase::Starting { .. })
            && self.problem.as_ref().is_some_and(|problem| problem.starts_with(STATE_UNAVAILABLE))
    }

    pub(super) fn start_kind(&self) -> StartKind {
        let is_awaited = !self.waiters.is_empty();
        match (is_awaited, self.last_node.is_some() || self.is_moving) {
            (true, false) => StartKind::First,
            (true, true) => StartKind::RepeatedFirst,
            (false, _) => StartKind::Restart,
        }
    }

    pub(super) fn holder(&self) -> Option<&Holder> {
        if let SpawnPhase::Running { holder, .. } = &self.phase { Some(holder) } else { None }
    }

    /// The node that runs or is starting the actor.
    pub(super) fn current_node(&self) -> Option<NodeId> {
        match &self.phase {
            SpawnPhase::Starting { node, .. } => Some(*node),
            SpawnPhase::Running { holder, .. } | SpawnPhase::Forgetting { holder: Some((holder, _)), .. } => {
                Some(holder.node)
            }
            SpawnPhase::Logging | SpawnPhase::Waiting { .. } | SpawnPhase::Forgetting { holder: None, .. } => None,
        }
    }

    /// The actor's current node, or else its last one.
    pub(super) fn node(&self) -> Option<NodeId> {
        self.current_node().or(self.last_node)
    }

    pub(super) fn state(&self) -> ActorState {
        match self.phase {
            _ if self.lacks_state() => ActorState::Waiting,
            SpawnPhase::Logging | SpawnPhase::Starting { .. } => ActorState::Starting,
            SpawnPhase::Waiting { .. } => ActorState::Waiting,
            SpawnPhase::Running { .. } => ActorState::Running,
            SpawnPhase::Forgetting { .. } => ActorState::Stopping,
        }
    }
}

impl Directory {
    pub(super) fn insert(&mut self, spawned: SpawnedActor) {
        self.spawned_bytes += spawned.spec.args.len();
        if let Some(replaced) = self.spawned.insert(spawned.spec.name.clone(), spawned) {
            self.spawned_bytes -= replaced.spec.args.len();
        }
    }

    /// Removes an actor. The caller must notify the node that runs it.
    pub(super) fn remove(&mut self, name: &str) {
        self.remove_from_node(name);
        if let Some(spawned) = self.spawned.remove(name) {
            self.spawned_bytes -= spawned.spec.args.len();
        }
    }

    /// Removes an actor from its node.
    pub(super) fn remove_from_node(&mut self, name: &str) {
        if let Some(host) = self.spawned.get(name).and_then(SpawnedActor::current_node)
            && let Some(node) = self.nodes.get_mut(&host)
        {
            node.spawned.remove(name);
        }
    }

    pub(super) fn on_spawn(&mut self, reply_to: ReplyTo, spec: Arc<ActorSpec>, effects: &mut Effects) {
        let name = &spec.name;
        if let Some(spawned) = self.spawned.get_mut(name).filter(|spawned| spawned.spec.id == spec.id) {
            // The request was repeated over a new link.
            match &spawned.phase {
                SpawnPhase::Running { holder, .. } => effects.answer(reply_to, Answer::Held(Some(holder.clone()))),
                _ if spawned.waiters.len() < WAITERS_MAX => spawned.waiters.push(reply_to),
                _ => effects.answer(
                    reply_to,
                    Answer::Problem("too many requests are waiting for this actor to start".to_owned()),
                ),
            }
            return;
        }
        match self.check_spec(&spec) {
            Ok(()) => {}
            Err(answer) => return effects.answer(reply_to, answer),
        }
        self.failed.retain(|(failed, _)| failed != name);
        effects.to_log.push(LedgerEntry::Actor(spec.clone()));
        self.insert(SpawnedActor { waiters: vec![reply_to], ..SpawnedActor::new(spec, SpawnPhase::Logging) });
    }

    fn check_spec(&self, spec: &ActorSpec) -> Result<(), Answer> {
        let name = &spec.name;
        check_name(name).map_err(Answer::Problem)?;
        if let Some(holder) = self.registered.get(name) {
            return Err(Answer::Taken(holder.node));
        }
        if let Some(spawned) = self.spawned.get(name) {
            let problem = format!("an actor with the name {name} is spawned, but is not running at the moment");
            return Err(spawned.node().map_or(Answer::Problem(problem), Answer::Taken));
        }
        if self.failure_that_keeps(name).is_some() {
            // The actor has no node.
            return Err(Answer::Taken(NodeId::default()));
        }
        let problem = |text: String| Err(Answer::Problem(text));
        if spec.args.len() > ARGS_BYTES_MAX {
            return problem(format!(
                "its arguments have {} bytes, over the limit of {ARGS_BYTES_MAX}",
                spec.args.len()
            ));
        }
        if self.spawned.len() >= SPAWNED_MAX {
            return problem(format!("the limit of {SPAWNED_MAX} spawned actors is reached"));
        }
        if self.spawned_bytes + spec.args.len() > SPAWNED_BYTES_MAX {
            return problem(format!("the arguments of all spawned actors are limited to {SPAWNED_BYTES_MAX} bytes"));
        }
        self.choose_node(spec, NodePreference::None).map(drop).map_err(Answer::Problem)
    }

    pub(super) fn on_logged(&mut self, now: Time, entry: &LedgerEntry, effects: &mut Effects) {
        match entry {
            LedgerEntry::Actor(spec) => {
                let same_actor = self.spawned.get_mut(&spec.name).filter(|spawned| spawned.spec.id == spec.id);
                if let Some(spawned) = same_actor
                    && matches!(spawned.phase, SpawnPhase::Logging)
                {
                    spawned.phase = SpawnPhase::Waiting { from: now };
                    self.start_actor(now, &spec.name, effects);
                }
            }
            LedgerEntry::ForgetActor(name) => self.on_forgotten(name, effects),
            _ => {}
        }
    }

    pub(super) fn on_not_logged(&mut self, now: Time, entry: &LedgerEntry, problem: &str, effects: &mut Effects) {
        match entry {
            LedgerEntry::Actor(spec) => {
                let same_actor = self.spawned.get(&spec.name).filter(|spawned| spawned.spec.id == spec.id);
                let Some(spawned) = same_actor.filter(|spawned| matches!(spawned.phase, SpawnPhase::Logging)) else {
                    return;
                };
                // The ledger may have recorded it nevertheless.
                let reason = format!("it could not be stored in the replicated metadata: {problem}");
                if spawned.is_revived {
                    self.give_up(&spec.name, &reason, effects);
                } else {
                    self.forget(&spec.name, &reason, effects);
                }
            }
            LedgerEntry::ForgetActor(name) => {
                if let Some(removal) = self.removal_mut(name) {
                    removal.retry_later(now);
                }
            }
            _ => {}
        }
    }

    pub(super) fn on_started(
        &mut self,
        now: Time,
        node: NodeId,
        name: &str,
        incarnation: Incarnation,
        outcome: Result<u64, String>,
        effects: &mut Effects,
    ) {
        let is_awaited = self.spawned.get(name).is_some_and(|spawned| {
            matches!(spawned.phase, SpawnPhase::Starting { node: host, incarnation: expected }
                if host == node && expected == incarnation)
        });
        let link = self.nodes.get(&node).and_then(|node| node.link);
        match outcome {
            Ok(actor) if is_awaited => self.set_running(name, node, actor, incarnation, effects),
            Ok(_) if self.runs(node, name, incarnation) => self.repeat_stop(name, effects),
            // The actor was stopped in the meantime, or started elsewhere.
            Ok(actor) => effects
                .to_nodes
                .extend(link.map(|link| (link, ToNode::Stop { name: name.to_owned(), actor, is_over: false }))),
            Err(problem) if problem == HOST_LEFT && (is_awaited || self.runs(node, name, incarnation)) => {
                let node_name = self.nodes.get(&node).map(|node| node.info.name.clone()).unwrap_or_default();
                self.on_actor_ended(now, name, &EndCause::NodeLeft(node_name), effects);
                self.start_due_actor(now, name, effects);
            }
            Err(problem)
                if problem.starts_with(STATE_NOT_STORED) && (is_awaited || self.runs(node, name, incarnation)) =>
            {
                self.on_actor_ended(now, name, &EndCause::NotStored(problem), effects);
            }
            Err(problem) if is_awaited => self.on_actor_ended(now, name, &EndCause::StartFailed(problem), effects),
            Err(_) => {}
        }
    }

    /// True if the node runs this incarnation of the actor, as far as the directory knows.
    pub(super) fn runs(&self, node: NodeId, name: &str, expected: Incarnation) -> bool {
        match self.spawned.get(name).map(|spawned| &spawned.phase) {
            Some(
                SpawnPhase::Running { holder, incarnation }
                | SpawnPhase::Forgetting { holder: Some((holder, incarnation)), .. },
            ) => holder.node == node && *incarnation == expected,
            _ => false,
        }
    }

    fn set_running(&mut self, name: &str, node: NodeId, actor: u64, incarnation: Incarnation, effects: &mut Effects) {
        self.remove_from_node(name);
        let Some((spawned, known_node)) = self.spawned.get_mut(name).zip(self.nodes.get_mut(&node)) else { return };
        known_node.spawned.insert(name.to_owned());
        let holder = Holder { node, actor, type_name: spawned.spec.type_name.clone() };
        for reply_to in spawned.waiters.drain(..) {
            effects.answer(reply_to, Answer::Held(Some(holder.clone())));
        }
        if spawned.lacks_state() {
            spawned.problem = None;
        }
        spawned.last_node = Some(node);
        spawned.is_moving = false;
        spawned.phase = SpawnPhase::Running { holder, incarnation };
        spawned.answer_lookups(effects);
    }

    /// Handles a node's report that it runs a spawned actor. Returns false if the actor has to stop.
    pub(super) fn adopt(
        &mut self,
        now: Time,
        node: NodeId,
        reported: &HeldName,
        (id, incarnation): (u64, Incarnation),
        effects: &mut Effects,
    ) -> bool {
        let Some(spawned) = self.spawned.get(&reported.name).filter(|spawned| spawned.spec.id == id) else {
            return false;
        };
        if incarnation.term == self.term {
            self.last_incarnation = self.last_incarnation.max(incarnation.number);
        }
        match &spawned.phase {
            SpawnPhase::Logging | SpawnPhase::Forgetting { holder: None, .. } => return false,
            SpawnPhase::Forgetting { holder: Some((holder, _)), .. } => {
                self.repeat_stop(&reported.name, effects);
                return holder.node == node;
            }
            SpawnPhase::Waiting { .. } => {}
            SpawnPhase::Starting { incarnation: current, .. } if *current > incarnation => return false,
            // The node's answer to the order to start is still on its way.
            SpawnPhase::Starting { .. } => {}
            SpawnPhase::Running { incarnation: current, .. } if *current > incarnation => return false,
            SpawnPhase::Running { holder, .. } if holder.node == node => {}
            // The holder may be answering, so the reported actor is a start that an earlier leader has ordered.
            SpawnPhase::Running { holder, .. } if self.has_valid_lease(now, holder.node) => return false,
            SpawnPhase::Running { holder, .. } => {
                // The other actor was believed to be lost, or is lost. The later incarnation counts.
                if let Some(link) = self.nodes.get(&holder.node).and_then(|node| node.link) {
                    effects
                        .send(link, ToNode::Stop { name: reported.name.clone(), actor: holder.actor, is_over: false });
                }
            }
        }
        self.set_running(&reported.name, node, reported.actor, incarnation, effects);
        true
    }

    /// Handles the end of an actor, as its restart policy demands.
    pub(super) fn on_actor_ended(&mut self, now: Time, name: &str, cause: &EndCause, effects: &mut Effects) {
        self.remove_from_node(name);
        let Some(spawned) = self.spawned.get_mut(name) else { return };
        if let SpawnPhase::Forgetting { holder, removal } = &mut spawned.phase {
            *holder = None;
            if removal.is_draining() {
                self.finish_removal(name, effects);
            }
            return;
        }
        let may_have_state = spawned.start_kind() != StartKind::First;
        spawned.last_node = spawned.current_node().or(spawned.last_node);
        spawned.has_failed_to_start = matches!(cause, EndCause::StartFailed(_));
        // This is no failure of the actor.
        if let EndCause::StartFailed(problem) = cause
            && problem.starts_with(STATE_UNAVAILABLE)
            && may_have_state
        {
            spawned.phase = SpawnPhase::Waiting { from: Time(now.0 + LOAD_RETRY_US) };
            spawned.problem = Some(problem.clone());
            spawned.answer_lookups(effects);
            spawned.lookups = Some(Vec::new());
            return;
        }
        spawned.phase = SpawnPhase::Waiting { from: now };
        spawned.problem = Some(cause.describe());
        let has_lost_node = matches!(cause, EndCause::NodeLost(_) | EndCause::NodeLeft(_));
        if has_lost_node {
            spawned.is_moving = true;
            spawned.lookups.get_or_insert_default();
        } else {
            spawned.answer_lookups(effects);
        }
        // Requests wait for the actor's first start, so the problem is reported to them.
        if let (EndCause::StartFailed(problem), false) = (cause, spawned.waiters.is_empty()) {
            let problem = problem.clone();
            return self.forget(name, &problem, effects);
        }
        // The actor has worked before, so the fault is probably in its new surroundings.
        if spawned.has_failed_to_start && spawned.is_moving {
            spawned.phase = SpawnPhase::Waiting { from: Time(now.0 + CREATE_RETRY_US) };
            return;
        }
        // The restart only undoes the changes that could not be stored, so no policy applies.
        if matches!(cause, EndCause::NotStored(_)) {
            spawned.restarts = spawned.restarts.saturating_add(1);
            spawned.phase = SpawnPhase::Waiting { from: Time(now.0 + BACKOFF_US) };
            spawned.lookups.get_or_insert_default();
            return;
        }
        let is_failure = !matches!(cause, EndCause::Stopped);
        match spawned.spec.restart {
            Restart::Never if is_failure => return self.give_up(name, &cause.describe(), effects),
            Restart::Never => return self.forget(name, "it ended", effects),
            Restart::OnFailure { .. } if !is_failure => return self.forget(name, "it ended", effects),
            Restart::OnFailure { .. } | Restart::Always => {}
        }
        spawned.restarts = spawned.restarts.saturating_add(1);
        if has_lost_node {
            return;
        }
        let (max, within) = match spawned.spec.restart {
            Restart::OnFailure { max, within } => (Some(max), u64::try_from(within.as_micros()).unwrap_or(u64::MAX)),
            Restart::Never | Restart::Always => (None, FAILURE_WINDOW_US),
        };
        spawned.failures.push_back(now);
        spawned.failures.retain(|at| now.micros_since(*at) <= within);
        let failures = spawned.failures.len();
        if failures > FAILURES_MAX {
            spawned.failures.pop_front();
        }
        if max.is_some_and(|max| failures > max as usize) {
            let reason = format!(
                "it failed {failures} times within {} s, the last time because {}",
                within / 1_000_000,
                cause.describe()
            );
            return self.give_up(name, &reason, effects);
        }
        let backoff = BACKOFF_US.saturating_mul(1 << (failures - 1).min(7)).min(BACKOFF_US_MAX);
        spawned.phase = SpawnPhase::Waiting { from: Time(now.0 + backoff) };
    }

    /// Starts all actors whose backoff has expired.
    pub(super) fn start_due_actors(&mut self, now: Time, effects: &mut Effects) {
        if self.recovery.is_some() {
            return;
        }
        let mut due = Vec::new();
        for (name, spawned) in &mut self.spawned {
            let is_wanted = spawned.lacks_state() && spawned.lookups.as_ref().is_some_and(|it| !it.is_empty());
            match &mut spawned.phase {
                SpawnPhase::Waiting { from } if *from <= now || is_wanted => due.push(name.clone()),
                SpawnPhase::Starting { .. } if is_wanted && now.micros_since(spawned.ordered_at) >= LOAD_WAIT_US => {
                    spawned.answer_lookups(effects);
                }
                SpawnPhase::Forgetting { removal, .. } => removal.retry_if_due(now, name, effects),
                _ => {}
            }
        }
        due.into_iter().for_each(|name| self.start_actor(now, &name, effects));
    }

    /// Starts an actor without waiting for the next tick, if it is due.
    fn start_due_actor(&mut self, now: Time, name: &str, effects: &mut Effects) {
        let phase = self.spawned.get(name).map(|spawned| &spawned.phase);
        if self.recovery.is_none() && matches!(phase, Some(SpawnPhase::Waiting { from }) if *from <= now) {
            self.start_actor(now, name, effects);
        }
    }

    /// Starts an actor on a node, or schedules a retry if no node can host it.
    fn start_actor(&mut self, now: Time, name: &str, effects: &mut Effects) {
        let Some(spawned) = self.spawned.get(name).filter(|_| self.may_start(name)) else { return };
        let preference = match spawned.last_node {
            // Another node may run a build that can decode the state, or reach what the actor needs.
            Some(node) if spawned.lacks_state() || spawned.is_moving && spawned.has_failed_to_start => {
                NodePreference::After(node)
            }
            Some(node) => NodePreference::Same(node),
            None => NodePreference::None,
        };
        let (spec, chosen) = (spawned.spec.clone(), self.choose_node(&spawned.spec, preference));
        let Some(spawned) = self.spawned.get_mut(name) else { return };
        match chosen {
            Ok(node) => {
                let Some(known_node) = self.nodes.get_mut(&node) else { return };
                self.last_incarnation += 1;
                let incarnation = Incarnation { term: self.term, number: self.last_incarnation };
                known_node.spawned.insert(name.to_owned());
                effects.to_nodes.extend(known_node.link.map(|link| (link, ToNode::Start { spec, incarnation })));
                spawned.phase = SpawnPhase::Starting { node, incarnation };
                spawned.ordered_at = now;
            }
            Err(problem) => {
                spawned.problem = Some(problem);
                spawned.phase = SpawnPhase::Waiting { from: Time(now.0 + RETRY_US) };
                spawned.answer_lookups(effects);
            }
        }
    }

    /// Chooses an actor's node. The error explains why there is none.
    fn choose_node(&self, spec: &ActorSpec, preference: NodePreference) -> Result<NodeId, String> {
        let mut nodes_without_type = Vec::new();
        let mut full_nodes = Vec::new();
        let mut best: Option<(usize, NodeId)> = None;
        let mut matching_nodes = 0;
        for (&id, node) in self.nodes.iter().filter(|(_, node)| node.link.is_some() && node.info.can_host) {
            let is_selected = match &spec.placement {
                Placement::Node(name) => {
                    node.info.name == *name || (name.len() >= ID_PREFIX_MIN && id.hex().starts_with(name.as_str()))
                }
                Placement::Any | Placement::Near(_) => true,
            };
            if !is_selected {
                continue;
            }
            matching_nodes += 1;
            if !has_type(node, &spec.type_name) {
                nodes_without_type.push(node.info.name.clone());
                continue;
            }
            if node.spawned.len() >= SPAWNED_ON_NODE_MAX {
                full_nodes.push(node.info.name.clone());
                continue;
            }
            let candidate = match preference {
                NodePreference::Same(last) if last == id => return Ok(id),
                NodePreference::None if spec.placement == Placement::Near(id) => return Ok(id),
                NodePreference::After(last) => (usize::from(id <= last), id),
                NodePreference::Same(_) | NodePreference::None => (node.spawned.len(), id),
            };
            best = Some(best.map_or(candidate, |best| best.min(candidate)));
        }
        if let (Placement::Node(name), true) = (&spec.placement, matching_nodes > 1) {
            return Err(format!("{name} matches {matching_nodes} nodes: use more digits of the id"));
        }
        best.map(|(_, node)| node).ok_or_else(|| {
            let type_name = &spec.type_name;
            match &spec.placement {
                _ if !full_nodes.is_empty() => format!(
                    "each of the nodes [{}] has reached the limit of {SPAWNED_ON_NODE_MAX} spawned actors",
                    full_nodes.join(", ")
                ),
                _ if !nodes_without_type.is_empty() => format!(
                    "the binaries of the nodes [{}] cannot create actors of type {type_name}: start the nodes from \
                     the binary that has `#[starling::actor] impl RemoteActor for` it",
                    nodes_without_type.join(", ")
                ),
                Placement::Node(name) => format!("no node that hosts actors is called {name}"),
                Placement::Any | Placement::Near(_) => {
                    "no node hosts actors: start one with the role worker, auto or service".to_owned()
                }
            }
        })
    }
}

fn has_type(node: &KnownNode, type_name: &str) -> bool {
    node.info.types.iter().any(|known| known == type_name)
}
