//! Stops one particular spawned actor, although the request may be repeated, also to another leader.
//!
//! The caller first resolves the name to a spec id, and then stops that id. An actor leaves the ledger before it drains,
//! so a new leader learns of a drain only from the report of the actor's node.

use std::sync::Arc;

use bytes::Bytes;

use super::leases::Standing;
use super::removal::Removal;
use super::spawned::{SpawnPhase, SpawnedActor};
use super::{ActorSpec, Answer, Directory, Effects, HeldName, Holder, Incarnation, ReplyTo, SPAWNED_MAX, check_name};
use crate::ids::NodeId;

impl Directory {
    /// The answer to [`Ask::FindSpec`](super::Ask::FindSpec).
    pub(super) fn find_spec(&self, name: &str) -> Answer {
        self.spec_to_stop(name).map_or_else(Answer::Problem, |spec| Answer::Spec(spec.id))
    }

    /// The spawned actor of this name, or else the last one that was given up. The error says why there is none.
    pub(super) fn spec_to_stop(&self, name: &str) -> Result<Arc<ActorSpec>, String> {
        if let Some(spawned) = self.spawned.get(name) {
            return Ok(spawned.spec.clone());
        }
        if self.registered.contains(name) {
            return Err(format!("{name} was registered by its node, not spawned: only that node can release it"));
        }
        self.last_given_up(name).ok_or_else(|| format!("no actor named {name} is spawned"))
    }

    pub(super) fn on_stop_spec(&mut self, reply_to: ReplyTo, name: &str, id: u64, effects: &mut Effects) {
        if self.spec_to_stop(name).is_ok_and(|spec| spec.id == id) {
            self.on_stop(reply_to, name, effects);
        } else if self.is_given_up(id) {
            let problem = format!(
                "the actor {name} has failed permanently in the meantime, and another actor has taken its name"
            );
            effects.answer(reply_to, Answer::Problem(problem));
        } else {
            effects.answer(reply_to, Answer::Done);
        }
    }

    fn is_given_up(&self, id: u64) -> bool {
        self.given_up.iter().any(|actor| actor.spec.id == id)
    }

    /// Lets a reported actor drain that an earlier leader has removed from the ledger. Returns false if the actor has to
    /// stop at once, because its name has or may have had another holder.
    pub(super) fn resume_drain(
        &mut self,
        node: NodeId,
        reported: &HeldName,
        (id, incarnation): (u64, Incarnation),
        effects: &mut Effects,
    ) -> bool {
        let HeldName { name, actor, type_name, .. } = reported;
        let first_term = self.term.0 - self.term.number();
        let is_from_earlier_term = (first_term..self.term.0).contains(&incarnation.term.0);
        let is_name_free = !self.spawned.contains_key(name) && !self.registered.contains(name);
        let is_within_limits = check_name(name).is_ok() && self.spawned.len() < SPAWNED_MAX;
        if !is_from_earlier_term || !is_name_free || !is_within_limits || self.is_given_up(id) {
            return false;
        }
        let Some(host) = self.nodes.get_mut(&node) else { return false };
        if self.inherited.is_none() && host.lease.standing != Standing::Valid {
            return false;
        }
        host.spawned.insert(name.clone());
        // The ledger no longer has the actor's spec, and nothing starts it again.
        let spec = ActorSpec {
            name: name.clone(),
            id,
            type_name: type_name.clone(),
            args: Bytes::new(),
            placement: Default::default(),
            restart: Default::default(),
        };
        let holder = Holder { node, actor: *actor, type_name: type_name.clone() };
        let phase = SpawnPhase::Forgetting { holder: Some((holder, incarnation)), removal: Removal::resumed_drain() };
        self.insert(SpawnedActor::new(Arc::new(spec), phase));
        self.repeat_stop(name, effects);
        true
    }
}
