//! CPU and memory metrics of this process and its descendants, such as Python task processes, attributed to the
//! workers in this process.
//!
//! The metrics come from `/proc`. Other systems report RSS, which counts shared pages once per process.

mod forks;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Pid, test_kill_process};
use starling_core::ids::NodeId;

#[doc(hidden)]
pub use self::forks::{ForkBytes, ForkMeter};
use crate::memory::distinct_resident_bytes;
use crate::os::proc::{self, ProcessStat, ProcessStatus};
use crate::os::{is_portable, usage};
use crate::store::Store;

/// The minimum interval for measuring CPU use. Over a shorter one, clock tick granularity would dominate.
const CPU_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The interval at which the process list is rebuilt, because pids may have been reused.
const LIST_AGE_MAX: Duration = Duration::from_secs(10);
/// Where `/proc` lists no children, they are searched among all processes. Memory is polled too often to do so each time.
const CHILDREN_AGE_MAX: Duration = Duration::from_millis(250);
/// The maximum number of scans, if a process exits during each.
const SCANS_MAX: usize = 3;

/// The maximum number of descendants that are traversed.
const TREE_MAX: usize = 4096;

/// The resources that processes use.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessUse {
    /// Resident bytes. Shared memory counts once, and file-backed pages do not count.
    pub memory_bytes: u64,
    /// CPU use in percent of one core.
    pub cpu_percent: f32,
}

/// The workers of this process and what they use.
static METER: LazyLock<Mutex<UsageMeter>> = LazyLock::new(|| Mutex::new(UsageMeter::start()));
/// The nodes for which child processes run tasks.
static OWNERS: Mutex<BTreeMap<u32, NodeId>> = Mutex::new(BTreeMap::new());

/// Attributes a child process and its descendants to this node, until the child exits.
pub fn attribute(child: u32, node: NodeId) {
    let exists = |process: u32| Pid::from_raw(process as i32).is_some_and(|pid| test_kill_process(pid).is_ok());
    let mut owners = OWNERS.lock();
    owners.retain(|process, _| exists(*process));
    owners.insert(child, node);
}

/// Measures one node's share of this process and its descendants.
///
/// The shares of all workers add up to the total. Each consists of the worker's outputs, the processes
/// [attributed](attribute) to it, and an equal share of the rest.
#[derive(Debug)]
pub struct ProcessMeter {
    node: NodeId,
}

impl ProcessMeter {
    /// Starts measuring. A node without a worker, and so without a `store`, is charged all unattributed use.
    pub fn start(node: NodeId, store: Option<&Arc<Store>>) -> ProcessMeter {
        METER.lock().workers.extend(store.map(|store| (node, Arc::downgrade(store))));
        ProcessMeter { node }
    }

    /// The current memory use, and the CPU use in the last interval. A call starts a new interval for all nodes once
    /// the current one is half a second old. The first call, and any call after a gap of 10 seconds, reads one file per
    /// process on the machine.
    pub fn measure(&mut self) -> ProcessUse {
        METER.lock().measure(self.node)
    }
}

impl Drop for ProcessMeter {
    fn drop(&mut self) {
        METER.lock().workers.remove(&self.node);
    }
}

struct UsageMeter {
    workers: BTreeMap<NodeId, Weak<Store>>,
    /// The end of the last period, and the CPU time that was used until then.
    measured_at: Instant,
    times: CpuTimes,
    /// The CPU time in that period, in percent of one core: of all processes, and of each child with its descendants.
    total_percent: f32,
    child_percents: BTreeMap<u32, f32>,
    list: ProcessList,
    /// The memory meters of the attributed children.
    children: BTreeMap<u32, ForkMeter>,
}

/// The CPU time of processes since their start.
#[derive(Debug, Default)]
struct CpuTimes {
    /// The total for this process and all its descendants.
    total: Duration,
    /// The total for each child and its descendants.
    children: BTreeMap<u32, Duration>,
}

impl UsageMeter {
    /// All earlier CPU time of existing children is charged to the first interval.
    fn start() -> UsageMeter {
        let total = if is_portable() {
            usage::of_tree(std::process::id()).map_or(Duration::ZERO, |tree| tree.cpu_time)
        } else {
            proc::self_process_id().and_then(ProcessStat::of).map_or(Duration::ZERO, |stat| stat.cpu_time)
        };
        UsageMeter {
            workers: BTreeMap::new(),
            measured_at: Instant::now(),
            times: CpuTimes { total, children: BTreeMap::new() },
            total_percent: 0.0,
            child_percents: BTreeMap::new(),
            list: ProcessList::default(),
            children: BTreeMap::new(),
        }
    }

    fn measure(&mut self, node: NodeId) -> ProcessUse {
        let mut owners = OWNERS.lock().clone();
        owners.retain(|_, owner| self.workers.contains_key(owner));
        let (times, rest_bytes) = if is_portable() { sample_portably(&owners) } else { self.sample(&owners) };
        if let Some(times) = times {
            self.add(Instant::now(), times);
        }
        let attributed_bytes = self.attributed_bytes(node, &owners);
        let percent = |child: &u32| self.child_percents.get(child).copied().unwrap_or(0.0);
        let rest_percent = (self.total_percent - owners.keys().map(percent).sum::<f32>()).max(0.0);
        let Some(store) = self.workers.get(&node) else {
            return ProcessUse { memory_bytes: rest_bytes, cpu_percent: rest_percent };
        };
        let outputs = |store: &Weak<Store>| store.upgrade().map_or(0, |store| store.nbytes());
        let (all_outputs, count) = (self.workers.values().map(outputs).sum(), self.workers.len());
        let attributed = || owners.iter().filter(|(_, owner)| **owner == node).map(|(child, _)| child);
        ProcessUse {
            memory_bytes: share_of(rest_bytes, outputs(store), all_outputs, count as u64) + attributed_bytes,
            cpu_percent: rest_percent / count as f32 + attributed().map(percent).sum::<f32>(),
        }
    }

    /// The bytes of a node's children. Pages that they share with their fork server count only for the server.
    fn attributed_bytes(&mut self, node: NodeId, owners: &BTreeMap<u32, NodeId>) -> u64 {
        self.children.retain(|child, _| owners.contains_key(child));
        let mut nbytes = 0;
        for (child, _) in owners.iter().filter(|(_, owner)| **owner == node) {
            let meter = self.children.entry(*child).or_insert_with(|| ForkMeter::new(*child));
            if meter.stale_since().is_some() {
                meter.refresh();
            }
            nbytes += meter.measure().own;
        }
        nbytes
    }

    /// The CPU times, and the memory of all processes that have no owner.
    fn sample(&mut self, owners: &BTreeMap<u32, NodeId>) -> (Option<CpuTimes>, u64) {
        let times = self.list.scan(owners);
        let unowned = times.iter().flat_map(|times| times.children.keys()).filter(|child| !owners.contains_key(child));
        let trees = unowned.map(|child| tree_of(*child, |process| !owners.contains_key(process)));
        let nbytes = distinct_resident_bytes().unwrap_or(0) + trees.map(bytes_of).sum::<u64>();
        (times, nbytes)
    }

    fn add(&mut self, now: Instant, times: CpuTimes) {
        let elapsed = now.saturating_duration_since(self.measured_at);
        if elapsed < CPU_INTERVAL_MIN {
            return;
        }
        let percent = |now: Duration, before: Duration| 100.0 * now.saturating_sub(before).div_duration_f32(elapsed);
        let before = |child| self.times.children.get(child).copied().unwrap_or_default();
        self.total_percent = percent(times.total, self.times.total);
        self.child_percents =
            times.children.iter().map(|(child, time)| (*child, percent(*time, before(child)))).collect();
        (self.measured_at, self.times) = (now, times);
    }
}

/// As [`UsageMeter::sample`], without `/proc`.
fn sample_portably(owners: &BTreeMap<u32, NodeId>) -> (Option<CpuTimes>, u64) {
    let Some(all) = usage::of_tree(std::process::id()) else { return (None, 0) };
    let owned: Vec<_> = owners.keys().filter_map(|child| Some((*child, usage::of_tree(*child)?))).collect();
    let children = owned.iter().map(|(child, tree)| (*child, tree.cpu_time)).collect();
    let owned_bytes = owned.iter().map(|(_, tree)| tree.memory_bytes).sum();
    (Some(CpuTimes { total: all.cpu_time, children }), all.memory_bytes.saturating_sub(owned_bytes))
}

/// One worker's share of `nbytes` bytes that several workers use together. Their outputs may add up to more, since
/// workers share replicas.
fn share_of(nbytes: u64, outputs: u64, all_outputs: u64, workers: u64) -> u64 {
    match nbytes.checked_sub(all_outputs) {
        Some(rest) => outputs + rest / workers,
        None => (u128::from(nbytes) * u128::from(outputs) / u128::from(all_outputs)) as u64,
    }
}

/// The processes of the machine with their parents.
#[derive(Clone, Debug, Default)]
struct ProcessList {
    parents: BTreeMap<u32, u32>,
    /// The time of the last scan; `None` before the first.
    read_at: Option<Instant>,
}

impl ProcessList {
    /// The CPU times of this process and its descendants. One that has an owner counts as a child, even if a fork
    /// server is its parent.
    fn scan(&mut self, owners: &BTreeMap<u32, NodeId>) -> Option<CpuTimes> {
        // The CPU time of an exiting process moves to its parent, which was already read, so scan again.
        (0..SCANS_MAX).find_map(|_| {
            let processes = self.with_descendants()?;
            let (this_process, descendants) = processes.split_first()?;
            let mut times = CpuTimes { total: ProcessStat::of(*this_process)?.cpu_time, children: BTreeMap::new() };
            // For each descendant, the child of this process from which it descends.
            let mut roots = BTreeMap::new();
            for process in descendants {
                let inherited = roots.get(self.parents.get(process)?).filter(|_| !owners.contains_key(process));
                let root = *inherited.unwrap_or(process);
                roots.insert(*process, root);
                let time = ProcessStat::of(*process)?.cpu_time;
                times.total += time;
                *times.children.entry(root).or_default() += time;
            }
            Some(times)
        })
    }

    /// This process and its descendants, parents first.
    fn with_descendants(&mut self) -> Option<Vec<u32>> {
        self.update()?;
        let mut unvisited: Vec<(u32, u32)> = self.parents.iter().map(|(process, parent)| (*process, *parent)).collect();
        let mut tree_pids = vec![proc::self_process_id()?];
        let mut index = 0;
        while let Some(&parent) = tree_pids.get(index) {
            // Removing each entry guarantees termination even if the parent links form a cycle.
            tree_pids
                .extend(unvisited.extract_if(.., |(_, its_parent)| *its_parent == parent).map(|(process, _)| process));
            index += 1;
        }
        Some(tree_pids)
    }

    /// The children of a process, as of [`CHILDREN_AGE_MAX`] ago or later.
    fn children_of(&mut self, parent: u32) -> Vec<u32> {
        if self.read_at.is_none_or(|read_at| read_at.elapsed() > CHILDREN_AGE_MAX) {
            self.update();
        }
        self.parents.iter().filter(|(_, its_parent)| **its_parent == parent).map(|(process, _)| *process).collect()
    }

    /// Adds new processes and removes those that have exited.
    fn update(&mut self) -> Option<()> {
        if self.read_at.is_none_or(|read_at| read_at.elapsed() > LIST_AGE_MAX) {
            self.parents.clear();
        }
        self.read_at = Some(Instant::now());
        let running = proc::process_ids()?;
        self.parents.retain(|process, _| running.contains(process));
        for process in running {
            if let Entry::Vacant(entry) = self.parents.entry(process)
                && let Some(stat) = ProcessStat::of(process)
            {
                entry.insert(stat.parent);
            }
        }
        Some(())
    }
}

/// The resident bytes of a process and its descendants. Pages shared after a fork count once. Shared memory is
/// excluded, since the store accounts for it.
pub fn tree_bytes(process: u32) -> u64 {
    if is_portable() {
        return usage::of_tree(process).map_or(0, |tree| tree.memory_bytes);
    }
    bytes_of(tree_of(process, |_| true))
}

fn bytes_of(tree: Vec<u32>) -> u64 {
    let resident = |process| ProcessStatus::of(process)?.anonymous_bytes_max();
    match tree[..] {
        [only] => resident(only).unwrap_or(0),
        _ => {
            tree.into_iter().filter_map(|process| proc::proportional_bytes(process).or_else(|| resident(process))).sum()
        }
    }
}

/// The CPU time that a process and its descendants have used.
#[doc(hidden)]
pub fn tree_cpu_time(process: u32) -> Duration {
    if is_portable() {
        return usage::of_tree(process).map_or(Duration::ZERO, |tree| tree.cpu_time);
    }
    tree_of(process, |_| true).into_iter().filter_map(ProcessStat::of).map(|stat| stat.cpu_time).sum()
}

/// A process and its descendants, without the branches that begin at one that is not included.
fn tree_of(process: u32, is_included: impl Fn(&u32) -> bool) -> Vec<u32> {
    let mut tree = vec![process];
    let mut index = 0;
    while let Some(&parent) = tree.get(index).filter(|_| index < TREE_MAX) {
        tree.extend(children_of(parent).into_iter().filter(&is_included));
        index += 1;
    }
    tree
}

fn children_of(parent: u32) -> Vec<u32> {
    static LIST: LazyLock<Mutex<ProcessList>> = LazyLock::new(Mutex::default);
    if proc::lists_children() { proc::children_of(parent) } else { LIST.lock().children_of(parent) }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_process_that_has_ended_leaves_the_list() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let mut list = ProcessList::default();
        list.update().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        list.update().unwrap();
        assert!(!list.parents.contains_key(&child.id()));
    }

    #[test]
    fn a_child_process_is_counted() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let tree_pids = ProcessList::default().with_descendants().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(tree_pids.contains(&child.id()), "{tree_pids:?} without {}", child.id());
    }

    #[test]
    fn a_child_is_found_among_all_processes() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let children = ProcessList::default().children_of(proc::self_process_id().unwrap());
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(children.contains(&child.id()), "{children:?} without {}", child.id());
    }

    fn times(total: u64, children: &[(u32, u64)]) -> CpuTimes {
        let children = children.iter().map(|(child, seconds)| (*child, Duration::from_secs(*seconds))).collect();
        CpuTimes { total: Duration::from_secs(total), children }
    }

    fn meter() -> UsageMeter {
        UsageMeter { times: times(10, &[(5, 4)]), total_percent: 7.0, ..UsageMeter::start() }
    }

    #[test]
    fn a_second_of_cpu_time_in_two_seconds_is_half_of_a_core() {
        let mut meter = meter();
        meter.add(meter.measured_at + Duration::from_secs(2), times(14, &[(5, 5), (6, 2)]));
        assert_eq!((meter.total_percent, meter.child_percents), (200.0, [(5, 50.0), (6, 100.0)].into()));
    }

    #[test]
    fn consecutive_measurements_share_one_interval() {
        let mut meter = meter();
        meter.add(meter.measured_at + Duration::from_millis(1), times(11, &[]));
        assert_eq!(meter.total_percent, 7.0);
    }

    #[test]
    fn the_shares_of_workers_add_up_to_their_process() {
        assert_eq!([600, 200].map(|outputs| share_of(1_000, outputs, 800, 2)), [700, 300]);
        assert_eq!([600, 200].map(|outputs| share_of(400, outputs, 800, 2)), [300, 100]);
    }
}
