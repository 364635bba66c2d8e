//! Tests of sent-ahead tasks, whose inputs are still being computed on the same worker.

use super::env::{Env, OWN_ID};

#[test]
fn chain_runs_without_scheduler_round_trips() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.compute(1, &[(0, &[OWN_ID])]);
    env.compute(2, &[(1, &[OWN_ID]), (1, &[OWN_ID])]);
    env.expect(&["run 0#1 ()"]);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7", "run 1#1 (0)"]);
    env.executed(1, 1);
    env.expect(&["> finished 1#1: 10 bytes in 7", "run 2#1 (1 1)"]);
    // An output that the scheduler frees goes immediately, even before the chain's last task has ended.
    env.free(0);
    env.free(1);
    env.expect(&["free 0"]);
    env.executed(2, 1);
    env.expect(&["free 1", "> finished 2#1: 10 bytes in 7"]);
}

#[test]
fn failure_hands_back_the_rest_of_the_chain() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.compute(1, &[(0, &[OWN_ID])]);
    env.compute(2, &[(1, &[OWN_ID])]);
    env.compute(3, &[]);
    env.expect(&["run 0#1 ()"]);
    env.failed(0, 1);
    env.expect(&["> failed 0#1", "> missing for 1#1: 0 not at 0", "> missing for 2#1: 1 not at 0", "run 3#1 ()"]);
    env.failed(3, 1);
    env.expect(&["> failed 3#1"]);
    env.expect_idle();
}

#[test]
fn dependents_of_a_cancelled_or_stolen_task_are_handed_back() {
    for (has_started, stolen) in [(false, false), (false, true), (true, false)] {
        let mut env = Env::new(1);
        env.compute(if has_started { 1 } else { 0 }, &[]);
        env.compute(1, &[]);
        env.compute(2, &[(1, &[OWN_ID])]);
        env.take();
        if stolen {
            env.steal(1, 1);
            env.expect(&["> gives 1#1", "> missing for 2#1: 1 not at 0"]);
        } else {
            env.cancel(1, 1);
            let expected: &[&str] = if has_started { &["cancel 1#1"] } else { &[] };
            env.expect(&[expected, &["> missing for 2#1: 1 not at 0"]].concat());
        }
        assert_eq!(env.worker.assignments_len(), usize::from(!has_started));
    }
}

#[test]
fn task_that_stays_assigned_keeps_its_dependents() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.compute(1, &[(0, &[OWN_ID])]);
    env.expect(&["run 0#1 ()"]);
    env.steal(0, 1);
    env.expect(&["> keeps 0#1"]);
    env.compute_again(0, 2, &[]);
    env.executed(0, 1);
    env.expect(&["> finished 0#2: 10 bytes in 7", "run 1#1 (0)"]);
}

#[test]
fn a_later_attempt_of_the_input_is_waited_for() {
    let mut env = Env::new(1);
    env.compute(9, &[]);
    env.compute(0, &[]);
    env.compute(1, &[(0, &[OWN_ID])]);
    env.compute_again(0, 2, &[]);
    env.expect(&["run 9#1 ()"]);
    env.executed(9, 1);
    env.executed(0, 2);
    env.expect(&["> finished 9#1: 10 bytes in 7", "run 0#2 ()", "> finished 0#2: 10 bytes in 7", "run 1#1 (0)"]);
}

#[test]
fn input_with_another_holder_is_fetched_instead_of_handed_back() {
    let mut env = Env::new(1);
    env.compute(9, &[]);
    env.compute(0, &[]);
    env.compute(1, &[(0, &[OWN_ID, 1])]);
    // The input is assigned here, and another worker has it. The task takes whichever comes first.
    env.expect(&["run 9#1 ()", "fetch 0 from 1"]);
    env.cancel(0, 1);
    env.expect(&[]);
    env.fetched(1, &[(0, None)]);
    env.expect(&["> missing for 1#1: 0 not at 1 0"]);
}

#[test]
fn an_input_that_cannot_be_fetched_is_waited_for_while_it_is_assigned_here() {
    let mut env = Env::new(1);
    env.compute(9, &[]);
    env.compute(0, &[]);
    env.compute(1, &[(0, &[1])]);
    env.expect(&["run 9#1 ()", "fetch 0 from 1"]);
    env.fetched(1, &[(0, None)]);
    env.expect(&[]);
    env.executed(9, 1);
    env.executed(0, 1);
    env.expect(&["> finished 9#1: 10 bytes in 7", "run 0#1 ()", "> finished 0#1: 10 bytes in 7", "run 1#1 (0)"]);
}

#[test]
fn an_input_that_was_cancelled_before_is_not_waited_for() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.cancel(0, 1);
    env.compute(1, &[(0, &[OWN_ID])]);
    env.expect(&["run 0#1 ()", "cancel 0#1", "> missing for 1#1: 0 not at 0"]);
}

#[test]
fn long_chain_is_handed_back_without_recursion() {
    const LINKS: u32 = 50_000;
    let mut env = Env::unchecked(1);
    env.compute(0, &[]);
    for link in 1..LINKS {
        env.compute(link, &[(link - 1, &[OWN_ID])]);
    }
    env.expect(&["run 0#1 ()"]);
    env.cancel(0, 1);
    assert_eq!(env.take().len() as u32, LINKS, "one to cancel, all others to give back");
    assert_eq!(env.worker.assignments_len(), 0);
}
