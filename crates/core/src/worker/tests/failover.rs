//! Tests of a worker that loses its scheduler and registers again, at another scheduler or at the same one.

use super::env::{Env, assignment, needs, task};
use crate::ids::Attempt;
use crate::wire::{Assignment, FromWorker, INVENTORY_MAX, PinKind, ToWorker};
use crate::worker::{Effect, Event, Outcome, PinChange};

/// The third attempt of a task, whose inputs come from their second attempts.
fn third_attempt(index: u32, inputs: &[(u32, &[u32])]) -> Assignment {
    let mut assignment = Assignment { attempt: Attempt(3), ..assignment(index, inputs) };
    assignment.inputs.iter_mut().for_each(|input| input.attempt = Attempt(2));
    assignment
}

#[test]
fn pin_is_reported_to_each_scheduler_until_its_attempt_unpins_it() {
    let mut env = Env::new(1);
    let change = |attempt, kind| PinChange { task: task(0), attempt: Attempt(attempt), kind };
    env.assign(third_attempt(0, &[]));
    env.change_pin(change(3, Some(PinKind::Local)));
    env.executed(0, 3);
    env.take();
    env.lose_scheduler();
    env.change_pin(change(2, None));
    env.registered();
    env.expect(&["> pinned 0", "> has 0#3 10; runs "]);
    env.change_pin(change(3, None));
    env.expect(&["free 0", "> unpinned 0"]);
}

#[test]
fn inventory_lists_outputs_with_their_attempts() {
    let mut env = Env::new(1);
    env.stored(8);
    env.assign(third_attempt(0, &[]));
    env.executed(0, 3);
    env.assign(third_attempt(1, &[(8, &[]), (9, &[1])]));
    env.fetched(1, &[(9, Some(11))]);
    env.failed(1, 3);
    env.take();
    env.lose_scheduler();
    env.expect(&[]);
    env.registered();
    env.expect(&["> has 0#3 10, 8#0 10, 9#2 11; runs "]);
    env.free(9);
    env.compute(2, &[(0, &[]), (8, &[])]);
    env.expect(&["free 9", "run 2#1 (0 8)"]);
}

#[test]
fn inventory_reflects_the_last_write() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.executed(0, 1);
    env.stored(0);
    env.stored(1);
    env.assign(third_attempt(1, &[]));
    // Task 2 is cancelled, but its result replaces the output that was fetched in the meantime.
    env.compute(2, &[]);
    env.compute(3, &[(2, &[1])]);
    env.fetched(1, &[(2, Some(10))]);
    env.cancel(2, 1);
    env.event(Event::Executed {
        task: task(2),
        attempt: Attempt(1),
        run_us: 7,
        outcome: Outcome::Stored { nbytes: 12, inline: None },
    });
    env.failed(3, 1);
    env.take();
    env.lose_scheduler();
    env.registered();
    env.expect(&["> has 0#0 10, 1#3 10, 2#1 12; runs "]);
}

#[test]
fn fetched_output_has_the_latest_attempt_known_when_the_fetch_started() {
    let mut env = Env::with(1, 1, 1_000);
    env.compute(0, &[(9, &[1])]);
    let with_input_attempt = |attempt, index, holder: &[u32]| {
        let mut assignment = assignment(index, &[(8, holder)]);
        assignment.inputs[0].attempt = Attempt(attempt);
        assignment
    };
    [with_input_attempt(4, 1, &[2]), with_input_attempt(5, 2, &[2]), with_input_attempt(3, 3, &[2])]
        .into_iter()
        .for_each(|it| env.assign(it));
    env.fetched(1, &[(9, None)]);
    env.expect(&["fetch 9 from 1", "> missing for 0#1: 9 not at 1", "fetch 8 from 2"]);
    env.assign(with_input_attempt(6, 4, &[3]));
    env.fetched(2, &[(8, Some(10))]);
    env.take();
    env.lose_scheduler();
    env.registered();
    env.expect(&["> has 8#5 10; runs 1#1"]);
}

#[test]
fn fetched_output_of_an_assigned_task_has_the_reported_attempt() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.assign(third_attempt(2, &[(9, &[3])]));
    env.compute(3, &[(2, &[1])]);
    env.fetched(1, &[(2, Some(10))]);
    env.take();
    env.lose_scheduler();
    env.registered();
    env.expect(&["> has 2#3 10; runs 0#1"]);
}

#[test]
fn unstarted_tasks_and_their_fetches_are_dropped() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.stored(8);
    env.compute(1, &[(8, &[])]);
    env.compute(2, &[(8, &[]), (9, &[1]), (7, &[2])]);
    env.compute(3, &[(2, &[0])]);
    env.assign(Assignment { requirements: Some(std::sync::Arc::new(needs("gpu", 1))), ..assignment(4, &[]) });
    env.free(8);
    env.expect(&["run 0#1 ()", "fetch 9 from 1", "fetch 7 from 2"]);
    env.lose_scheduler();
    env.expect(&["free 8"]);
    assert_eq!(env.worker.assignments_len(), 1);
    env.fetched(1, &[(9, Some(10))]);
    env.fetched(2, &[(7, None)]);
    env.expect(&["free 9"]);
    env.executed(0, 1);
    env.expect(&[]);
    env.registered();
    env.expect(&["> has 0#1 10; runs "]);
    env.expect_idle();
}

#[test]
fn running_task_continues_and_reports_to_the_next_scheduler() {
    let mut env = Env::new(3);
    env.stored(8);
    (0..3).for_each(|index| env.assign(third_attempt(index, &[(8, &[])])));
    env.take();
    env.lose_scheduler();
    env.registered();
    env.expect(&["> has 8#0 10; runs 0#3, 1#3, 2#3"]);
    // The running tasks keep their inputs.
    env.free(8);
    env.executed(0, 3);
    env.failed(1, 3);
    env.expect(&["> finished 0#3: 10 bytes in 7", "> failed 1#3"]);
    env.cancel(2, 3);
    env.executed(2, 3);
    env.expect(&["cancel 2#3", "free 8", "free 2"]);
    env.expect_idle();
}

#[test]
fn task_that_ends_while_disconnected_is_stored_or_forgotten() {
    let mut env = Env::new(3);
    env.compute(0, &[]);
    env.compute(1, &[]);
    env.assign(Assignment { timeout_ms: 5, ..assignment(2, &[]) });
    env.take();
    env.lose_scheduler();
    env.executed(0, 1);
    env.failed(1, 1);
    env.expect(&[]);
    env.tick(5_000);
    env.expect(&["abandon 2#1"]);
    env.registered();
    env.expect(&["> has 0#1 10; runs "]);
    // Until the thread is abandoned, nothing with the same id runs.
    env.compute_again(2, 2, &[]);
    env.expect(&[]);
    env.failed(2, 1);
    env.expect(&["run 2#2 ()"]);
}

#[test]
fn running_task_keeps_its_deadline() {
    let mut env = Env::new(1);
    env.assign(Assignment { timeout_ms: 5, ..assignment(2, &[]) });
    env.take();
    env.lose_scheduler();
    env.registered();
    env.expect(&["> has ; runs 2#1"]);
    env.tick(5_000);
    env.expect(&["abandon 2#1", "> failed 2#1"]);
}

#[test]
fn cancelled_task_is_not_reported_and_can_be_reassigned() {
    let mut env = Env::new(2);
    env.compute(0, &[]);
    env.compute(1, &[]);
    env.cancel(0, 1);
    env.cancel(1, 1);
    env.take();
    env.lose_scheduler();
    env.registered();
    env.expect(&["> has ; runs "]);
    env.compute_again(1, 5, &[]);
    env.executed(0, 1);
    env.executed(1, 1);
    env.expect(&["abandon 1#1", "free 0", "> finished 1#5: 10 bytes in 0"]);
    env.lose_scheduler();
    env.registered();
    env.expect(&["> has 1#5 10; runs "]);
}

#[test]
fn running_task_is_not_duplicated_when_it_is_reassigned() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.take();
    env.lose_scheduler();
    env.registered();
    env.expect(&["> has ; runs 0#1"]);
    env.compute_again(0, 5, &[]);
    env.cancel(0, 1);
    env.lose_scheduler();
    env.registered();
    env.expect(&["> has ; runs 0#5"]);
    env.executed(0, 1);
    env.expect(&["> finished 0#5: 10 bytes in 7"]);
}

#[test]
fn suspended_task_is_reported_and_resumes_at_the_next_scheduler() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.compute(1, &[]);
    env.suspended(0, 1);
    env.take();
    env.lose_scheduler();
    env.suspended(1, 1);
    env.expect(&[]);
    env.registered();
    env.expect(&["> has ; runs 0#1 suspended, 1#1 suspended"]);
    env.resumed(0, 1);
    env.expect(&["> resumed 0#1"]);
    env.lose_scheduler();
    env.resumed(1, 1);
    env.registered();
    env.expect(&["> has ; runs 0#1, 1#1"]);
}

#[test]
fn stored_output_of_a_running_task_is_reported_only_by_its_completion() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.compute(5, &[(0, &[1])]);
    env.fetched(1, &[(0, Some(10))]);
    env.expect(&["run 0#1 ()", "fetch 0 from 1"]);
    env.lose_scheduler();
    env.registered();
    env.expect(&["> has ; runs 0#1"]);
    // The output was fetched, and the completion would have reported it.
    env.failed(0, 1);
    env.expect(&["> failed 0#1", "> replica 0"]);
    env.lose_scheduler();
    env.registered();
    env.expect(&["> has 0#0 10; runs "]);
}

#[test]
fn released_output_is_not_in_the_inventory() {
    let mut env = Env::new(1);
    env.stored(8);
    env.compute(0, &[(8, &[])]);
    env.free(8);
    env.take();
    env.lose_scheduler();
    env.registered();
    env.expect(&["> has ; runs 0#1"]);
    env.executed(0, 1);
    env.expect(&["free 8", "> finished 0#1: 10 bytes in 7"]);
}

#[test]
fn dispatched_unstarted_task_is_dropped_when_the_executor_returns_it() {
    let mut env = Env::new(1);
    env.run_ahead(100);
    env.compute(9, &[]);
    env.executed(9, 1);
    env.stored(8);
    (0..3).for_each(|index| env.compute(index, &[(8, &[])]));
    env.take();
    env.lose_scheduler();
    env.free(8);
    env.expect(&["take back 0#1", "take back 1#1", "take back 2#1"]);
    env.recall_fails(0, 1);
    env.recall_succeeds(1, 1);
    env.expect(&[]);
    // Tasks that the executor has not returned yet belong to the next scheduler.
    env.registered();
    env.expect(&["> has 8#0 10, 9#1 10; runs 0#1, 2#1"]);
    env.recall_succeeds(2, 1);
    env.expect(&["run 2#1 (8)"]);
    env.executed(0, 1);
    env.executed(2, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7", "> finished 2#1: 10 bytes in 7"]);
}

#[test]
fn steal_request_of_the_lost_scheduler_is_dropped() {
    let mut env = Env::new(1);
    env.run_ahead(100);
    env.compute(9, &[]);
    env.executed(9, 1);
    env.compute(0, &[]);
    env.compute(1, &[]);
    env.steal(1, 1);
    env.take();
    env.lose_scheduler();
    env.registered();
    env.expect(&["take back 0#1", "take back 1#1", "> has 9#1 10; runs 0#1, 1#1"]);
    env.recall_fails(0, 1);
    env.recall_succeeds(1, 1);
    env.expect(&["run 1#1 ()"]);
    env.recall_fails(1, 1);
    env.expect(&[]);
}

#[test]
fn no_messages_pass_while_disconnected() {
    let mut env = Env::new(1);
    env.lose_scheduler();
    env.lose_scheduler();
    env.peer(1);
    env.compute(0, &[(9, &[1])]);
    env.acquire(&[(9, &[1])]);
    env.pause(true);
    env.leave_wanted();
    env.order(ToWorker::Leave);
    env.expect(&[]);
    env.expect_idle();
    // Both are reported once there is a scheduler, and again to the next one.
    for _ in 0..2 {
        env.lose_scheduler();
        env.tick(1);
        env.registered();
        env.expect(&["> has ; runs ", "> status paused=true", "> leaving"]);
    }
}

#[test]
fn second_registration_implies_a_lost_connection() {
    let mut env = Env::new(1);
    env.stored(8);
    env.compute(0, &[]);
    env.compute(1, &[]);
    env.take();
    env.registered();
    env.expect(&["> has 8#0 10; runs 0#1"]);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7"]);
    env.expect_idle();
}

#[test]
fn large_inventory_is_chunked_and_the_last_chunk_is_marked() {
    let mut env = Env::unchecked(5);
    (0..5).for_each(|index| env.compute(index, &[]));
    let outputs = 2 * INVENTORY_MAX as u32 - 3;
    (100..100 + outputs).for_each(|index| env.stored(index));
    env.take();
    env.lose_scheduler();
    env.registered();
    let chunks: Vec<_> = env
        .take_effects()
        .into_iter()
        .map(|effect| match effect {
            Effect::ToScheduler(FromWorker::Inventory(chunk)) => chunk,
            other => panic!("{other:?} was sent as well"),
        })
        .collect();
    let sizes: Vec<_> = chunks.iter().map(|it| (it.outputs.len(), it.running.len(), it.is_last)).collect();
    assert_eq!(sizes, [(INVENTORY_MAX, 0, false), (INVENTORY_MAX - 3, 3, false), (0, 2, true)]);
    let reported: Vec<u32> = chunks.iter().flat_map(|chunk| &chunk.outputs).map(|output| output.0.index).collect();
    assert_eq!(reported, (100..100 + outputs).collect::<Vec<_>>());
    let running: Vec<u32> = chunks.iter().flat_map(|chunk| &chunk.running).map(|it| it.task.index).collect();
    assert_eq!(running, [0, 1, 2, 3, 4]);
    env.worker.check_invariants();
}

#[test]
fn a_stale_failure_leaves_nothing_to_free() {
    let mut env = Env::new(1);
    env.compute(1, &[]);
    env.compute(2, &[(9, &[1])]);
    env.take();
    env.lose_scheduler();
    env.failed(1, 1);
    env.fetched(1, &[(9, None)]);
    env.expect(&[]);
    env.expect_idle();
}

#[test]
fn the_same_id_is_not_fetched_until_the_stale_fetch_has_ended() {
    let mut env = Env::new(1);
    env.compute(5, &[(9, &[1])]);
    env.take();
    env.lose_scheduler();
    env.registered();
    env.expect(&["> has ; runs "]);
    env.compute(5, &[(9, &[2])]);
    env.expect(&[]);
    assert!(!env.worker.accepts(task(9)));
    env.fetched(1, &[(9, Some(10))]);
    env.expect(&["free 9", "fetch 9 from 2"]);
    env.fetched(2, &[(9, Some(11))]);
    env.expect(&["> replica 9", "run 5#1 (9)"]);
}

#[test]
fn the_same_id_is_not_run_until_the_stale_fetch_has_ended() {
    let mut env = Env::new(2);
    env.compute(5, &[(9, &[1])]);
    env.take();
    env.lose_scheduler();
    env.registered();
    env.compute_again(9, 5, &[]);
    env.expect(&["> has ; runs "]);
    env.fetched(1, &[(9, Some(10))]);
    env.expect(&["free 9", "run 9#5 ()"]);
}

#[test]
fn stale_fetch_does_not_free_a_live_output() {
    let mut env = Env::new(1);
    env.assign(third_attempt(0, &[]));
    env.assign(third_attempt(5, &[(0, &[1])]));
    env.executed(0, 3);
    env.expect(&["run 0#3 ()", "fetch 0 from 1", "> finished 0#3: 10 bytes in 7", "run 5#3 (0)"]);
    env.failed(5, 3);
    env.take();
    env.lose_scheduler();
    // The fetched output has replaced the one that was computed here.
    env.fetched(1, &[(0, Some(11))]);
    env.expect(&[]);
    env.registered();
    env.expect(&["> has 0#2 11; runs "]);
    env.free(0);
    env.expect(&["free 0"]);
    env.expect_idle();
}

#[test]
fn stale_fetch_does_not_free_an_unreported_result() {
    let mut env = Env::new(1);
    env.assign(third_attempt(0, &[]));
    env.assign(third_attempt(5, &[(0, &[1])]));
    env.expect(&["run 0#3 ()", "fetch 0 from 1"]);
    env.lose_scheduler();
    env.fetched(1, &[(0, Some(11))]);
    env.expect(&[]);
    env.executed(0, 3);
    env.registered();
    env.expect(&["> has 0#3 10; runs "]);
    env.free(0);
    env.expect(&["free 0"]);
    env.expect_idle();
}

#[test]
fn free_waits_for_a_stale_fetch_of_the_same_output() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.compute(5, &[(0, &[1])]);
    env.executed(0, 1);
    env.executed(5, 1);
    env.take();
    env.lose_scheduler();
    env.registered();
    env.free(0);
    env.expect(&["> has 0#1 10, 5#1 10; runs "]);
    env.fetched(1, &[(0, Some(11))]);
    env.expect(&["free 0"]);
    env.expect_idle();
}

#[test]
fn an_input_that_nobody_holds_after_the_stale_fetch_is_missing() {
    let mut env = Env::new(1);
    env.compute(5, &[(9, &[1])]);
    env.take();
    env.lose_scheduler();
    env.registered();
    env.compute(6, &[(9, &[77])]);
    env.expect(&["> has ; runs "]);
    env.fetched(1, &[(9, None)]);
    env.expect(&["> missing for 6#1: 9 not at 77"]);
    env.expect_idle();
}
