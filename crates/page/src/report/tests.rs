use starling_core::ids::{Attempt, JobId, KindId, TaskId, Time, WorkerId};
use starling_core::task_stream::{StreamFailure, StreamWorker, TaskOutcome, TaskRecord};

use super::*;

fn record(index: u32, kind: u64, ended: u64, run_us: u64, outcome: TaskOutcome) -> TaskRecord {
    TaskRecord {
        task: TaskId::new(JobId(1), index),
        kind: KindId(kind),
        worker: WorkerId(7),
        attempt: Attempt(1),
        ended: Time(ended),
        run_us,
        nbytes: 1024,
        outcome,
    }
}

fn stream() -> TaskStream {
    let name = |name: &str, nthreads| StreamWorker { worker: WorkerId(7), name: name.to_owned(), nthreads };
    TaskStream {
        records: vec![
            record(0, 1, 1_500, 400, TaskOutcome::Finished),
            record(1, 1, 2_000, 900, TaskOutcome::Finished),
            // The scheduler received the following completions at the same time.
            record(2, 2, 3_000, 500, TaskOutcome::Finished),
            record(3, 2, 3_000, 600, TaskOutcome::Finished),
            record(4, 2, 3_000, 700, TaskOutcome::Finished),
            record(5, 2, 3_000, 0, TaskOutcome::Failed),
        ],
        kinds: [(KindId(1), "crate::load"), (KindId(2), "</script><b>&\"'")]
            .map(|(kind, name)| (kind, name.to_owned()))
            .into(),
        workers: [(WorkerId(7), name("<worker>", 2))].into(),
        failures: vec![StreamFailure { number: 5, message: "task <x> failed: \"no\"".to_owned() }],
        began_us: 1_000,
        ended_us: 3_000,
        ..TaskStream::default()
    }
}

fn recorded() -> Recorded {
    build(&stream(), &RecordedVitals::default(), 1_700_000_000_000)
}

#[test]
fn names_in_a_report_cannot_inject_markup() {
    let page = crate::with_data(&recorded()).unwrap();
    let found = ["</script><b>", "<worker>", "<x>"].map(|text| page.contains(text));
    assert_eq!(found, [false; 3]);
}

#[test]
fn the_sums_are_those_of_the_tasks() {
    let recorded = recorded();
    let load = &recorded.overview.functions[&1];
    assert_eq!(
        (load.name.as_str(), load.finished, load.run_us, load.run_us_max, load.nbytes),
        ("crate::load", 2, 1_300, 900, 2_048)
    );
}

#[test]
fn a_failed_attempt_counts_for_its_worker() {
    let recorded = recorded();
    assert_eq!((recorded.by_worker[&7].finished, recorded.by_worker[&7].failed), (5, 1));
}

#[test]
fn a_failure_has_the_time_of_its_task() {
    let longer = TaskStream { ended_us: 10_000, ..stream() };
    assert_eq!(build(&longer, &RecordedVitals::default(), 100).overview.events[0].at_ms, 93);
}

#[test]
fn tasks_reported_together_are_laid_out_sequentially() {
    let mut rows = recorded().overview.bars.rows;
    rows.sort_by_key(|bar| (bar.1, bar.2));
    let expected = [
        Bar(7, 0, 100, 400, 1, 1, 400, 0),
        Bar(7, 0, 900, 500, 0, 1, 500, 0),
        Bar(7, 0, 1_400, 600, 0, 1, 600, 0),
        Bar(7, 0, 2_000, 0, 0, 1, 0, 1),
        Bar(7, 1, 100, 900, 1, 1, 900, 0),
        Bar(7, 1, 1_300, 700, 0, 1, 700, 0),
    ];
    assert_eq!(rows, expected);
}

#[test]
fn the_busy_threads_add_up_to_the_work() {
    let history = recorded().overview.history;
    // There were 3.1 ms of work in 2 ms.
    let mean = history.iter().map(|sample| sample.busy).sum::<f32>() / history.len() as f32;
    assert!((mean - 1.55).abs() < 0.01, "{mean}");
}

#[test]
fn an_empty_recording_gives_a_report() {
    let recorded = build(&TaskStream::default(), &RecordedVitals::default(), 0);
    assert!(crate::with_data(&recorded).unwrap().contains("\"functions\":{}"));
}
