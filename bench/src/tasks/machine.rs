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
    reference_case: Option<&'static str>,
}

const CASES: &[MachineCase] = &[
    MachineCase { name: "core-10k", tasks: 10_000, workers: None, reference_case: None },
    MachineCase { name: "core-1m", tasks: 1_000_000, workers: None, reference_case: Some("core-10k") },
    MachineCase { name: "core-1m-w1000", tasks: 1_000_000, workers: Some(1_000), reference_case: Some("core-1m") },
    MachineCase { name: "core-5m", tasks: 5_000_000, workers: None, reference_case: Some("core-10k") },
];

/// Measures the selected cases.
pub(super) fn run(plan: &BenchPlan, report: &mut BenchReport) {
    let mut fastest_by_case: BTreeMap<&str, f64> = BTreeMap::new();
    for &MachineCase { name, tasks: full_size, workers, reference_case } in
        CASES.iter().filter(|case| plan.is_selected(case.name))
    {
        eprint_line(format_args!("{BENCH}: {name}"));
        let n = if plan.quick { full_size.min(200_000) } else { full_size };
        let workers = workers.unwrap_or(plan.workers);
        let merge = MergeBench { tasks: n, workers, threads: plan.threads, is_recorded: false };
        let mut repeat = Repeat::start(plan.runs, plan.budget());
        let mut failure = None;
        while repeat.should_continue() && failure.is_none() {
            match merge.run() {
                Ok(cost) => repeat.add(cost.us_per_task),
                Err(error) => failure = Some(error),
            }
        }
        let size = if n == full_size { String::new() } else { format!("at {n} tasks instead of {full_size}") };
        let measured = repeat.finish();
        // The ratio uses the fastest runs: background load only slows runs down, and short runs most.
        let flatness = measured.values.iter().copied().reduce(f64::min).and_then(|fastest| {
            fastest_by_case.insert(name, fastest);
            Some((reference_case?, fastest / fastest_by_case.get(reference_case?)?))
        });
        let mut line = ResultLine::new(BENCH, name, STARLING, "us/task", &measured)
            .wrong(failure.is_some())
            .with("workers", workers)
            .note(size)
            .note("time in Scheduler::apply for a merge graph, from submission to release; cpu_s and peak include the driver")
            .note(failure.unwrap_or_default());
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
        for (index, case) in CASES.iter().enumerate() {
            let before = &CASES[..index];
            assert!(
                case.reference_case.is_none_or(|other| before.iter().any(|case| case.name == other)),
                "{}",
                case.name
            );
        }
    }
}
