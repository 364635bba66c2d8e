//! Workers with different functions, as in a rolling update: a task runs only on a worker that has its function.
//!
//! A function that some worker lacks is a capability in the [class](super::classes) of its tasks. While all workers
//! have the functions of the scheduler's binary, no task has such a class.
//!
//! Batches and the stages of collections call further functions. If a worker reports that it lacks one, or that its
//! items have another layout, the task runs again on another build, without using a retry. It fails when no build is
//! left, or later if it is [stranded](super::stranded).

use std::sync::Arc;

use crate::failure::{FailureCause, TaskFailure};
use crate::ids::{KindId, TaskId, WorkerId};
use crate::protocol::{BuildInfo, KindDifference, Outputs, V15, WorkerOrder, is_built_in, lacks_inner_function};
use crate::spec::TaskSpec;
use crate::wire::{KindInfo, WorkerInfo};

use super::Scheduler;
use super::classes::{Class, ClassId};
use super::client_builds::ClientNeeds;
use super::cluster_state::ClusterState;
use super::kinds::{EXTRA_KINDS_MAX, KindTable};
use super::pool::PoolSlot;
use super::record::{SchedulerTask, StateData};

/// The maximum number of builds that one task is moved away from.
const UNFIT_BUILDS_MAX: usize = 16;

/// A worker's functions, as the difference from those of the scheduler's binary. The numbers are in ascending order.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Build {
    /// The functions of the scheduler's binary that the worker lacks.
    pub(super) missing: Vec<u32>,
    /// The worker's functions that the scheduler's binary lacks.
    pub(super) extra: Vec<u32>,
    /// `None` if the worker has only built-in functions, or speaks protocol 15.
    pub(super) info: Option<Arc<BuildInfo>>,
}

/// A function that not every worker may have, by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Function {
    /// The scheduler's binary has it.
    Linked(u32),
    /// The scheduler's binary lacks it.
    Extra(u32),
}

impl Function {
    pub(super) fn number(self) -> u32 {
        let (Function::Linked(number) | Function::Extra(number)) = self;
        number
    }
}

impl Build {
    pub(super) fn has(&self, function: Function) -> bool {
        match function {
            Function::Linked(number) => self.missing.binary_search(&number).is_err(),
            Function::Extra(number) => self.extra.binary_search(&number).is_ok(),
        }
    }
}

/// What a task needs of a worker's build. By default, any build will do.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BuildNeeds {
    /// The task's function, if it is or was not on every worker.
    pub(super) function: Option<Function>,
    /// The builds that have lacked a function which the task calls, in ascending order.
    pub(super) unfit: Vec<Arc<Build>>,
    /// The error that the last of them has reported, which names that function.
    pub(super) complaint: Option<Arc<str>>,
    /// What it takes to run the client's code. [`BuildNeeds::are_met_by`] leaves this out.
    pub(super) client: ClientNeeds,
}

impl BuildNeeds {
    pub(super) fn is_empty(&self) -> bool {
        self.function.is_none() && self.unfit.is_empty() && self.client.is_empty()
    }

    pub(super) fn has_tried_builds(&self) -> bool {
        !self.unfit.is_empty()
    }

    pub(super) fn are_met_by(&self, build: &Arc<Build>) -> bool {
        self.function.is_none_or(|function| build.has(function)) && !self.unfit.contains(build)
    }

    /// The name of what this build lacks, for an explanation.
    pub(super) fn lacking_in(&self, build: &Arc<Build>, kinds: &KindTable) -> Option<String> {
        match self.function.filter(|function| !build.has(*function)) {
            Some(function) => Some(kinds.name(function.number())),
            None if self.unfit.contains(build) => Some("a closure or a batched function".to_owned()),
            None => self.client.edited_in(build).map(|kind| format!("the client's body of {}", kinds.name_of_id(kind))),
        }
    }
}

impl Scheduler {
    /// The functions that clients may submit: those of this binary and of the connected workers.
    pub fn functions(&self) -> Vec<KindInfo> {
        self.cluster.kinds.available().cloned().collect()
    }

    /// True if [`Scheduler::functions`] has this one.
    pub fn has_function(&self, kind: KindId) -> bool {
        self.cluster.kinds.is_available(kind)
    }

    /// Records the functions of a worker that is about to be added to the pool.
    pub(super) fn add_build(
        &mut self,
        worker: WorkerId,
        info: &WorkerInfo,
        protocol: u32,
        effects: &mut Outputs,
    ) -> Arc<Build> {
        let announced_build = self.announced_build.take().filter(|(announced, _)| *announced == worker);
        let build_info = announced_build.map(|(_, build)| self.cluster.pool_builds.intern(build));
        let announced = self.announced_kinds.take().filter(|(announced, _)| *announced == worker);
        let Some((_, difference)) = announced else {
            self.cluster.build_changes.note(self.cluster.now, &Build::default());
            return Arc::new(Build { info: build_info, ..Build::default() });
        };
        let build = Build { info: build_info, ..self.cluster.kinds.build_of(&difference) };
        if let Some(problem) = self.cluster.kinds.problem_of(&build, &difference) {
            let text = format!("worker {} (node {}) {problem}", info.name, info.node);
            if protocol >= V15 {
                effects.send_to_worker(worker, WorkerOrder::Warning { text: text.clone() });
            }
            effects.warnings.push(text);
        }
        self.cluster.build_changes.note(self.cluster.now, &build);
        if self.cluster.kinds.add_worker(&build) {
            self.cluster.restrict_known_tasks();
        }
        Arc::new(build)
    }
}

impl KindTable {
    /// What is probably wrong with a new worker, for a warning.
    fn problem_of(&self, build: &Build, difference: &KindDifference) -> Option<String> {
        if difference.extra.iter().any(|info| self.find(info.kind).is_none()) {
            return Some(format!(
                "gets no tasks of some of its functions, because the scheduler knows {EXTRA_KINDS_MAX} functions of \
                 other builds already: restart the leader"
            ));
        }
        let is_on_worker = |info: &KindInfo| self.function_of(info.kind).is_some_and(|function| build.has(function));
        let mut user_defined = self.available().filter(|info| !is_built_in(&info.name)).peekable();
        let example = &user_defined.peek()?.name;
        let problem = format!(
            "has none of the cluster's own tasks, such as {example}: if it runs another program, let it join another \
             cluster"
        );
        (!user_defined.any(is_on_worker)).then_some(problem)
    }
}

impl ClusterState {
    /// Returns the class of a new task of this kind, and increments its task count.
    #[inline]
    pub(super) fn retain_class(&mut self, spec: &TaskSpec, kind: u32) -> ClassId {
        let function = self.kinds.restriction(kind);
        let job_build = self.jobs.job(spec.task.job).and_then(|job| job.build.as_ref());
        let client = job_build
            .filter(|build| build.excludes_workers())
            .map(|build| build.needs_of(self.kinds.id(kind), &spec.payload))
            .filter(|needs| !needs.is_empty());
        if function.is_none() && client.is_none() && spec.options.requirements.is_none() {
            return ClassId::ANY;
        }
        let requirements = spec.options.requirements.clone().unwrap_or_default();
        let needs = BuildNeeds { function, client: client.unwrap_or_default(), ..BuildNeeds::default() };
        self.classes.retain((requirements, Vec::new(), needs), self.rules, &self.pool)
    }

    /// The failure of a new task of a built-in function that all workers lack, such as a query on workers without SQL.
    /// Unlike a program's own tasks, these do not come and go with its deploys, so waiting would only hide the mistake.
    pub(super) fn missing_built_in(&self, task: TaskId, kind: u32, class: ClassId) -> Option<Arc<TaskFailure>> {
        let class = self.classes.get(class).filter(|class| class.eligible().is_empty())?;
        let function @ Function::Linked(_) = class.needs.function? else { return None };
        let is_missing =
            self.kinds.is_built_in(kind) && !self.pool.iter().any(|(_, worker)| worker.build.has(function));
        let name = self.kinds.name(function.number());
        is_missing.then(|| Arc::new(TaskFailure { task, name, node: None, cause: FailureCause::UnknownKind }))
    }

    /// Gives the known tasks a new class if a worker has joined that lacks their function. It is not in the pool yet.
    fn restrict_known_tasks(&mut self) {
        let mut affected = Vec::new();
        for (id, job) in self.jobs.iter() {
            for (index, record) in job.iter() {
                let function = self.kinds.restriction(record.kind);
                if function.is_some() && self.needs_of(record).function.is_none() {
                    affected.push((TaskId::new(id, index), BuildNeeds { function, ..self.needs_of(record) }));
                }
            }
        }
        for (task, needs) in affected {
            self.change_needs(task, needs);
        }
    }

    /// Moves a task to the class of its requirements with these needs. A queued task is placed again.
    pub(super) fn change_needs(&mut self, task: TaskId, needs: BuildNeeds) {
        if let Some(&StateData::Queued { queue_id }) = self.jobs.get(task).map(|record| &record.state) {
            self.make_ready(task);
            self.leave_queue(task, queue_id);
        }
        self.set_needs(task, needs);
    }

    /// Keeps a task that was just unassigned from this worker off the worker's build, if it has failed for lack of a
    /// function and another build may run it. Returns true if the task runs again.
    pub(super) fn try_another_build(&mut self, task: TaskId, slot: PoolSlot, cause: &FailureCause) -> bool {
        let Some((record, worker)) = self.jobs.get(task).zip(self.pool.get(slot)) else { return false };
        // A user's task may pass on the error of a task that it has submitted, and must not run again for that.
        let lacks_function =
            *cause == FailureCause::UnknownKind || (lacks_inner_function(cause) && self.kinds.is_built_in(record.kind));
        if !lacks_function {
            return false;
        }
        let (build, mut needs) = (Arc::clone(&worker.build), self.needs_of(record));
        let class = self.classes.get(record.class);
        let has_alternative = self.pool.iter().any(|(other_slot, other)| {
            let may_run = |class: &Class| class.allows(other_slot) || class.is_only_avoided(other);
            other.build != build && class.is_none_or(may_run)
        });
        if !(has_alternative || self.build_changes.are_recent(self.now)) || needs.unfit.len() >= UNFIT_BUILDS_MAX {
            return false;
        }
        if let FailureCause::Error { message, .. } = cause {
            needs.complaint = Some(message.as_str().into());
        }
        needs.unfit.push(build);
        needs.unfit.sort_unstable();
        self.set_needs(task, needs);
        true
    }

    pub(super) fn needs_of(&self, record: &SchedulerTask) -> BuildNeeds {
        self.classes.get(record.class).map(|class| class.needs.clone()).unwrap_or_default()
    }

    /// Moves a task that is not queued to the class of its requirements with these needs.
    fn set_needs(&mut self, task: TaskId, needs: BuildNeeds) {
        let Some(record) = self.jobs.get_mut(task) else { return };
        let (requirements, avoided, _) = self.classes.get(record.class).map(Class::key).unwrap_or_default();
        let next = self.classes.retain((requirements, avoided, needs), self.rules, &self.pool);
        self.classes.release(std::mem::replace(&mut record.class, next));
    }

    /// Panics if a task could be, or is, assigned to a worker that lacks its function.
    pub(super) fn check_builds(&self) {
        self.kinds.check_workers(self.pool.iter().map(|(_, worker)| &*worker.build));
        for (_, record) in self.jobs.iter().flat_map(|(_, job)| job.iter()) {
            let Some(function) = self.kinds.restriction(record.kind) else { continue };
            assert_eq!(self.needs_of(record).function, Some(function), "a task's class lacks its function");
            if let StateData::Processing { worker, .. } = record.state {
                let has_function = self.pool.get(worker).is_some_and(|worker| worker.build.has(function));
                assert!(has_function, "a task is on a worker that lacks its function");
            }
        }
    }
}
