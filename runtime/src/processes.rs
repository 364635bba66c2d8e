//! Measures this process together with those that it has started, such as the processes of Python tasks.
//!
//! The figures come from `/proc`. Other systems report whole resident sets, in which shared pages count repeatedly.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::{Duration, Instant};

use crate::memory::{kib_after, resident_bytes};
use crate::os::{is_portable, usage};

/// The unit in which Linux tells processor time, in milliseconds.
const TICK_MS: u64 = 10;
/// The shortest time over which the use of the processor is measured. In a shorter one, single ticks would count much.
const PERIOD_MIN: Duration = Duration::from_millis(500);
/// The time after which the list of processes is read anew, because the system may have used a number again.
const LIST_AGE_MAX: Duration = Duration::from_secs(10);
/// The largest number of looks at the processes, if one of them ends during each.
const LOOKS_MAX: usize = 3;

/// The largest number of processes below one that are searched for further ones.
const TREE_MAX: usize = 4096;

/// The resources that processes use.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessUse {
    /// Resident bytes. Memory that the processes share counts once, and copies of files do not count.
    pub memory_bytes: u64,
    /// Processor time in percent of one core.
    pub cpu_percent: f32,
}

/// Measures this process and those that it has started, directly or not.
#[derive(Clone, Debug)]
pub struct ProcessMeter {
    /// The end of the last measurement of processor time.
    measured_at: Instant,
    /// The processor time that was used until then.
    cpu_time: Duration,
    /// The result of that measurement.
    cpu_percent: f32,
    list: ProcessList,
}

impl ProcessMeter {
    /// Begins to measure processor time. Processes that this one has started before count in the first measurement with
    /// all of their time.
    pub fn start() -> ProcessMeter {
        let cpu_time = if is_portable() {
            usage::of_tree(std::process::id()).map_or(Duration::ZERO, |tree| tree.cpu_time)
        } else {
            own_number().and_then(ProcessStat::of).map_or(Duration::ZERO, |stat| stat.cpu_time)
        };
        ProcessMeter { measured_at: Instant::now(), cpu_time, cpu_percent: 0.0, list: ProcessList::default() }
    }

    /// The memory that is in use now, and the processor time since the last call. A call within half a second of the
    /// last one gives that one's processor time again. The first call, and each one after a pause of 10 seconds, reads
    /// a file for each process of the machine.
    pub fn measure(&mut self) -> ProcessUse {
        if is_portable() {
            let Some(tree) = usage::of_tree(std::process::id()) else { return ProcessUse::default() };
            self.add(Instant::now(), tree.cpu_time);
            return ProcessUse { memory_bytes: tree.memory_bytes, cpu_percent: self.cpu_percent };
        }
        let mut memory_bytes = resident_bytes().unwrap_or(0);
        if let Some((processes, cpu_time)) = self.list.look() {
            self.add(Instant::now(), cpu_time);
            // The first one is this process.
            let is_child = |process: &&u32| self.list.parents.get(process) == processes.first();
            memory_bytes += processes.iter().filter(is_child).map(|child| tree_bytes(*child)).sum::<u64>();
        }
        ProcessUse { memory_bytes, cpu_percent: self.cpu_percent }
    }

    fn add(&mut self, now: Instant, cpu_time: Duration) {
        let passed = now.saturating_duration_since(self.measured_at);
        if passed >= PERIOD_MIN {
            let used = cpu_time.saturating_sub(self.cpu_time);
            self.cpu_percent = 100.0 * used.div_duration_f32(passed);
            (self.measured_at, self.cpu_time) = (now, cpu_time);
        }
    }
}

/// The fields of `/proc/PID/stat` that count here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ProcessStat {
    parent: u32,
    /// The processor time of the process, and of those that it had started and that have ended.
    cpu_time: Duration,
}

impl ProcessStat {
    fn of(process: u32) -> Option<ProcessStat> {
        ProcessStat::parse(&read(process, "stat")?)
    }

    fn parse(text: &str) -> Option<ProcessStat> {
        // The second field is the name of the program in parentheses, which may contain any character.
        let (_, fields) = text.rsplit_once(')')?;
        let mut fields = fields.split_whitespace().skip(1);
        let parent = fields.next()?.parse().ok()?;
        // The fields 14 to 17 of the whole text: utime, stime, cutime and cstime.
        let ticks: u64 = fields.skip(9).take(4).map(|ticks| ticks.parse::<u64>().ok()).sum::<Option<u64>>()?;
        Some(ProcessStat { parent, cpu_time: Duration::from_millis(ticks.saturating_mul(TICK_MS)) })
    }
}

/// The processes of the machine with their parents.
#[derive(Clone, Debug, Default)]
struct ProcessList {
    parents: BTreeMap<u32, u32>,
    /// The time of the last look; `None` before the first one.
    read_at: Option<Instant>,
}

impl ProcessList {
    /// This process, those that it has started, and the processor time of all of them.
    fn look(&mut self) -> Option<(Vec<u32>, Duration)> {
        // The time of a process that ends goes to its parent, which is read earlier. So the look is repeated then.
        (0..LOOKS_MAX).find_map(|_| {
            let processes = self.with_started()?;
            let times = processes.iter().map(|process| ProcessStat::of(*process).map(|stat| stat.cpu_time));
            let cpu_time = times.sum::<Option<Duration>>()?;
            Some((processes, cpu_time))
        })
    }

    /// This process, and those that it has started, directly or not. Each comes after its parent.
    fn with_started(&mut self) -> Option<Vec<u32>> {
        self.update()?;
        let mut others: Vec<(u32, u32)> = self.parents.iter().map(|(process, parent)| (*process, *parent)).collect();
        let mut found = vec![own_number()?];
        let mut at = 0;
        while let Some(&parent) = found.get(at) {
            // Each entry is taken out, so that this ends whatever the system says.
            found.extend(others.extract_if(.., |(_, its)| *its == parent).map(|(process, _)| process));
            at += 1;
        }
        Some(found)
    }

    /// Adds new processes and removes those that have ended.
    fn update(&mut self) -> Option<()> {
        if self.read_at.is_none_or(|read_at| read_at.elapsed() > LIST_AGE_MAX) {
            self.parents.clear();
        }
        self.read_at = Some(Instant::now());
        let entries = fs::read_dir("/proc").ok()?.flatten();
        let present: BTreeSet<u32> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
        self.parents.retain(|process, _| present.contains(process));
        for process in present {
            if let Entry::Vacant(place) = self.parents.entry(process)
                && let Some(stat) = ProcessStat::of(process)
            {
                place.insert(stat.parent);
            }
        }
        Some(())
    }
}

/// The number of this process in `/proc`. In a container, it may differ from the one that the process knows.
fn own_number() -> Option<u32> {
    fs::read_link("/proc/self").ok()?.to_str()?.parse().ok()
}

/// The resident bytes of a process and of those that it has started. Pages that they share after a fork count once.
/// Shared memory counts where outputs are kept, and not here.
pub fn tree_bytes(process: u32) -> u64 {
    if is_portable() {
        return usage::of_tree(process).map_or(0, |tree| tree.memory_bytes);
    }
    let mut tree = vec![process];
    let mut at = 0;
    while let Some(&parent) = tree.get(at).filter(|_| at < TREE_MAX) {
        tree.extend(children_of(parent));
        at += 1;
    }
    // The system walks all pages for the second figure.
    let resident = |process| kib_after(&read(process, "status")?, "RssAnon:");
    let share = |process| kib_after(&read(process, "smaps_rollup")?, "Pss_Anon:");
    match tree[..] {
        [only] => resident(only).unwrap_or(0),
        _ => tree.into_iter().filter_map(|process| share(process).or_else(|| resident(process))).sum(),
    }
}

fn children_of(process: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    let lists: Vec<String> =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()).collect();
    lists.iter().flat_map(|list| list.split_whitespace()).filter_map(|child| child.parse().ok()).collect()
}

fn read(process: u32, file: &str) -> Option<String> {
    // The name of a program need not be valid text.
    let text = fs::read(format!("/proc/{process}/{file}")).ok()?;
    Some(String::from_utf8_lossy(&text).into_owned())
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_name_of_a_program_may_look_like_other_fields() {
        let text = "12 (a) S 9 (b) S 7 12 12 0 -1 0 1 2 3 4 150 50 25 26 20 0 1 0";
        let expected = ProcessStat { parent: 7, cpu_time: Duration::from_millis(2_510) };
        assert_eq!(ProcessStat::parse(text), Some(expected));
    }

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
    fn a_process_that_this_one_has_started_counts() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let found = ProcessList::default().with_started().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(found.contains(&child.id()), "{found:?} without {}", child.id());
    }

    fn meter() -> ProcessMeter {
        ProcessMeter { cpu_time: Duration::from_secs(10), cpu_percent: 7.0, ..ProcessMeter::start() }
    }

    #[test]
    fn a_second_of_processor_time_in_two_seconds_is_half_of_a_core() {
        let mut meter = meter();
        meter.add(meter.measured_at + Duration::from_secs(2), Duration::from_secs(11));
        assert_eq!(meter.cpu_percent, 50.0);
    }

    #[test]
    fn a_question_right_after_another_one_gets_the_same_figure() {
        let mut meter = meter();
        meter.add(meter.measured_at + Duration::from_millis(1), Duration::from_secs(11));
        assert_eq!(meter.cpu_percent, 7.0);
    }
}
