//! The list of actors for operators, for `restore_actor` and for scaling. Its cost does not grow with the registered names.

use std::collections::BTreeSet;

use super::{ActorState, ActorStatus, Directory, LISTED_MAX};
use crate::ids::NodeId;

impl Directory {
    /// At most [`LISTED_MAX`] actors, in the order of their names.
    ///
    /// If there are more, the list still has what its readers decide by: the spawned actors that do not run, and an actor
    /// of each node. The other spawned actors come next, and then the first registered names.
    pub(super) fn list(&self) -> Vec<ActorStatus> {
        let troubled = self.spawned.iter().filter(|(_, spawned)| spawned.state() != ActorState::Running);
        let mut candidates: Vec<&str> = troubled.map(|(name, _)| name.as_str()).collect();
        for node in self.nodes.values() {
            candidates.extend(node.registered.first().map(|name| &**name));
            candidates.extend(node.spawned.first().map(String::as_str));
        }
        candidates.extend(self.spawned.keys().map(String::as_str));
        candidates.extend(self.registered.iter().map(|(name, _)| name).take(LISTED_MAX));

        let mut names = BTreeSet::new();
        for name in candidates {
            if names.len() < LISTED_MAX {
                names.insert(name);
            }
        }
        names.into_iter().filter_map(|name| self.status_of(name)).collect()
    }

    /// The number of actors with names in each state that occurs.
    pub fn counts(&self) -> Vec<(ActorState, u64)> {
        let mut counts = vec![(ActorState::Registered, self.registered.len() as u64)];
        for spawned in self.spawned.values() {
            let state = spawned.state();
            match counts.iter_mut().find(|(counted, _)| *counted == state) {
                Some((_, count)) => *count += 1,
                None => counts.push((state, 1)),
            }
        }
        counts
    }

    fn status_of(&self, name: &str) -> Option<ActorStatus> {
        let name_of = |node: Option<NodeId>| Some(self.nodes.get(&node?)?.info.name.clone());
        if let Some(spawned) = self.spawned.get(name) {
            return Some(ActorStatus {
                name: name.to_owned(),
                type_name: spawned.spec.type_name.clone(),
                node: spawned.node(),
                node_name: name_of(spawned.node()),
                state: spawned.state(),
                restarts: spawned.restarts,
                problem: spawned.problem.clone(),
            });
        }
        let registration = self.registered.registration(name)?;
        let node = Some(registration.holder.node);
        Some(ActorStatus {
            name: name.to_owned(),
            type_name: registration.holder.type_name.clone(),
            node,
            node_name: name_of(node),
            state: ActorState::Registered,
            restarts: registration.restarts,
            problem: None,
        })
    }
}
