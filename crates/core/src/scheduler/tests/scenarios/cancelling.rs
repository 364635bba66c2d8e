//! Scenarios of tasks that are cancelled while they run or wait.

use super::super::env::{intermediate, spec, task};
use super::harness::{Scenario, with_resources};
use crate::ids::{ClientId, JobId, TaskId};
use crate::protocol::Input;
use crate::scheduler::TaskState;
use crate::wire::FromClient;

#[test]
fn cancelling_a_running_task_notifies_worker_and_client() {
    let mut scenario = Scenario::new(&[1]);
    scenario.discarding_effects(|scenario| scenario.submit(vec![spec(0, &[]), spec(1, &[0]), spec(2, &[])]));
    scenario.cancel(&[0]);
    let lines = scenario.take();
    assert!(lines.contains(&"w1 < cancel 0#1".to_owned()), "{lines:?}");
    assert!(lines.contains(&"c0 < failed 0: was cancelled".to_owned()), "{lines:?}");
    assert!(lines.contains(&"c0 < failed 1: was cancelled".to_owned()), "{lines:?}");
    assert!(!lines.iter().any(|line| line.contains("failed 2")), "{lines:?}");
    assert_eq!((scenario.state(0), scenario.state(1)), (TaskState::Erred, TaskState::Erred));
    // The worker could not stop the task, and nobody wants the output.
    scenario.finish(1, 0, 1);
    scenario.expect(&["w1 < free 0"]);
}

#[test]
fn cancelling_a_finished_task_keeps_its_output() {
    let mut scenario = Scenario::new(&[1]);
    scenario.discarding_effects(|scenario| {
        scenario.submit(vec![spec(0, &[])]);
        scenario.finish(1, 0, 1);
    });
    scenario.cancel(&[0]);
    scenario.expect(&[]);
    assert_eq!(scenario.holders(0), [1]);
}

#[test]
fn failure_racing_with_a_cancel_changes_nothing() {
    let mut scenario = Scenario::new(&[1]);
    scenario.discarding_effects(|scenario| {
        scenario.submit(vec![spec(0, &[])]);
        scenario.cancel(&[0]);
    });
    scenario.fail(1, 0, 1);
    scenario.expect(&[]);
    assert_eq!(scenario.state(0), TaskState::Erred);
}

#[test]
fn inputs_needed_only_by_a_cancelled_task_are_released() {
    let mut scenario = Scenario::new(&[1]);
    scenario.discarding_effects(|scenario| {
        scenario.submit(vec![intermediate(0, &[]), spec(1, &[0])]);
        scenario.finish(1, 0, 1);
    });
    scenario.cancel(&[1]);
    let mut lines = scenario.take();
    lines.sort();
    assert_eq!(lines, ["c0 < failed 1: was cancelled", "w1 < cancel 1#1", "w1 < free 0"]);
}

#[test]
fn cancelling_a_job_leaves_other_jobs_alone() {
    let mut scenario = Scenario::new(&[1]);
    scenario.discarding_effects(|scenario| {
        scenario.input(Input::ClientJoined { client: ClientId(1) });
        scenario.submit(vec![spec(0, &[]), spec(1, &[]), spec(2, &[1])]);
        scenario.finish(1, 0, 1);
    });
    // Another client cannot cancel the job or its tasks.
    scenario.input(Input::FromClient { client: ClientId(1), message: FromClient::CancelJob { job: JobId(0) }.into() });
    scenario
        .input(Input::FromClient { client: ClientId(1), message: FromClient::Cancel { tasks: vec![task(1)] }.into() });
    scenario.expect(&[]);
    scenario.client(FromClient::CancelJob { job: JobId(0) });
    let lines = scenario.take();
    assert!(lines.contains(&"c0 < failed 1: was cancelled".to_owned()), "{lines:?}");
    assert!(lines.contains(&"c0 < failed 2: was cancelled".to_owned()), "{lines:?}");
    assert_eq!(
        (scenario.state(0), scenario.state(1), scenario.state(2)),
        (TaskState::Memory, TaskState::Erred, TaskState::Erred)
    );
}

#[test]
fn task_sent_ahead_of_a_cancelled_one_is_recalled() {
    let mut scenario = Scenario::new(&[1]);
    scenario.submit(vec![spec(0, &[]), spec(1, &[0])]);
    scenario.expect(&["w1 < compute 0#1", "w1 < compute 1#1"]);
    scenario.cancel(&[0]);
    let mut lines = scenario.take();
    lines.sort();
    let expected =
        ["c0 < failed 0: was cancelled", "c0 < failed 1: was cancelled", "w1 < cancel 0#1", "w1 < cancel 1#1"];
    assert_eq!(lines, expected);
}

#[test]
fn subtasks_of_a_cancelled_task_are_admitted_at_the_limit() {
    let mut scenario = Scenario::with(&[], |config| config.tasks_max = 2);
    let from_nested_client = |message: FromClient| Input::FromClient { client: ClientId(1), message: message.into() };
    let gpu = [("gpu", 1000)];
    scenario.discarding_effects(|scenario| {
        scenario.join(1, 2, &gpu);
        scenario.input(Input::ClientJoined { client: ClientId(1) });
        scenario.input(from_nested_client(FromClient::ForTasks));
        scenario.input(from_nested_client(FromClient::OpenJob { name: "tasks on w1".into(), token: 0 }));
        scenario.submit(vec![with_resources(spec(0, &[]), &gpu), with_resources(spec(1, &[]), &gpu)]);
        scenario.cancel(&[0]);
    });
    // Task 1 was sent to the worker, where it waits until the cancelled task frees the resource.
    assert_eq!(scenario.processing_on(1), Some((1, 1)));
    let mut nested = spec(0, &[]);
    nested.task = TaskId::new(JobId(1), 0);
    scenario.input(from_nested_client(FromClient::Submit {
        job: JobId(1),
        token: 1,
        kinds: vec![],
        tasks: vec![nested],
    }));
    scenario.expect(&["w1 < compute 0#1"]);
}

#[test]
fn cancelled_work_can_be_resubmitted_as_a_new_task() {
    let mut scenario = Scenario::new(&[1]);
    scenario.discarding_effects(|scenario| {
        scenario.submit(vec![spec(0, &[])]);
        scenario.cancel(&[0]);
        scenario.release(&[0]);
    });
    assert_eq!(scenario.state(0), TaskState::Forgotten);
    scenario.submit(vec![spec(1, &[])]);
    scenario.expect(&["w1 < compute 1#1"]);
    scenario.finish(1, 0, 1);
    scenario.expect(&["w1 < free 0"]);
    scenario.finish(1, 1, 1);
    scenario.expect(&["c0 < finished 1"]);
}
