//! The end of a spawned actor's supervision, and the restore of one that was given up.
//!
//! The actor leaves the ledger first. Its node then drains and stops it, and only afterwards is its name free. The ledger
//! keeps an actor that is given up, with its snapshot, until it is restored or stopped by name.

use std::sync::Arc;

use super::leases::Standing;
use super::spawned::{RETRY_US, SpawnPhase, SpawnedActor, WAITERS_MAX};
use super::{ActorSpec, Answer, Directory, Effects, FAILED_MAX, Holder, ReplyTo, SPAWNED_MAX, ToNode};
use crate::ids::Time;
use crate::protocol::{GivenUpActor, LedgerEntry};

/// The delay before giving an actor up is retried, in microseconds. The ledger may have no room for it.
const GIVE_UP_RETRY_US: u64 = 5_000_000;
const REPLACED: &str = "another actor of its name was restored";

/// The removal of a spawned actor.
#[derive(Debug)]
pub(super) struct Removal {
    cause: RemovalCause,
    step: RemovalStep,
    /// The requests that are answered once the name is free.
    waiters: Vec<ReplyTo>,
}

#[derive(Debug, PartialEq, Eq)]
enum RemovalCause {
    /// The actor has ended, or could not be spawned.
    Ended,
    GivenUp(String),
    /// The name was stopped on request, which includes its actors that were given up.
    Stopped,
    /// This actor, which was given up, takes the name back.
    Replaced(Arc<ActorSpec>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RemovalStep {
    Logging,
    /// The ledger's write has failed, and is repeated at this time.
    Retrying(Time),
    /// The holder's node has been told to stop it, or will be on its next link.
    Draining,
}

impl Removal {
    /// The removal of an actor that an earlier leader has stopped.
    pub(super) fn resumed_drain() -> Removal {
        Removal { cause: RemovalCause::Stopped, step: RemovalStep::Draining, waiters: Vec::new() }
    }

    /// Returns whether the actor ends for good. Its node then drains it, and deletes its snapshots in memory.
    fn is_over(&self) -> bool {
        !matches!(self.cause, RemovalCause::Replaced(_))
    }

    pub(super) fn is_draining(&self) -> bool {
        self.step == RemovalStep::Draining
    }

    pub(super) fn retry_later(&mut self, now: Time) {
        let delay = if matches!(self.cause, RemovalCause::GivenUp(_)) { GIVE_UP_RETRY_US } else { RETRY_US };
        self.step = RemovalStep::Retrying(Time(now.0 + delay));
    }

    pub(super) fn retry_if_due(&mut self, now: Time, name: &str, effects: &mut Effects) {
        if matches!(self.step, RemovalStep::Retrying(at) if at <= now) {
            self.log(name, effects);
        }
    }

    fn log(&mut self, name: &str, effects: &mut Effects) {
        self.step = RemovalStep::Logging;
        effects.to_log.push(LedgerEntry::ForgetActor(name.to_owned()));
    }
}

impl Directory {
    pub(super) fn removal_mut(&mut self, name: &str) -> Option<&mut Removal> {
        let SpawnPhase::Forgetting { removal, .. } = &mut self.spawned.get_mut(name)?.phase else { return None };
        Some(removal)
    }

    pub(super) fn last_given_up(&self, name: &str) -> Option<Arc<ActorSpec>> {
        self.given_up.iter().rfind(|actor| actor.spec.name == name).map(|actor| actor.spec.clone())
    }

    pub(super) fn on_stop(&mut self, reply_to: ReplyTo, name: &str, effects: &mut Effects) {
        if !self.spawned.contains_key(name) {
            match self.spec_to_stop(name) {
                Ok(spec) => self.insert(SpawnedActor::restored(spec)),
                Err(problem) => return effects.answer(reply_to, Answer::Problem(problem)),
            }
        }
        self.forget(name, "it was stopped", effects);
        self.failed.retain(|(failed, _)| failed != name);
        let Some(removal) = self.removal_mut(name) else { return };
        if std::mem::replace(&mut removal.cause, RemovalCause::Stopped) != RemovalCause::Stopped
            && removal.step != RemovalStep::Logging
        {
            removal.log(name, effects);
        }
        if removal.waiters.len() < WAITERS_MAX {
            removal.waiters.push(reply_to);
        } else {
            effects
                .answer(reply_to, Answer::Problem("too many requests are waiting for this actor to stop".to_owned()));
        }
    }

    /// Removes an actor from the ledger, unless that is already in progress.
    pub(super) fn forget(&mut self, name: &str, reason: &str, effects: &mut Effects) {
        let Some(spawned) = self.spawned.get_mut(name) else { return };
        for reply_to in spawned.waiters.drain(..) {
            effects.answer(reply_to, Answer::Problem(reason.to_owned()));
        }
        spawned.answer_lookups(effects);
        let holder = match &spawned.phase {
            SpawnPhase::Forgetting { .. } => return,
            SpawnPhase::Running { holder, incarnation } => Some((holder.clone(), *incarnation)),
            // An actor that is still starting will be unknown to the directory, and is stopped once it runs.
            SpawnPhase::Starting { .. } | SpawnPhase::Logging | SpawnPhase::Waiting { .. } => None,
        };
        if holder.is_none() {
            self.remove_from_node(name);
        }
        if let Some(spawned) = self.spawned.get_mut(name) {
            let mut removal = Removal { cause: RemovalCause::Ended, step: RemovalStep::Logging, waiters: Vec::new() };
            removal.log(name, effects);
            spawned.phase = SpawnPhase::Forgetting { holder, removal };
        }
    }

    /// The reason why the actor of this name was given up, if it keeps the name. It does while the ledger records that, and
    /// afterwards if it has a snapshot, so that no new actor silently starts without its state.
    pub(super) fn failure_that_keeps(&self, name: &str) -> Option<&str> {
        match self.spawned.get(name).map(|spawned| &spawned.phase) {
            Some(SpawnPhase::Forgetting { removal: Removal { cause: RemovalCause::GivenUp(reason), .. }, .. }) => {
                Some(reason)
            }
            Some(_) => None,
            None => {
                let kept = self.given_up.iter().rfind(|actor| actor.spec.name == name && actor.floor.is_some());
                kept.map(|actor| actor.reason.as_str())
            }
        }
    }

    /// Stops restarting an actor. Lookups are answered with the reason.
    pub(super) fn give_up(&mut self, name: &str, reason: &str, effects: &mut Effects) {
        self.forget(name, reason, effects);
        if let Some(removal) = self.removal_mut(name) {
            removal.cause = RemovalCause::GivenUp(reason.to_owned());
        }
        self.note_failed(name, reason);
    }

    fn note_failed(&mut self, name: &str, reason: &str) {
        self.failed.retain(|(failed, _)| failed != name);
        if self.failed.len() >= FAILED_MAX {
            self.failed.pop_front();
        }
        self.failed.push_back((name.to_owned(), reason.to_owned()));
    }

    /// Continues a removal that the ledger has recorded.
    pub(super) fn on_forgotten(&mut self, name: &str, effects: &mut Effects) {
        let has_given_up = self.last_given_up(name).is_some();
        let Some(SpawnPhase::Forgetting { holder, removal }) = self.spawned.get_mut(name).map(|it| &mut it.phase)
        else {
            return;
        };
        // The request to stop has come after the entry was written.
        if removal.cause == RemovalCause::Stopped && has_given_up {
            return removal.log(name, effects);
        }
        removal.step = RemovalStep::Draining;
        let host = holder.as_ref().and_then(|(holder, _)| self.nodes.get(&holder.node));
        // A node of protocol 15 reports the end only of an actor that it drains.
        let is_end_reported = host.is_some_and(|host| removal.is_over() || host.lease.standing != Standing::Unleased);
        self.repeat_stop(name, effects);
        if !is_end_reported {
            self.finish_removal(name, effects);
        }
    }

    /// The holder of a name that has left the ledger, until its node reports its end.
    pub(super) fn draining_holder(&self, name: &str) -> Option<&Holder> {
        match &self.spawned.get(name)?.phase {
            SpawnPhase::Forgetting { holder: Some((holder, _)), removal } if removal.is_draining() => Some(holder),
            _ => None,
        }
    }

    /// Orders the node of an actor that has left the ledger to stop it. A node may get this order more than once.
    pub(super) fn repeat_stop(&self, name: &str, effects: &mut Effects) {
        if let Some(SpawnPhase::Forgetting { holder: Some((holder, _)), removal }) =
            self.spawned.get(name).map(|spawned| &spawned.phase)
            && removal.is_draining()
            && let Some(link) = self.nodes.get(&holder.node).and_then(|node| node.link)
        {
            effects.send(link, ToNode::Stop { name: name.to_owned(), actor: holder.actor, is_over: removal.is_over() });
        }
    }

    /// Frees the name.
    pub(super) fn finish_removal(&mut self, name: &str, effects: &mut Effects) {
        let Some(removal) = self.removal_mut(name) else { return };
        let cause = std::mem::replace(&mut removal.cause, RemovalCause::Ended);
        for reply_to in removal.waiters.drain(..) {
            effects.answer(reply_to, Answer::Done);
        }
        self.remove(name);
        if let RemovalCause::Replaced(spec) = cause {
            self.revive(spec, effects);
        }
    }

    fn revive(&mut self, spec: Arc<ActorSpec>, effects: &mut Effects) {
        self.failed.retain(|(failed, _)| *failed != spec.name);
        effects.to_log.push(LedgerEntry::Actor(spec.clone()));
        self.insert(SpawnedActor::revived(spec));
    }
}

/// The actors that were given up, which the ledger keeps.
impl Directory {
    /// The entry that the ledger should record for one of [`Effects::to_log`].
    pub fn ledger_entry(&self, entry: &LedgerEntry) -> LedgerEntry {
        if let LedgerEntry::ForgetActor(name) = entry
            && let Some(SpawnPhase::Forgetting { removal, .. }) = self.spawned.get(name).map(|spawned| &spawned.phase)
        {
            let give_up = |reason: &str, is_replaced| LedgerEntry::GiveUpActor {
                name: name.clone(),
                reason: reason.to_owned(),
                is_replaced,
            };
            match &removal.cause {
                RemovalCause::GivenUp(reason) => return give_up(reason, false),
                RemovalCause::Replaced(_) => return give_up(REPLACED, true),
                RemovalCause::Stopped if self.last_given_up(name).is_some() => {
                    return LedgerEntry::DiscardActor(name.clone());
                }
                RemovalCause::Ended | RemovalCause::Stopped => {}
            }
        }
        entry.clone()
    }

    /// Takes the ledger's list of actors that were given up. It must be current at each [`Event::Logged`](super::Event).
    pub fn set_given_up(&mut self, given_up: &[Arc<GivenUpActor>]) {
        self.given_up = given_up.to_vec();
    }

    /// As [`set_given_up`](Directory::set_given_up), after the last [`Event::Restored`](super::Event) of a new term.
    pub fn inherit_given_up(&mut self, given_up: &[Arc<GivenUpActor>]) {
        self.set_given_up(given_up);
        for actor in given_up {
            if !self.spawned.contains_key(&actor.spec.name) {
                self.note_failed(&actor.spec.name, &actor.reason);
            }
        }
    }

    /// Begins to restore the actor of this name that was given up last, and returns its spec id. It replaces an actor that
    /// has been spawned under the name since.
    ///
    /// # Errors
    /// The reason why nothing is restored.
    pub fn restore(&mut self, name: &str, effects: &mut Effects) -> Result<u64, String> {
        let no_actor = || format!("no actor named {name} has failed permanently, or is waiting for its state");
        if self.recovery.is_some() {
            return Err("the leader is still waiting for the nodes to report their actors: try again".to_owned());
        }
        if self.removal_mut(name).is_some_and(|removal| !matches!(removal.cause, RemovalCause::Replaced(_))) {
            return Err(format!("an actor named {name} is being stopped or marked as permanently failed: try again"));
        }
        let spec = self.last_given_up(name).ok_or_else(no_actor)?;
        let id = spec.id;
        if self.registered.contains(name) {
            return Err(format!("a registered actor holds the name {name}: unregister it first"));
        }
        match self.spawned.get(name) {
            Some(spawned) if spawned.spec.id == id => {}
            Some(_) => {
                self.forget(name, REPLACED, effects);
                if let Some(removal) = self.removal_mut(name) {
                    removal.cause = RemovalCause::Replaced(spec);
                }
            }
            None if self.spawned.len() >= SPAWNED_MAX => {
                return Err(format!("the limit of {SPAWNED_MAX} spawned actors is reached"));
            }
            None => self.revive(spec, effects),
        }
        Ok(id)
    }
}
