//! The autoscaler, like Dask's `Adaptive`. It manages *groups*: workers that start and stop together, such as those of
//! one batch job or one pod. The workers of the group `PREFIX-7` have that name, or `PREFIX-7-SUFFIX`.
//!
//! ```text
//! start --> pending --> running --> retiring --> stop
//!              |         ^   |                    ^
//!              |         |   v                    |
//!              |        missing ------------------+
//!              +---- not needed, or too late -----+
//! ```
//! It scales up immediately. It scales down one cooldown after a steep drop in demand, and only many cooldowns after a
//! slight drop, which may be noise. If workers are needed again within two cooldowns of their retirement, the cooldown
//! doubles, so that a periodic load does not cause flapping.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::{Demand, RemainingCapacity, TARGET_DURATION, WorkerLoad, capacity_of, retirement_cost, threads_of};
use crate::ids::{NodeId, Time};

/// The time that a group's workers have to come back, after a lost link or a restart.
const MISSING_TIMEOUT: Duration = Duration::from_secs(30);
/// A fall of the demand by up to this factor may be the noise of a steady load.
const NOISE_FACTOR: u64 = 3;
/// The number of the policy's cooldowns after which such a fall counts.
const NOISE_COOLDOWNS: u32 = 20;
/// The largest factor by which the cooldown grows.
const COOLDOWN_FACTOR_MAX: u32 = 16;
/// The number of the policy's cooldowns after which that factor is halved.
const DECAY_COOLDOWNS: u32 = 200;
/// The pause after a group has failed to start. It doubles with each further round of failures.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// The maximum number of groups in one plan. Later plans have the others.
const STARTS_MAX: usize = 256;

/// The settings of an [`Autoscaler`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScalingPolicy {
    /// The minimum number of groups.
    pub minimum: usize,
    /// The maximum number of groups, excluding retiring ones. It takes precedence over the minimum.
    pub maximum: usize,
    /// The maximum number of groups including the retiring ones, such as the number of hosts.
    pub capacity: usize,
    /// The number of threads of a group. With `None`, one group is started to find out.
    pub group_threads: Option<u64>,
    /// The time in which the known tasks should be done.
    pub target_duration: Duration,
    /// The time for which the demand has to stay low before workers retire.
    pub cooldown: Duration,
    /// The time after which a group without a worker is given up; `None` to wait forever.
    pub start_timeout: Option<Duration>,
}

impl ScalingPolicy {
    /// A policy with these bounds, and a cooldown of 3 seconds.
    pub fn between(minimum: usize, maximum: usize) -> ScalingPolicy {
        let (target_duration, cooldown) = (TARGET_DURATION, Duration::from_secs(3));
        ScalingPolicy {
            minimum,
            maximum,
            capacity: usize::MAX,
            group_threads: None,
            target_duration,
            cooldown,
            start_timeout: None,
        }
    }
}

/// The effects of one decision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScalingPlan {
    /// The names of the groups to start.
    pub start: Vec<String>,
    /// The workers for [`ClientMessage::Shrink`](crate::protocol::ClientMessage::Shrink).
    pub retire: Vec<NodeId>,
    /// The names of the groups to stop. None of them has a worker in the cluster.
    pub stop: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GroupState {
    /// No worker has joined yet.
    Pending {
        since: Time,
    },
    Running,
    /// All its workers are leaving.
    Retiring,
    /// Its workers are gone, and were not seen to retire.
    Missing {
        since: Time,
    },
    /// The caller has reported that it ended. The scheduler may still list its workers.
    Ended,
}

/// A worker that had tasks, outputs or state when it was last seen. It may come back with them.
#[derive(Clone, Copy, Debug)]
struct DataHolder {
    group: u64,
    missing_since: Option<Time>,
}

/// The workers of each group that has any, by its number. Retiring ones are left out, so a list may be empty.
type Members<'a> = BTreeMap<u64, Vec<&'a WorkerLoad>>;

/// The controller of a cluster's size. It adopts the workers that have its prefix, and never retires any other.
#[derive(Debug)]
pub struct Autoscaler {
    /// The settings, which may change between decisions.
    pub policy: ScalingPolicy,
    prefix: String,
    next_number: u64,
    groups: BTreeMap<u64, GroupState>,
    /// The workers that may hold data or state. Their groups are not stopped.
    holders: BTreeMap<NodeId, DataHolder>,
    /// The maximum number of threads that a group was seen to have.
    seen_threads: Option<u64>,
    /// The recent demands in threads, each higher than all later ones.
    peaks: VecDeque<(Time, u64)>,
    cooldown_factor: u32,
    factor_changed_at: Time,
    /// The time of the last retirement for low demand, until the cluster grows.
    shrunk_at: Option<Time>,
    /// The last round of failed starts with the pause after it, until a group joins.
    backoff: Option<(Time, Duration)>,
}

fn elapsed(now: Time, since: Time) -> Duration {
    Duration::from_micros(now.micros_since(since))
}

impl Autoscaler {
    /// Creates a controller whose groups are named `PREFIX-NUMBER`, from `first_number` on.
    pub fn new(prefix: impl Into<String>, first_number: u32, policy: ScalingPolicy) -> Autoscaler {
        Autoscaler {
            policy,
            prefix: prefix.into(),
            next_number: first_number.into(),
            groups: BTreeMap::new(),
            holders: BTreeMap::new(),
            seen_threads: None,
            peaks: VecDeque::new(),
            cooldown_factor: 1,
            factor_changed_at: Time::default(),
            shrunk_at: None,
            backoff: None,
        }
    }

    /// Decides on the cluster's present demand. Call it at intervals, and execute each plan.
    pub fn decide(&mut self, now: Time, demand: &Demand) -> ScalingPlan {
        let mut plan = ScalingPlan::default();
        let members = self.members(demand);
        self.observe_present(&members);
        self.observe_holders(now, demand);
        self.observe_absent(now, &members, &mut plan);
        let peak = self.peak_threads(now, demand);
        let headroom = self.policy.capacity.saturating_sub(self.groups.len());
        match self.groups_for(demand.threads, demand, &members).saturating_sub(self.size()).min(headroom) {
            0 => self.shrink(now, demand, peak, members, &mut plan),
            shortfall => self.grow(now, shortfall, &mut plan),
        }
        plan
    }

    /// As [`Autoscaler::decide`], for a controller that is about to end. It only stops the groups that have no worker,
    /// since no later controller could adopt them. Repeat it while [`Autoscaler::has_retiring`].
    pub fn wind_down(&mut self, now: Time, demand: &Demand) -> ScalingPlan {
        let (mut plan, members) = (ScalingPlan::default(), self.members(demand));
        self.observe_present(&members);
        self.observe_holders(now, demand);
        for number in self.groups.clone().into_keys().filter(|number| !members.contains_key(number)) {
            self.groups.insert(number, GroupState::Retiring);
            self.stop_unless_holding(number, &mut plan);
        }
        plan
    }

    /// The number of groups, without those that are retiring or have ended.
    pub fn size(&self) -> usize {
        self.count(|state| !matches!(state, GroupState::Retiring | GroupState::Ended))
    }

    /// The names of all groups that were not stopped.
    pub fn group_names(&self) -> Vec<String> {
        self.groups.keys().map(|number| self.name_of(*number)).collect()
    }

    /// Notes the nodes that have left or whose processes have ended. Call it before each decision: any other worker
    /// that vanishes with tasks or outputs may only have lost its link, so its group is stopped 30 seconds later.
    pub fn nodes_ended(&mut self, has_ended: impl Fn(NodeId) -> bool) {
        self.holders.retain(|node, _| !has_ended(*node));
    }

    /// True if the workers of a group are leaving.
    pub fn has_retiring(&self) -> bool {
        self.count(|state| state == GroupState::Retiring) > 0
    }

    /// Notes that a group has ended by itself, or could not be started. It is replaced. Should it have workers all the
    /// same, they retire before it is stopped.
    pub fn group_ended(&mut self, now: Time, name: &str) {
        let Some(number) = self.number_in(name) else { return };
        if let Some(GroupState::Pending { since }) = self.groups.insert(number, GroupState::Ended) {
            self.back_off(now, since);
        }
    }

    fn pending_numbers(&self) -> Vec<u64> {
        let pending = self.groups.iter().filter(|(_, state)| matches!(state, GroupState::Pending { .. }));
        pending.map(|(number, _)| *number).collect()
    }

    fn name_of(&self, number: u64) -> String {
        format!("{}-{number}", self.prefix)
    }

    /// The number in the name of a group, or of one of its workers.
    fn number_in(&self, name: &str) -> Option<u64> {
        let digits = name.strip_prefix(&self.prefix)?.strip_prefix('-')?.split('-').next()?;
        digits.parse().ok().filter(|number: &u64| *number < u64::MAX / 2 && number.to_string() == digits)
    }

    fn count(&self, is_counted: impl Fn(GroupState) -> bool) -> usize {
        self.groups.values().filter(|state| is_counted(**state)).count()
    }

    fn members<'a>(&self, demand: &'a Demand) -> Members<'a> {
        let mut members = Members::new();
        for worker in &demand.workers {
            if let Some(number) = self.number_in(&worker.name) {
                members.entry(number).or_default().extend((!worker.is_retiring).then_some(worker));
            }
        }
        members
    }

    fn observe_present(&mut self, members: &Members<'_>) {
        for (number, workers) in members {
            match self.groups.get(number) {
                Some(GroupState::Ended) => continue,
                Some(GroupState::Pending { .. }) => self.backoff = None,
                _ => {}
            }
            self.groups.insert(*number, if workers.is_empty() { GroupState::Retiring } else { GroupState::Running });
            self.next_number = self.next_number.max(number + 1);
            let threads = threads_of(workers.iter().copied());
            self.seen_threads = self.seen_threads.max((threads > 0).then_some(threads));
        }
    }

    fn observe_holders(&mut self, now: Time, demand: &Demand) {
        self.holders.retain(|_, holder| elapsed(now, *holder.missing_since.get_or_insert(now)) < MISSING_TIMEOUT);
        for worker in &demand.workers {
            match self.number_in(&worker.name).filter(|_| worker.is_pinned || !worker.is_empty()) {
                Some(group) => self.holders.insert(worker.node, DataHolder { group, missing_since: None }),
                None => self.holders.remove(&worker.node),
            };
        }
    }

    fn observe_absent(&mut self, now: Time, members: &Members<'_>, plan: &mut ScalingPlan) {
        let start_timeout = self.policy.start_timeout.unwrap_or(Duration::MAX);
        for (number, state) in self.groups.clone().into_iter().filter(|(number, _)| !members.contains_key(number)) {
            match state {
                GroupState::Pending { since } if elapsed(now, since) >= start_timeout => {
                    self.back_off(now, since);
                    self.stop(number, plan);
                }
                GroupState::Missing { since } if elapsed(now, since) >= MISSING_TIMEOUT => self.stop(number, plan),
                GroupState::Pending { .. } | GroupState::Missing { .. } => {}
                GroupState::Running => drop(self.groups.insert(number, GroupState::Missing { since: now })),
                GroupState::Retiring | GroupState::Ended => self.stop_unless_holding(number, plan),
            }
        }
    }

    fn stop_unless_holding(&mut self, number: u64, plan: &mut ScalingPlan) {
        if self.holders.values().all(|holder| holder.group != number) {
            self.stop(number, plan);
        }
    }

    fn stop(&mut self, number: u64, plan: &mut ScalingPlan) {
        self.groups.remove(&number);
        plan.stop.push(self.name_of(number));
    }

    /// Delays further starts. Groups that were started before the last failure belong to the same round.
    fn back_off(&mut self, now: Time, started: Time) {
        self.backoff = match self.backoff {
            None => Some((now, BACKOFF_MIN)),
            Some((failed, pause)) if started > failed => Some((now, BACKOFF_MAX.min(pause * 2))),
            same_round => same_round,
        };
    }

    fn cooldown(&self) -> Duration {
        self.policy.cooldown.saturating_mul(self.cooldown_factor)
    }

    /// Records a demand, and returns the number of threads to keep.
    fn peak_threads(&mut self, now: Time, demand: &Demand) -> u64 {
        let cooldown = self.cooldown();
        if self.peaks.is_empty() {
            // The earlier demand is unknown, so all workers count as having been needed.
            self.peaks.push_back((now, threads_of(demand.active_workers())));
        }
        let history_window = self.policy.cooldown.saturating_mul(NOISE_COOLDOWNS);
        self.peaks.retain(|(at, threads)| *threads > demand.threads && elapsed(now, *at) < history_window);
        self.peaks.push_back((now, demand.threads));
        if elapsed(now, self.factor_changed_at) > self.policy.cooldown.saturating_mul(DECAY_COOLDOWNS) {
            self.factor_changed_at = now;
            self.cooldown_factor = self.cooldown_factor.div_ceil(2);
        }
        // Short tasks may start and end between two decisions.
        let was_used = demand.active_workers().any(|worker| Duration::from_micros(worker.idle_us) < cooldown);
        let peak_within =
            |time| self.peaks.iter().find(|(at, _)| elapsed(now, *at) < time).map_or(demand.threads, |peak| peak.1);
        peak_within(history_window).min(peak_within(cooldown).saturating_mul(NOISE_FACTOR)).max(was_used.into())
    }

    /// The number of groups that give the cluster this many threads, within the bounds.
    fn groups_for(&self, threads: u64, demand: &Demand, members: &Members<'_>) -> usize {
        let managed_threads = threads.saturating_sub(threads_of(self.unmanaged_workers(demand)));
        let groups =
            managed_threads.div_ceil(self.policy.group_threads.or(self.seen_threads).unwrap_or(managed_threads).max(1));
        // Workers that retire on their own need a successor.
        let needs_successor =
            demand.active_workers().next().is_none() && !demand.workers.iter().all(WorkerLoad::is_empty);
        let groups_min = self
            .policy
            .minimum
            .max((demand.lacks_worker || needs_successor).into())
            .max(self.successor_groups(demand, members));
        usize::try_from(groups).unwrap_or(usize::MAX).max(groups_min).min(self.policy.maximum)
    }

    fn unmanaged_workers<'a>(&self, demand: &'a Demand) -> impl Iterator<Item = &'a WorkerLoad> {
        demand.active_workers().filter(|worker| self.number_in(&worker.name).is_none())
    }

    /// The number of groups needed to hold all outputs while an ended group still has some. It is capped at the number
    /// of groups that hold outputs or are handing them over.
    fn successor_groups(&self, demand: &Demand, members: &Members<'_>) -> usize {
        let has_ended = |number| self.groups.get(number) == Some(&GroupState::Ended);
        let holding = || {
            members.iter().filter(|(_, workers)| workers.is_empty() || workers.iter().any(|worker| worker.outputs > 0))
        };
        let Some((_, workers)) = holding().find(|(number, workers)| has_ended(*number) && !workers.is_empty()) else {
            return 0;
        };
        let nbytes = u128::from(demand.nbytes.max(1)).saturating_sub(capacity_of(self.unmanaged_workers(demand)));
        nbytes.div_ceil(capacity_of(workers.iter().copied()).max(1)).min(holding().count() as u128) as usize
    }

    fn grow(&mut self, now: Time, shortfall: usize, plan: &mut ScalingPlan) {
        if self.backoff.is_some_and(|(failed, pause)| elapsed(now, failed) < pause) {
            return;
        }
        if self.shrunk_at.take().is_some_and(|at| elapsed(now, at) / 2 <= self.cooldown()) {
            self.factor_changed_at = now;
            self.cooldown_factor = COOLDOWN_FACTOR_MAX.min(self.cooldown_factor * 2);
        }
        for _ in 0..shortfall.min(STARTS_MAX) {
            self.groups.insert(self.next_number, GroupState::Pending { since: now });
            plan.start.push(self.name_of(self.next_number));
            self.next_number += 1;
        }
    }

    /// Cancels the newest pending groups, then retires the cheapest running ones. Busy groups retire only to enforce
    /// the maximum. Ended groups whose outputs do not fit elsewhere wait for the pending ones.
    fn shrink(&mut self, now: Time, demand: &Demand, peak: u64, members: Members<'_>, plan: &mut ScalingPlan) {
        let target_size = self.groups_for(peak, demand, &members);
        let mut size = self.count(|state| matches!(state, GroupState::Pending { .. } | GroupState::Running));
        for number in self.pending_numbers().into_iter().rev().take(size.saturating_sub(target_size)) {
            self.stop(number, plan);
            size -= 1;
        }
        let mut running: Vec<_> = members.into_iter().rev().collect();
        let mut remaining = RemainingCapacity::of(demand);
        let has_pending = !self.pending_numbers().is_empty();
        for (_, workers) in running.extract_if(.., |(number, _)| self.groups.get(number) != Some(&GroupState::Running))
        {
            if (!has_pending || remaining.has_memory_without(&workers)) && remaining.release_if_safe(&workers) {
                plan.retire.extend(workers.iter().map(|worker| worker.node));
            }
        }
        running.sort_by_key(|(_, workers)| retirement_cost(workers));
        for (number, workers) in running {
            let is_over_maximum = size > self.policy.maximum;
            let is_retired = match is_over_maximum {
                true => remaining.release_if_safe(&workers),
                false => size > target_size && remaining.release_if_spare(&workers, peak),
            };
            if is_retired {
                self.groups.insert(number, GroupState::Retiring);
                self.shrunk_at = (!is_over_maximum).then_some(now);
                plan.retire.extend(workers.iter().map(|worker| worker.node));
                size -= 1;
            }
        }
    }
}
