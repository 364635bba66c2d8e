//! The scheduler's state machine in isolation, in this process. [`sim::bench`] simulates its clients and workers.

use std::collections::BTreeMap;

use sim::bench::MergeBench;

use super::BENCH;
use crate::measure::{BenchPlan, Repeat};
use crate::report::{BenchReport, ResultLine, STARLING, eprint_line};

struct MachineCase {
    name: &'static str,
    tasks: u32,
    /// The number of workers, if it is not that of the plan.
    workers: Option<u32>,
    /// The reference case: this case should have the same cost per task.
    flat_with: Option<&'static str>,
}

const CASES: &[MachineCase] = &[
    MachineCase { name: "core-10k", tasks: 10_000, workers: None, flat_with: None },
    MachineCase { name: "core-1m", tasks: 1_000_000, workers: None, flat_with: Some("core-10k") },
    MachineCase { name: "core-1m-w1000", tasks: 1_000_000, workers: Some(1_000), flat_with: Some("core-1m") },
    MachineCase { name: "core-5m", tasks: 5_000_000, workers: None, flat_with: Some("core-10k") },
];

/// Measures the selected cases.
pub(super) fn run(plan: &BenchPlan, report: &mut BenchReport) {
    let mut least: BTreeMap<&str, f64> = BTreeMap::new();
    for &MachineCase { name, tasks: full, workers, flat_with } in CASES.iter().filter(|case| plan.wants(case.name)) {
        eprint_line(format_args!("{BENCH}: {name}"));
        let n = if plan.quick { full.min(200_000) } else { full };
        let workers = workers.unwrap_or(plan.workers);
        let merge = MergeBench { tasks: n, workers, threads: plan.threads, is_recorded: false };
        let mut repeat = Repeat::start(plan.runs, plan.budget());
        let mut wrong = None;
        while repeat.wants_more() && wrong.is_none() {
            match merge.run() {
                Ok(cost) => repeat.add(cost.us_per_task),
                Err(error) => wrong = Some(error),
            }
        }
        let size = if n == full { String::new() } else { format!("at {n} tasks instead of {full}") };
        let measured = repeat.finish();
        // The ratio uses the fastest runs: background load only slows runs down, and short runs most.
        let flatness = measured.values.iter().copied().reduce(f64::min).and_then(|quickest| {
            least.insert(name, quickest);
            Some((flat_with?, quickest / least.get(flat_with?)?))
        });
        let mut line = ResultLine::new(BENCH, name, STARLING, "us/task", &measured)
            .wrong(wrong.is_some())
            .with("workers", workers)
            .note(size)
            .note("time in Scheduler::handle for a merge graph, from submission to release; cpu_s and peak include the driver")
            .note(wrong.unwrap_or_default());
        if let Some((other, ratio)) = flatness {
            line = line.with_figure("flatness", ratio).note(format!("flatness is this min over that of {other}"));
        }
        report.push(line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_case_is_listed_before_the_cases_that_use_it() {
        for (at, case) in CASES.iter().enumerate() {
            let before = &CASES[..at];
            assert!(case.flat_with.is_none_or(|other| before.iter().any(|case| case.name == other)), "{}", case.name);
        }
    }
}
