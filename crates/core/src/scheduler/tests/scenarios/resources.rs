//! Scenarios of abstract resources and restrictions.

use super::super::env::{spec, task};
use super::harness::{Scenario, restricted_to, with_resources};
use crate::explain::Why;
use crate::scheduler::TaskState;

const ONE_GPU: [(&str, u64); 1] = [("gpu", 1000)];

fn with_gpus(amounts: &[u64]) -> Scenario {
    let mut scenario = Scenario::new(&[]);
    scenario.discarding_effects(|scenario| {
        for (worker, amount) in (1..).zip(amounts) {
            scenario.join(worker, 4, &[("gpu", *amount)]);
        }
    });
    scenario
}

#[test]
fn a_worker_is_never_given_more_than_its_resources_allow() {
    let mut scenario = with_gpus(&[2000]);
    scenario.submit((0..5).map(|index| with_resources(spec(index, &[]), &ONE_GPU)).collect());
    scenario.expect(&["w1 < compute 0#1", "w1 < compute 1#1"]);
    scenario.finish(1, 0, 1);
    scenario.expect(&["w1 < compute 2#1", "c0 < finished 0"]);
    scenario.fail(1, 1, 1);
    scenario.expect(&["w1 < compute 3#1", "c0 < failed 1: failed: it broke"]);
    scenario.finish(1, 2, 1);
    scenario.finish(1, 3, 1);
    scenario.finish(1, 4, 1);
    assert_eq!(scenario.scheduler.counts().get(TaskState::Memory), 4);
}

#[test]
fn fractional_resources_add_up_without_rounding() {
    let mut scenario = Scenario::new(&[]);
    scenario.discarding_effects(|scenario| scenario.join(1, 12, &[("gpu", 1000)]));
    scenario.submit((0..12).map(|index| with_resources(spec(index, &[]), &[("gpu", 100)])).collect());
    assert_eq!(scenario.take().len(), 10);
    assert_eq!(scenario.scheduler.counts().get(TaskState::Queued), 2);
}

#[test]
fn task_waits_for_a_worker_with_its_resource() {
    let mut scenario = with_gpus(&[500]);
    scenario.join(2, 1, &[("disk", 9000)]);
    scenario.submit(vec![with_resources(spec(0, &[]), &ONE_GPU)]);
    scenario.expect(&[]);
    assert_eq!(scenario.state(0), TaskState::NoWorker);
    let Why::NoWorker { obstacles, .. } = scenario.scheduler.explain(task(0)).why else { panic!("another reason") };
    assert_eq!(obstacles.len(), 2);
    scenario.join(3, 1, &ONE_GPU);
    scenario.expect(&["w3 < compute 0#1"]);
    // The task waits again when that worker is gone.
    scenario.lose(3);
    assert_eq!(scenario.state(0), TaskState::NoWorker);
    scenario.expect(&[]);
}

#[test]
fn tasks_go_to_workers_with_their_resources() {
    let mut scenario = Scenario::new(&[]);
    scenario.discarding_effects(|scenario| {
        scenario.join(1, 4, &[("gpu", 1000)]);
        scenario.join(2, 4, &[("disk", 1000)]);
    });
    scenario.submit(vec![with_resources(spec(0, &[]), &[("disk", 1000)]), with_resources(spec(1, &[]), &ONE_GPU)]);
    let mut lines = scenario.take();
    lines.sort();
    assert_eq!(lines, ["w1 < compute 1#1", "w2 < compute 0#1"]);
    scenario.submit(vec![with_resources(spec(2, &[]), &[("gpu", 1000), ("disk", 1000)])]);
    assert_eq!(scenario.state(2), TaskState::NoWorker);
}

#[test]
fn tasks_are_spread_over_the_workers_that_have_a_resource() {
    let mut scenario = with_gpus(&[4000, 4000]);
    scenario.discarding_effects(|scenario| {
        scenario.submit((0..8).map(|index| with_resources(spec(index, &[]), &ONE_GPU)).collect())
    });
    let at_first = (0..8).filter(|index| scenario.processing_on(*index).map(|at| at.0) == Some(1)).count();
    assert_eq!(at_first, 4);
}

#[test]
fn an_input_is_fetched_to_where_the_resource_is() {
    let mut scenario = Scenario::new(&[1]);
    scenario.discarding_effects(|scenario| {
        scenario.join(2, 1, &ONE_GPU);
        scenario.scatter(0, 1_000_000_000, &[1]);
    });
    scenario.submit(vec![with_resources(spec(1, &[0]), &ONE_GPU)]);
    scenario.expect(&["w2 < compute 1#1"]);
}

#[test]
fn unrestricted_tasks_do_not_queue_behind_restricted_ones() {
    let mut scenario = with_gpus(&[1000]);
    scenario.submit(vec![
        with_resources(spec(0, &[]), &ONE_GPU),
        with_resources(spec(1, &[]), &ONE_GPU),
        spec(2, &[]),
        spec(3, &[]),
    ]);
    let mut lines = scenario.take();
    lines.sort();
    assert_eq!(lines, ["w1 < compute 0#1", "w1 < compute 2#1", "w1 < compute 3#1"]);
    assert_eq!(scenario.state(1), TaskState::Queued);
}

#[test]
fn a_resource_goes_to_the_task_of_the_highest_priority() {
    let mut scenario = with_gpus(&[1000]);
    scenario.discarding_effects(|scenario| scenario.submit(vec![with_resources(spec(0, &[]), &ONE_GPU)]));
    scenario.submit(
        (1..4)
            .map(|index| {
                let mut spec = with_resources(spec(index, &[]), &ONE_GPU);
                spec.options.priority = if index == 2 { 5 } else { 0 };
                spec
            })
            .collect(),
    );
    scenario.expect(&[]);
    scenario.finish(1, 0, 1);
    scenario.expect(&["w1 < compute 2#1", "c0 < finished 0"]);
    scenario.finish(1, 2, 1);
    scenario.expect(&["w1 < compute 1#1", "c0 < finished 2"]);
}

#[test]
fn cancelled_task_releases_its_resource() {
    for is_cancelled in [false, true] {
        let mut scenario = with_gpus(&[1000]);
        scenario.discarding_effects(|scenario| {
            scenario.submit(vec![with_resources(spec(0, &[]), &ONE_GPU), with_resources(spec(1, &[]), &ONE_GPU)])
        });
        if is_cancelled {
            scenario.cancel(&[0]);
            scenario.expect(&["w1 < cancel 0#1", "w1 < compute 1#1", "c0 < failed 0: was cancelled"]);
        } else {
            scenario.release(&[0]);
            scenario.expect(&["w1 < cancel 0#1", "w1 < compute 1#1"]);
        }
        scenario.release(&[1]);
        scenario.expect(&["w1 < cancel 1#1"]);
        scenario.submit(vec![with_resources(spec(2, &[]), &ONE_GPU)]);
        scenario.expect(&["w1 < compute 2#1"]);
    }
}

#[test]
fn lost_worker_does_not_affect_resources_of_others() {
    let mut scenario = with_gpus(&[1000, 1000]);
    scenario.discarding_effects(|scenario| {
        scenario.submit((0..2).map(|index| with_resources(spec(index, &[]), &ONE_GPU)).collect())
    });
    let lost = scenario.processing_on(0).unwrap().0;
    let other = 3 - lost;
    scenario.lose(lost);
    scenario.expect(&[]);
    scenario.finish(other, 1, 1);
    let expected = format!("w{other} < compute 0#2");
    scenario.expect(&[expected.as_str(), "c0 < finished 1"]);
}

#[test]
fn retry_acquires_the_resource_again() {
    let mut scenario = with_gpus(&[1000]);
    let mut retried_spec = with_resources(spec(0, &[]), &ONE_GPU);
    retried_spec.options.retries = 1;
    scenario.discarding_effects(|scenario| scenario.submit(vec![retried_spec, with_resources(spec(1, &[]), &ONE_GPU)]));
    scenario.fail(1, 0, 1);
    assert_eq!(
        [scenario.processing_on(0), scenario.processing_on(1)].iter().flatten().count(),
        1,
        "one has the resource"
    );
    let (index, attempt) = if scenario.processing_on(0).is_some() { (0, 2) } else { (1, 1) };
    scenario.finish(1, index, attempt);
    assert_eq!([scenario.processing_on(0), scenario.processing_on(1)].iter().flatten().count(), 1);
}

#[test]
fn an_impossible_requirement_is_refused() {
    let mut scenario = Scenario::new(&[1]);
    scenario.submit(vec![restricted_to(spec(0, &[]), &[""], false)]);
    let lines = scenario.take();
    assert!(lines[0].starts_with("c0 < rejected: task 0.0 cannot be accepted"), "{lines:?}");
    assert_eq!(scenario.state(0), TaskState::Forgotten);
}

#[test]
fn a_restricted_task_waits_for_its_worker() {
    let mut scenario = Scenario::new(&[1]);
    scenario.submit(vec![restricted_to(spec(0, &[]), &["w7"], false), spec(1, &[])]);
    scenario.expect(&["w1 < compute 1#1"]);
    assert_eq!(scenario.state(0), TaskState::NoWorker);
    scenario.join(7, 1, &[]);
    scenario.expect(&["w7 < compute 0#1"]);
}
