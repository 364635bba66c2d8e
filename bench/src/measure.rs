//! Repetition of a benchmark case: the number of runs, their time budget, and their median.

use std::time::{Duration, Instant};

use crate::usage::{Meter, ResourceUsage};

/// The options that all measurements have in common.
#[derive(Clone, Debug)]
pub(crate) struct BenchPlan {
    pub(crate) runs: u32,
    pub(crate) quick: bool,
    pub(crate) workers: u32,
    pub(crate) threads: u32,
    /// The memory limit of each worker in bytes; `None` lets the worker detect it.
    pub(crate) worker_memory: Option<u64>,
    /// A case is measured if its name contains one of these strings, or if there are none.
    pub(crate) only: Vec<String>,
    pub(crate) started: Instant,
}

/// A `--quick` run starts no case after this time, so that it ends within 60 seconds.
const QUICK_TOTAL: Duration = Duration::from_secs(52);

impl BenchPlan {
    /// True if the case is to be measured.
    pub(crate) fn is_selected(&self, case: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|text| case.contains(text.as_str()))
    }

    /// The time for all runs of one case. A run that has started is not interrupted.
    pub(crate) fn budget(&self) -> Duration {
        if self.quick { Duration::from_millis(2500).min(self.remaining()) } else { Duration::from_secs(45) }
    }

    /// The time for all runs of one case of a peer. Peers have many more cases in total.
    pub(crate) fn peer_budget(&self) -> Duration {
        if self.quick { Duration::from_millis(700) } else { Duration::from_secs(30) }
    }

    /// The timeout of one run.
    pub(crate) fn timeout(&self) -> Duration {
        if self.quick {
            Duration::from_secs(10).min(self.remaining()).max(Duration::from_secs(1))
        } else {
            Duration::from_secs(180)
        }
    }

    /// True if there is no time left for another case.
    pub(crate) fn is_out_of_time(&self) -> bool {
        self.quick && self.remaining().is_zero()
    }

    fn remaining(&self) -> Duration {
        QUICK_TOTAL.saturating_sub(self.started.elapsed())
    }

    /// The number of tasks that run at the same time.
    pub(crate) fn parallelism(&self) -> u32 {
        self.workers * self.threads
    }
}

/// The results of a case's runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurements {
    /// One value per run.
    pub(crate) values: Vec<f64>,
    /// The resources that all runs together used.
    pub(crate) used: ResourceUsage,
}

/// The runs of a case that is being measured.
pub(crate) struct Repeat {
    runs: u32,
    budget: Duration,
    started: Instant,
    meter: Meter,
    values: Vec<f64>,
}

impl Repeat {
    /// Starts a measurement of up to `runs` runs within `budget`.
    pub(crate) fn start(runs: u32, budget: Duration) -> Repeat {
        Repeat { runs, budget, meter: Meter::start(), started: Instant::now(), values: Vec::new() }
    }

    /// True for the first run, and while more runs are requested and the next is expected to fit the budget.
    pub(crate) fn should_continue(&self) -> bool {
        let done = self.values.len() as u32;
        if done == 0 {
            return true;
        }
        let elapsed = self.started.elapsed();
        done < self.runs && elapsed + elapsed / done <= self.budget
    }

    /// Records the value of a finished run.
    pub(crate) fn add(&mut self, value: f64) {
        self.values.push(value);
    }

    /// Ends the measurement.
    pub(crate) fn finish(self) -> Measurements {
        Measurements { values: self.values, used: self.meter.stop() }
    }
}

/// The middle value, or the mean of the two middle values. `None` without values.
pub(crate) fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => None,
        length if length % 2 == 1 => Some(sorted[middle]),
        _ => Some((sorted[middle - 1] + sorted[middle]) / 2.0),
    }
}

/// The value that is not exceeded by this share of the values, from 0 to 1. `None` without values.
pub(crate) fn percentile(values: &[f64], fraction: f64) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let last = sorted.len().checked_sub(1)?;
    Some(sorted[((sorted.len() as f64 * fraction) as usize).min(last)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_an_odd_an_even_and_no_number_of_values() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), Some(2.5));
        assert_eq!(median(&[]), None);
    }

    #[test]
    fn a_percentile_is_one_of_the_values() {
        let values: Vec<f64> = (0..100).map(f64::from).collect();
        assert_eq!(percentile(&values, 0.5), Some(50.0));
        assert_eq!(percentile(&values, 0.99), Some(99.0));
        assert_eq!(percentile(&values, 1.0), Some(99.0));
        assert_eq!(percentile(&[], 0.5), None);
    }

    #[test]
    fn an_exhausted_budget_still_allows_the_first_run() {
        let mut repeat = Repeat::start(5, Duration::ZERO);
        assert!(repeat.should_continue());
        repeat.add(1.0);
        assert!(!repeat.should_continue());
        assert_eq!(repeat.finish().values, [1.0]);
    }

    #[test]
    fn runs_stop_at_the_requested_count() {
        let mut repeat = Repeat::start(2, Duration::from_secs(3600));
        let mut runs = 0;
        while repeat.should_continue() {
            repeat.add(0.0);
            runs += 1;
        }
        assert_eq!(runs, 2);
    }

    #[test]
    fn only_selected_cases_are_measured() {
        let mut plan = BenchPlan {
            runs: 1,
            quick: true,
            workers: 2,
            threads: 1,
            worker_memory: None,
            only: Vec::new(),
            started: Instant::now(),
        };
        assert!(plan.is_selected("merge-10k"));
        plan.only = vec!["chain".into(), "core".into()];
        assert!(!plan.is_selected("merge-10k"));
        assert!(plan.is_selected("core-1m"));
    }
}
