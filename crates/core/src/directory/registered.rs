//! The names of actors that their nodes have registered. No operation on one name depends on the number of the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Holder;
use crate::ids::NodeId;

/// The number of released names whose last holder is remembered.
const FREED_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(super) struct RegisteredNames {
    held: BTreeMap<Arc<str>, Registration>,
    /// Some names that are free, so that their next holders count as restarts.
    freed: BTreeMap<Arc<str>, Registration>,
}

/// The last actor that has registered a name.
#[derive(Debug)]
pub(super) struct Registration {
    pub(super) holder: Holder,
    /// The number of actors that had the name before.
    pub(super) restarts: u32,
}

impl RegisteredNames {
    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    pub(super) fn get(&self, name: &str) -> Option<&Holder> {
        self.registration(name).map(|registration| &registration.holder)
    }

    pub(super) fn registration(&self, name: &str) -> Option<&Registration> {
        self.held.get(name)
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.held.contains_key(name)
    }

    /// The names in their order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &Registration)> {
        self.held.iter().map(|(name, registration)| (&**name, registration))
    }

    /// Gives a name to an actor, in place of any other.
    pub(super) fn insert(&mut self, name: Arc<str>, holder: Holder) {
        let freed = self.freed.remove(&name);
        let first = || freed.unwrap_or_else(|| Registration { holder: holder.clone(), restarts: 0 });
        let last = self.held.entry(name).or_insert_with(first);
        if (last.holder.node, last.holder.actor) != (holder.node, holder.actor) {
            last.restarts = last.restarts.saturating_add(1);
        }
        last.holder = holder;
    }

    /// Frees a name, and returns the node of its holder.
    pub(super) fn remove(&mut self, name: &str) -> Option<NodeId> {
        let (name, registration) = self.held.remove_entry(name)?;
        let node = registration.holder.node;
        if self.freed.len() >= FREED_MAX {
            self.freed.clear();
        }
        self.freed.insert(name, registration);
        Some(node)
    }
}
