use super::env::{Env, task};
use crate::ids::Attempt;

fn seeking() -> Env {
    let mut env = Env::new(1);
    env.seek();
    env
}

#[test]
fn what_no_named_holder_has_is_looked_for_elsewhere_before_the_scheduler_is_told() {
    let mut env = seeking();
    env.compute(5, &[(0, &[1])]);
    env.expect(&["fetch 0 from 1"]);
    env.fetched(1, &[(0, None)]);
    env.expect(&["seek 0#0"]);
    env.sought(task(0), Some(10));
    env.expect(&["> replica 0", "run 5#1 (0)"]);
}

#[test]
fn what_is_not_found_elsewhere_either_is_missing_at_the_named_holders_only() {
    let mut env = seeking();
    env.compute(5, &[(0, &[1]), (1, &[])]);
    env.expect(&["fetch 0 from 1", "seek 1#0"]);
    env.gone(1);
    env.fetched(1, &[(0, None)]);
    env.expect(&["seek 0#0"]);
    env.sought(task(0), None);
    env.expect(&["> missing for 5#1: 0 not at 1"]);
    env.sought(task(1), Some(10));
    env.expect(&["free 1"]);
    env.expect_idle();
}

#[test]
fn a_holder_that_is_named_meanwhile_is_asked_and_a_later_search_is_another_one() {
    let mut env = seeking();
    env.compute(5, &[(0, &[])]);
    env.compute(6, &[(0, &[2])]);
    env.expect(&["seek 0#0"]);
    env.sought(task(0), None);
    env.expect(&["fetch 0 from 2"]);
    env.fetched(2, &[(0, None)]);
    env.expect(&["seek 0#0"]);
    env.sought(task(0), None);
    env.expect(&["> missing for 5#1: 0 not at 2", "> missing for 6#1: 0 not at 2"]);
    env.expect_idle();
}

#[test]
fn a_part_is_looked_for_as_such_and_a_wanted_copy_too() {
    let mut env = seeking();
    env.compute_part(5, 3, 0, &[(0, &[])]);
    env.acquire(&[(1, &[])]);
    env.expect(&["seek 0/3#0", "seek 1#0"]);
    env.sought(task(0).part(3), Some(2));
    env.expect(&["run 5#1 (0/3)"]);
    env.sought(task(1), None);
    env.expect(&["> not acquired 1"]);
}

#[test]
fn a_paused_worker_looks_for_nothing_until_it_goes_on() {
    let mut env = seeking();
    env.pause(true);
    env.compute(5, &[(0, &[])]);
    env.expect(&["> status paused=true"]);
    env.pause(false);
    env.expect(&["> status paused=false", "seek 0#0"]);
}

#[test]
fn what_is_found_for_a_lost_scheduler_is_dropped() {
    let mut env = seeking();
    env.compute(5, &[(0, &[])]);
    env.expect(&["seek 0#0"]);
    env.lost();
    env.registered();
    env.compute(5, &[(0, &[])]);
    env.expect(&["> has ; runs "]);
    env.sought(task(0), Some(10));
    env.expect(&["free 0", "seek 0#0"]);
    env.sought(task(0), None);
    env.expect(&["> missing for 5#1: 0 not at "]);
    env.expect_idle();
}

#[test]
fn an_output_is_of_a_try_only_while_nothing_may_write_another() {
    let mut env = seeking();
    env.compute(5, &[]);
    env.executed(5, 1);
    assert!(env.worker.holds_try(task(5), Attempt(1)) && env.worker.holds_try(task(5).part(2), Attempt(1)));
    assert!(!env.worker.holds_try(task(5), Attempt(2)) && !env.worker.holds_try(task(6), Attempt(1)));
    env.compute(6, &[]);
    env.cancel(6, 1);
    env.stored(6);
    assert!(!env.worker.holds_try(task(6), Attempt(0)), "a thread may still put its output there");
}

#[test]
fn others_are_told_of_what_is_here_until_another_scheduler_does_not_list_it_again() {
    let mut env = seeking();
    env.compute(5, &[]);
    env.executed(5, 1);
    env.stored(6);
    env.take();
    env.list(&[5, 6, 7]);
    env.expect(&["list 5#1: 10 bytes, 5 of data set a", "list 6#0: 10 bytes, 6 of data set a"]);
    env.tick(70_000_000);
    env.expect(&[]);
    env.lost();
    env.tick(70_000_000);
    env.expect(&[]);
    env.registered();
    env.take();
    env.list(&[6]);
    env.expect(&["list 6#0: 10 bytes, 6 of data set a"]);
    env.tick(70_000_000);
    assert!(env.take().contains(&"unlist 5".to_owned()));
    env.tick(70_000_000);
    assert!(!env.take().iter().any(|line| line.starts_with("unlist")));
}
