//! Requirement classes: interned sets of resource and worker restrictions, each with its eligible workers and a queue.
//!
//! Unrestricted tasks are in [`ClassId::ANY`] and are not handled here. A restricted task that cannot be assigned waits
//! in its class's queue, to avoid head-of-line blocking in the shared queues. A class that needs only capabilities uses
//! the shared queues as long as every worker has them. A class may also exclude the workers on which its tasks have
//! [failed](super::failures), those whose [build](super::builds) lacks a function, and those that would not run the
//! [client's code](super::client_builds).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::ids::{NodeId, WorkerId};
use crate::spec::{NAME_BYTES_MAX, REQUIREMENTS_MAX, Requirements};
use crate::wire::WorkerInfo;

use super::builds::BuildNeeds;
use super::job_queues::JobQueues;
use super::pool::{PoolSlot, PoolWorker, WorkerPool};
use super::rules::Rules;

/// The id of a distinct set of requirements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClassId(pub(super) u32);

impl ClassId {
    /// The class of tasks without requirements.
    pub(super) const ANY: ClassId = ClassId(0);
}

/// What distinguishes a class: its requirements, its avoided workers in ascending order, and its needs.
pub(super) type ClassKey = (Arc<Requirements>, Vec<WorkerId>, BuildNeeds);

/// A distinct set of requirements, with its tasks and workers.
#[derive(Debug)]
pub(super) struct Class {
    pub(super) requirements: Arc<Requirements>,
    /// The number of slots that each task occupies.
    slots: u32,
    /// The workers that are excluded regardless of the requirements, in ascending order.
    pub(super) avoided: Vec<WorkerId>,
    /// What a worker's build must have.
    pub(super) needs: BuildNeeds,
    /// True if only workers of the client's build may run the tasks, because one of them is able to.
    is_confined: bool,
    /// The worker restrictions to match as node id prefixes: no worker had that name when the class was created.
    id_prefixes: Vec<String>,
    /// The number of tasks in this class.
    tasks: u64,
    /// The workers that the requirements name and that have the resources, in ascending order.
    named: Vec<PoolSlot>,
    /// The workers that have the resources but are not named, in ascending order.
    unnamed: Vec<PoolSlot>,
    /// All and only the tasks in state queued here.
    pub(super) queue: JobQueues,
}

impl Class {
    pub(super) fn key(&self) -> ClassKey {
        (Arc::clone(&self.requirements), self.avoided.clone(), self.needs.clone())
    }

    /// The workers that may run tasks of this class, whatever their load.
    pub(super) fn eligible(&self) -> &[PoolSlot] {
        let is_unrestricted = self.requirements.workers.is_empty();
        if is_unrestricted || (self.requirements.allow_other_workers && self.named.is_empty()) {
            &self.unnamed
        } else {
            &self.named
        }
    }

    /// The workers that would be eligible if the cluster consisted only of those that pass the filter.
    pub(super) fn eligible_among(&self, is_present: impl Fn(PoolSlot) -> bool) -> impl Iterator<Item = PoolSlot> {
        let has_named = self.named.iter().any(|slot| is_present(*slot));
        let uses_unnamed =
            self.requirements.workers.is_empty() || (self.requirements.allow_other_workers && !has_named);
        let workers = if uses_unnamed { &self.unnamed } else { &self.named };
        workers.iter().copied().filter(move |slot| is_present(*slot))
    }

    /// True if this worker may run tasks of this class.
    pub(super) fn is_eligible(&self, slot: PoolSlot) -> bool {
        self.eligible().binary_search(&slot).is_ok()
    }

    /// True if the requirements do not forbid this worker, even if they prefer others.
    pub(super) fn allows(&self, slot: PoolSlot) -> bool {
        self.is_eligible(slot) || (self.requirements.allow_other_workers && self.unnamed.binary_search(&slot).is_ok())
    }

    /// True if this worker meets the requirements and is excluded only because of failures.
    pub(super) fn is_only_avoided(&self, worker: &PoolWorker) -> bool {
        self.avoided.contains(&worker.id)
            && (self.requirements.workers.is_empty()
                || (self.requirements.allow_other_workers && self.named.is_empty())
                || self.is_named(&worker.info))
            && self.is_capable(worker)
    }

    /// True if the worker restrictions, if there are any, name this worker or allow others.
    pub(super) fn permits(&self, info: &WorkerInfo) -> bool {
        self.requirements.workers.is_empty() || self.requirements.allow_other_workers || self.is_named(info)
    }

    /// True if the tasks are confined to the client's build, and this worker has another one.
    pub(super) fn excludes_build_of(&self, worker: &PoolWorker) -> bool {
        self.is_confined && !self.needs.client.prefers(&worker.build)
    }

    /// True if the worker has the functions and the resources, and its build may run the client's code.
    fn is_capable(&self, worker: &PoolWorker) -> bool {
        self.has_means(worker) && self.needs.client.admits(worker) && !self.excludes_build_of(worker)
    }

    /// True if the worker has the functions and the resources.
    pub(super) fn has_means(&self, worker: &PoolWorker) -> bool {
        let resources = &self.requirements.resources;
        self.needs.are_met_by(&worker.build)
            && resources
                .iter()
                .all(|(name, needed)| worker.total_amount(name).is_some_and(|offered| offered >= *needed))
    }

    fn is_met_by_all(&self, workers: usize) -> bool {
        self.unnamed.len() == workers && self.requirements.are_only_capabilities()
    }

    /// Lists the workers from scratch. Returns true if the lists have changed. Avoided workers count for the confinement,
    /// so that a retry does not escape to another build.
    fn list_workers(&mut self, pool: &WorkerPool) -> bool {
        self.is_confined = pool.iter().any(|(_, worker)| {
            self.needs.client.prefers(&worker.build)
                && !worker.is_retiring
                && self.permits(&worker.info)
                && self.has_means(worker)
        });
        let (named, unnamed) = (std::mem::take(&mut self.named), std::mem::take(&mut self.unnamed));
        pool.iter().for_each(|(slot, worker)| self.add_worker(slot, worker));
        named != self.named || unnamed != self.unnamed
    }

    fn add_worker(&mut self, slot: PoolSlot, worker: &PoolWorker) {
        if self.is_capable(worker) && !self.avoided.contains(&worker.id) {
            let list = if self.is_named(&worker.info) { &mut self.named } else { &mut self.unnamed };
            if let Err(position) = list.binary_search(&slot) {
                list.insert(position, slot);
            }
        }
    }

    fn remove_worker(&mut self, slot: PoolSlot) {
        for list in [&mut self.named, &mut self.unnamed] {
            if let Ok(position) = list.binary_search(&slot) {
                list.remove(position);
            }
        }
    }

    /// True if the requirements name this worker, by its name, its host or a prefix of its node's id.
    pub(super) fn is_named(&self, info: &WorkerInfo) -> bool {
        self.requirements.workers.iter().any(|name| has_name(info, name))
            || !self.id_prefixes.is_empty() && {
                let id = info.node.hex();
                self.id_prefixes.iter().any(|prefix| id.starts_with(prefix))
            }
    }
}

fn has_name(info: &WorkerInfo, name: &str) -> bool {
    name == info.name || (!info.host.is_empty() && name == info.host)
}

/// Validates the size limits of requirements. The error is a message for the user.
pub(super) fn check(requirements: &Requirements) -> Result<(), String> {
    let names = || requirements.resources.keys().chain(&requirements.workers);
    if requirements.resources.len() > REQUIREMENTS_MAX || requirements.workers.len() > REQUIREMENTS_MAX {
        return Err(format!("it names more than {REQUIREMENTS_MAX} resources or workers"));
    }
    match names().find(|name| name.is_empty() || name.len() > NAME_BYTES_MAX) {
        Some(_) => Err(format!("the name of a resource or worker is empty or longer than {NAME_BYTES_MAX} bytes")),
        None => Ok(()),
    }
}

/// All classes that have tasks.
#[derive(Debug, Default)]
pub(super) struct ClassTable {
    /// The classes, indexed by id minus 1.
    classes: Vec<Option<Box<Class>>>,
    free_ids: Vec<ClassId>,
    index: BTreeMap<ClassKey, ClassId>,
    /// The classes whose queue is not empty.
    waiting: BTreeSet<ClassId>,
}

impl ClassTable {
    pub(super) fn get(&self, id: ClassId) -> Option<&Class> {
        self.classes.get((id.0 as usize).checked_sub(1)?)?.as_deref()
    }

    pub(super) fn get_mut(&mut self, id: ClassId) -> Option<&mut Class> {
        self.classes.get_mut((id.0 as usize).checked_sub(1)?)?.as_deref_mut()
    }

    /// True if this class needs only capabilities, and all of the cluster's `workers` have them.
    pub(super) fn is_met_by_all(&self, id: ClassId, workers: usize) -> bool {
        self.get(id).is_none_or(|class| class.is_met_by_all(workers))
    }

    /// The number of classes that need only capabilities which all of the cluster's `workers` have.
    pub(super) fn count_met_by_all(&self, workers: usize) -> usize {
        self.iter().filter(|(_, class)| class.is_met_by_all(workers)).count()
    }

    /// The number of slots that a task of this class occupies.
    #[inline]
    pub(super) fn slots(&self, id: ClassId) -> u32 {
        self.get(id).map_or(1, |class| class.slots)
    }

    /// True if no task has requirements.
    pub(super) fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    /// True if no task waits in the queue of a class.
    pub(super) fn has_no_queued_tasks(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the class with this key, creating it if necessary, and increments its task count.
    pub(super) fn retain(&mut self, key: ClassKey, rules: Rules, pool: &WorkerPool) -> ClassId {
        let (requirements, avoided, needs) = &key;
        if is_empty(requirements) && avoided.is_empty() && needs.is_empty() {
            return ClassId::ANY;
        }
        let id = match self.index.get(&key) {
            Some(id) => *id,
            None => self.add(key, rules, pool),
        };
        if let Some(class) = self.get_mut(id) {
            class.tasks += 1;
        }
        id
    }

    fn add(&mut self, key: ClassKey, rules: Rules, pool: &WorkerPool) -> ClassId {
        let (requirements, avoided, needs) = &key;
        let is_worker_name =
            |name: &str| rules.prefers_exact_names && pool.iter().any(|(_, worker)| has_name(&worker.info, name));
        let may_be_prefix =
            |name: &str| if rules.takes_numbers_as_names { NodeId::may_be_prefix(name) } else { !name.is_empty() };
        let id_prefixes = requirements.workers.iter().filter(|name| may_be_prefix(name) && !is_worker_name(name));
        let mut class = Class {
            requirements: Arc::clone(requirements),
            slots: requirements.slots(),
            avoided: avoided.clone(),
            needs: needs.clone(),
            is_confined: false,
            id_prefixes: id_prefixes.cloned().collect(),
            tasks: 0,
            named: Vec::new(),
            unnamed: Vec::new(),
            queue: JobQueues::default(),
        };
        class.list_workers(pool);
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.classes.push(None);
            ClassId(self.classes.len() as u32)
        });
        self.index.insert(key, id);
        if let Some(entry) = self.classes.get_mut(id.0 as usize - 1) {
            *entry = Some(Box::new(class));
        }
        id
    }

    /// Decrements a class's task count, and removes the class at zero.
    pub(super) fn release(&mut self, id: ClassId) {
        let Some(class) = self.get_mut(id) else { return };
        class.tasks -= 1;
        if class.tasks > 0 {
            return;
        }
        let key = class.key();
        self.index.remove(&key);
        self.waiting.remove(&id);
        if let Some(entry) = self.classes.get_mut(id.0 as usize - 1) {
            *entry = None;
        }
        self.free_ids.push(id);
    }

    pub(super) fn add_worker(&mut self, slot: PoolSlot, worker: &PoolWorker) {
        self.classes.iter_mut().flatten().for_each(|class| class.add_worker(slot, worker));
    }

    pub(super) fn remove_worker(&mut self, slot: PoolSlot) {
        self.classes.iter_mut().flatten().for_each(|class| class.remove_worker(slot));
    }

    /// Lists the workers of the classes that follow their client's build again, and returns those that have changed.
    pub(super) fn relist_workers(&mut self, pool: &WorkerPool) -> Vec<ClassId> {
        let mut changed = Vec::new();
        for (class, number) in self.classes.iter_mut().zip(1..) {
            if class.as_mut().is_some_and(|class| !class.needs.client.is_empty() && class.list_workers(pool)) {
                changed.push(ClassId(number));
            }
        }
        changed
    }

    /// Updates the list of classes with a queue. Call this after a change of the class's queue.
    pub(super) fn queue_changed(&mut self, id: ClassId) {
        let Some(class) = self.get(id) else { return };
        if class.queue.is_empty() {
            self.waiting.remove(&id);
        } else {
            self.waiting.insert(id);
        }
    }

    /// The classes whose queue is not empty.
    pub(super) fn waiting(&self) -> impl Iterator<Item = ClassId> + '_ {
        self.waiting.iter().copied()
    }

    /// All classes.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ClassId, &Class)> {
        let entries = self.classes.iter().zip(1..);
        entries.filter_map(|(class, number)| class.as_deref().map(|class| (ClassId(number), class)))
    }

    /// Panics if the lists do not agree with each other, or with `tasks`, the number of records of each class.
    pub(super) fn check(&self, tasks: &BTreeMap<ClassId, u64>) {
        for (id, class) in self.iter() {
            assert_eq!(class.tasks, tasks.get(&id).copied().unwrap_or(0), "{id:?} counts its tasks wrongly");
            assert_eq!(self.index.get(&class.key()), Some(&id));
            assert_eq!(self.waiting.contains(&id), !class.queue.is_empty());
        }
        assert_eq!(self.iter().count(), self.index.len());
        for id in tasks.keys() {
            assert!(self.get(*id).is_some(), "a task is of {id:?}, which is gone");
        }
    }
}

fn is_empty(requirements: &Requirements) -> bool {
    requirements.workers.is_empty() && requirements.resources.is_empty()
}
