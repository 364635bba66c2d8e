//! Tests of the memory that shuffle reads reserve for their parts, and of their resistance to stealing.

use super::env::{Env, assignment, part_of_8, task};
use crate::protocol::ExchangeEvent;
use crate::wire::Assignment;

const MB: u64 = 1_000_000;

fn worker(nthreads: u32, memory_limit: u64) -> Env {
    let mut env = Env::with(nthreads, 10, 100 * MB);
    env.limit_memory(memory_limit);
    env
}

/// Assigns a task that takes the part with its own index, of one megabyte, from an output on worker 1.
fn assign_read(env: &mut Env, index: u32) {
    let mut read = Assignment { part: Some(part_of_8(index, 0)), ..assignment(index, &[(0, &[1])]) };
    read.inputs[0].nbytes = MB;
    env.assign(read);
}

fn deliver(env: &mut Env, part: u32) {
    env.fetched_parts(1, &[(0, part, Some(MB))]);
}

#[test]
fn the_next_read_is_prefetched_alone_and_a_third_waits_for_memory() {
    let mut env = worker(1, 8 * MB);
    (1..=3).for_each(|index| assign_read(&mut env, index));
    deliver(&mut env, 1);
    deliver(&mut env, 2);
    env.expect(&["fetch 0/1 from 1", "fetch 0/2 from 1", "run 1#1 (0/1)"]);
    env.executed(1, 1);
    env.expect(&["free 0/1", "> finished 1#1: 10 bytes in 7", "fetch 0/3 from 1", "run 2#1 (0/2)"]);
}

#[test]
fn a_read_that_exceeds_the_limit_is_admitted_alone() {
    let mut env = worker(2, MB / 2);
    (1..=2).for_each(|index| assign_read(&mut env, index));
    deliver(&mut env, 1);
    env.expect(&["fetch 0/1 from 1", "run 1#1 (0/1)"]);
    env.cancel(1, 1);
    assert!(env.take_effects().len() == 2 && env.worker.fetches_len() == 1);
}

#[test]
fn a_suspended_read_does_not_block_the_reads_that_it_may_wait_for() {
    let mut env = worker(1, MB);
    (1..=2).for_each(|index| assign_read(&mut env, index));
    deliver(&mut env, 1);
    env.expect(&["fetch 0/1 from 1", "run 1#1 (0/1)"]);
    env.suspended(1, 1);
    assert_eq!(env.worker.fetches_len(), 1);
}

#[test]
fn a_deferred_read_whose_holder_has_gone_is_handed_back() {
    let mut env = worker(1, MB);
    (1..=3).for_each(|index| assign_read(&mut env, index));
    env.lose_peer(1);
    env.fetched_parts(1, &[(0, 1, None)]);
    env.take_effects();
    assert_eq!(env.worker.assignments_len(), 0);
}

#[test]
fn a_read_with_fetched_parts_is_stolen_only_after_a_long_wait() {
    for is_delayed in [false, true] {
        let mut env = worker(1, 8 * MB);
        env.compute(7, &[]);
        assign_read(&mut env, 1);
        deliver(&mut env, 1);
        env.steal(1, 1);
        env.tick(199_000);
        env.expect(&["run 7#1 ()", "fetch 0/1 from 1"]);
        if is_delayed {
            env.tick(1_000);
            env.expect(&["free 0/1", "> gives 1#1"]);
        } else {
            env.executed(7, 1);
            env.tick(1_000);
            env.expect(&["> finished 7#1: 10 bytes in 7", "run 1#1 (0/1)", "> keeps 1#1"]);
        }
        assert!(!env.worker.needs_ticks());
    }
}

#[test]
fn a_deferred_read_is_stolen_at_once() {
    let mut env = worker(1, MB);
    (1..=2).for_each(|index| assign_read(&mut env, index));
    env.steal(2, 1);
    env.expect(&["fetch 0/1 from 1", "> gives 2#1"]);
}

#[test]
fn parts_count_as_fetched_even_if_their_read_has_gone() {
    let mut env = worker(1, 0);
    assign_read(&mut env, 1);
    env.cancel(1, 1);
    deliver(&mut env, 1);
    env.take_effects();
    let mut events = Vec::new();
    (0..2).for_each(|_| env.worker.take_exchange_events(&mut events));
    assert_eq!(events, [ExchangeEvent::Fetched { join: task(1), nbytes: MB }]);
}
