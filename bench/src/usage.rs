//! CPU time and memory of processes, from `/proc`. A process that has exited counts as zero.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

/// The kernel counts CPU time in these units: 100 per second on every Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// The resources that a measurement used.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct ResourceUsage {
    /// The CPU seconds of all processes.
    pub(crate) cpu_s: f64,
    /// The sum of the peak memory of all processes.
    pub(crate) peak_rss_mb: u64,
}

/// Measures the resources of this process and all its descendants.
pub(crate) struct Meter {
    ticks: BTreeMap<u32, u64>,
}

impl Meter {
    /// Starts measuring, and resets the peaks of memory.
    pub(crate) fn start() -> Meter {
        let pids = tree(std::process::id());
        for pid in &pids {
            // This fails for a process that has just exited, and on kernels without this file. The peak then covers
            // the process's whole lifetime.
            let _ = fs::write(format!("/proc/{pid}/clear_refs"), "5");
        }
        Meter { ticks: pids.into_iter().map(|pid| (pid, ticks(pid).unwrap_or(0))).collect() }
    }

    /// Returns the resources that were used since the start.
    pub(crate) fn stop(self) -> ResourceUsage {
        let pids = tree(std::process::id());
        let used = pids.iter().map(|pid| {
            let before = self.ticks.get(pid).copied().unwrap_or(0);
            ticks(*pid).unwrap_or(before).saturating_sub(before)
        });
        let cpu_s = used.sum::<u64>() as f64 / TICKS_PER_SECOND;
        let peak = pids.iter().filter_map(|pid| status_bytes(*pid, "VmHWM:")).sum::<u64>();
        ResourceUsage { cpu_s, peak_rss_mb: peak / 1_000_000 }
    }
}

/// The CPU time of a process so far, in seconds.
pub(crate) fn cpu_seconds(pid: u32) -> Option<f64> {
    Some(ticks(pid)? as f64 / TICKS_PER_SECOND)
}

/// The resident memory of a process in bytes.
pub(crate) fn resident_bytes(pid: u32) -> Option<u64> {
    status_bytes(pid, "VmRSS:")
}

/// The peak of a process's resident memory in bytes since a [`Meter`] was last started.
pub(crate) fn peak_bytes(pid: u32) -> Option<u64> {
    status_bytes(pid, "VmHWM:")
}

fn status_bytes(pid: u32, field: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(field))?;
    value.trim().strip_suffix("kB")?.trim().parse::<u64>().ok().map(|kib| kib * 1024)
}

/// The fields of `/proc/PID/stat` after the process's name, which may contain spaces and brackets. The first is the
/// state.
fn stat(pid: u32) -> Option<Vec<String>> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, after_name) = stat.rsplit_once(')')?;
    Some(after_name.split_whitespace().map(str::to_owned).collect())
}

/// The CPU time of a process and of the children that it has waited for.
fn ticks(pid: u32) -> Option<u64> {
    let stat = stat(pid)?;
    // utime, stime, cutime, cstime
    stat.get(11..15)?.iter().map(|field| field.parse::<u64>().ok()).sum()
}

/// A process and all its descendants.
pub(crate) fn tree(root: u32) -> BTreeSet<u32> {
    let mut children: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        if let Some(parent) = stat(pid).and_then(|stat| stat.get(1)?.parse().ok()) {
            children.entry(parent).or_default().push(pid);
        }
    }
    let mut found = BTreeSet::from([root]);
    let mut pending = vec![root];
    while let Some(pid) = pending.pop() {
        for &child in children.get(&pid).into_iter().flatten() {
            if found.insert(child) {
                pending.push(child);
            }
        }
    }
    found
}

/// The start time of a process in clock ticks, which detects pid reuse.
pub(crate) fn start_time(pid: u32) -> Option<u64> {
    stat(pid)?.get(19)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_tree_contains_a_child_until_it_exits() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let pid = child.id();
        assert!(tree(std::process::id()).contains(&pid));
        assert!(start_time(pid).is_some());
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(!tree(std::process::id()).contains(&pid));
    }

    #[test]
    fn cpu_time_and_peak_memory_are_measured() {
        let pid = std::process::id();
        let before = ticks(pid).unwrap();
        let meter = Meter::start();
        let started = std::time::Instant::now();
        let mut block = vec![0_u8; 32 << 20];
        let mut round = 0_u8;
        // Other programs may use the CPU most of the time.
        while ticks(pid).unwrap() < before + 5 {
            assert!(started.elapsed().as_secs() < 60);
            round = round.wrapping_add(1);
            block.fill(round);
        }
        let used = meter.stop();
        assert!(used.cpu_s >= 0.03, "{used:?}");
        assert!(used.peak_rss_mb >= 32, "{used:?}");
        assert!(resident_bytes(pid).unwrap() <= peak_bytes(pid).unwrap());
        drop(block);
    }
}
