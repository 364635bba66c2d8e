//! Incremental lane assignment for the live task stream.
//!
//! A task is placed on the lane that became free most recently before the task started. Adjacent short tasks on a lane
//! are merged into one bar, whose maximum length grows with the number of lanes. So the number of bars per second is
//! bounded, however many tasks finish.

use std::collections::BTreeMap;

use crate::api::Bar;

/// The bar rate, per second, above which short tasks are merged.
const BARS_PER_SECOND: u64 = 4_000;
/// The minimum length up to which a bar absorbs further tasks, in microseconds.
const MERGE_US_MIN: u64 = 5_000;
/// The total number of lanes above which each worker gets only one.
const LANES_MAX: u64 = 2_000;

/// A task that has ended.
#[derive(Clone, Copy, Debug)]
pub struct EndedTask {
    /// The number of the task's worker.
    pub worker: u32,
    /// The number of the task's function.
    pub function: u32,
    /// The time of the end, in microseconds since 1970.
    pub ended_us: u64,
    /// The run time, in microseconds.
    pub run_us: u64,
    /// True if the attempt has failed.
    pub is_failed: bool,
}

/// A bar into which further tasks may be merged.
#[derive(Clone, Copy, Debug)]
struct OpenBar {
    from_us: u64,
    until_us: u64,
    function: u32,
    /// The run time by which `function` leads, in a weighted majority vote.
    lead_us: u64,
    count: u32,
    run_us: u64,
    failed: u32,
}

#[derive(Clone, Debug, Default)]
struct Lane {
    free_from_us: u64,
    open: Option<OpenBar>,
}

/// The lanes of all workers.
#[derive(Debug, Default)]
pub struct Lanes {
    workers: BTreeMap<u32, Vec<Lane>>,
    merge_window_us: u64,
    /// The finished bars, with their start times in microseconds since 1970.
    bars: Vec<(u64, Bar)>,
}

impl Lanes {
    /// Sets the workers, each with its number of threads.
    pub fn set_workers(&mut self, workers: impl Iterator<Item = (u32, u32)> + Clone) {
        let threads: u64 = workers.clone().map(|(_, threads)| u64::from(threads.max(1))).sum();
        let is_one_lane_each = threads > LANES_MAX;
        let lanes = if is_one_lane_each { workers.clone().count() as u64 } else { threads };
        self.merge_window_us = (lanes * 1_000_000 / BARS_PER_SECOND).max(MERGE_US_MIN);
        let mut old = std::mem::take(&mut self.workers);
        for (worker, threads) in workers {
            let count = if is_one_lane_each { 1 } else { threads.max(1) as usize };
            let mut lanes = old.remove(&worker).unwrap_or_default();
            lanes.resize(count, Lane::default());
            self.workers.insert(worker, lanes);
        }
    }

    /// Adds a task. Tasks of workers that are not known are omitted.
    pub fn add(&mut self, task: EndedTask) {
        let Some(lanes) = self.workers.get_mut(&task.worker) else { return };
        let started_us = task.ended_us.saturating_sub(task.run_us);
        // Prefer the lane that became free most recently. If none is free, use the one that becomes free first.
        let order = |lane: &Lane| match started_us.checked_sub(lane.free_from_us) {
            Some(idle_us) => (0, idle_us),
            None => (1, lane.free_from_us),
        };
        let Some((number, lane)) = lanes.iter_mut().enumerate().min_by_key(|(_, lane)| order(lane)) else { return };
        let from_us = started_us.max(lane.free_from_us);
        let until_us = task.ended_us.max(from_us);
        lane.free_from_us = until_us;
        match &mut lane.open {
            Some(open) if until_us.saturating_sub(open.from_us) <= self.merge_window_us => open.merge(&task, until_us),
            open => {
                let bar = OpenBar {
                    from_us,
                    until_us,
                    function: task.function,
                    lead_us: task.run_us,
                    count: 1,
                    run_us: task.run_us,
                    failed: u32::from(task.is_failed),
                };
                let closed = open.replace(bar);
                self.bars.extend(closed.map(|closed| closed.close(task.worker, number as u32)));
            }
        }
    }

    /// Returns the bars since the last call, with start times relative to `from_us`.
    pub fn take(&mut self, from_us: u64) -> Vec<Bar> {
        for (worker, lanes) in &mut self.workers {
            for (number, lane) in (0..).zip(lanes) {
                self.bars.extend(lane.open.take().map(|open| open.close(*worker, number)));
            }
        }
        let make_relative = |(started_us, mut bar): (u64, Bar)| {
            bar.2 = started_us as i64 - from_us as i64;
            bar
        };
        self.bars.drain(..).map(make_relative).collect()
    }
}

impl OpenBar {
    fn merge(&mut self, task: &EndedTask, until_us: u64) {
        self.until_us = until_us;
        self.count += 1;
        self.run_us += task.run_us;
        self.failed += u32::from(task.is_failed);
        // Boyer-Moore majority vote: if one function has more than half of the time, it ends up in `function`.
        if task.function == self.function {
            self.lead_us += task.run_us;
        } else if task.run_us > self.lead_us {
            (self.function, self.lead_us) = (task.function, task.run_us - self.lead_us);
        } else {
            self.lead_us -= task.run_us;
        }
    }

    fn close(self, worker: u32, lane: u32) -> (u64, Bar) {
        let length_us = self.until_us - self.from_us;
        (self.from_us, Bar(worker, lane, 0, length_us, self.function, self.count, self.run_us, self.failed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    fn lanes(threads: &[u32]) -> Lanes {
        let mut lanes = Lanes::default();
        lanes.set_workers((0..).zip(threads.iter().copied()));
        lanes
    }

    fn task(ended_us: u64, run_us: u64) -> EndedTask {
        EndedTask { worker: 0, function: 0, ended_us, run_us, is_failed: false }
    }

    #[test]
    fn tasks_that_ran_at_the_same_time_are_on_different_lanes() {
        let mut lanes = lanes(&[2]);
        lanes.add(task(3 * SECOND, 2 * SECOND));
        lanes.add(task(3 * SECOND, SECOND));
        let bars = lanes.take(SECOND);
        assert_eq!(
            bars,
            [Bar(0, 0, 0, 2 * SECOND, 0, 1, 2 * SECOND, 0), Bar(0, 1, 1_000_000, SECOND, 0, 1, SECOND, 0)]
        );
    }

    #[test]
    fn a_task_without_a_free_lane_is_shown_shorter() {
        let mut lanes = lanes(&[1]);
        lanes.add(task(2 * SECOND, SECOND));
        lanes.add(task(3 * SECOND, 2 * SECOND));
        assert_eq!(lanes.take(0).last(), Some(&Bar(0, 0, 2_000_000, SECOND, 0, 1, 2 * SECOND, 0)));
    }

    #[test]
    fn short_tasks_become_one_bar() {
        let mut lanes = lanes(&[1]);
        (1..=100).for_each(|number| lanes.add(task(SECOND + number * 10, 10)));
        assert_eq!(lanes.take(SECOND), [Bar(0, 0, 0, 1_000, 0, 100, 1_000, 0)]);
    }

    #[test]
    fn a_bar_of_many_has_the_function_that_took_most_of_the_time() {
        let mut lanes = lanes(&[1]);
        for (number, function, run_us) in [(1, 7, 100), (2, 8, 900), (3, 7, 100)] {
            lanes.add(EndedTask { function, ..task(SECOND + number * 1_000, run_us) });
        }
        assert_eq!(lanes.take(SECOND)[0].4, 8);
    }

    #[test]
    fn a_thousand_workers_have_one_lane_each() {
        let mut lanes = lanes(&[8; 1_000]);
        (0..8).for_each(|_| lanes.add(task(2 * SECOND, SECOND)));
        assert!(lanes.take(0).iter().all(|bar| bar.1 == 0));
    }
}
