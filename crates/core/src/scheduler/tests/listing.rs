//! Tests of the outputs that workers list in the registry.

use super::env::{Env, intermediate, spec, task};
use crate::ids::{ClientId, JobId, Term};
use crate::protocol::{Input, LedgerEntry};
use crate::scheduler::listing::{LISTING_AGE_MIN_US, LISTING_BYTES_MIN};
use crate::wire::{FromClient, KeptName, ToWorker};

const TICK: u64 = 50_000;
const LARGE: u64 = LISTING_BYTES_MIN;

fn keep(env: &mut Env, name: &str, wanted: &[u32]) {
    let name = KeptName::DataSet(name.to_owned());
    env.client(0, FromClient::Keep { token: 5, name, job: JobId(0), wanted: wanted.to_vec() });
}

/// Commits all proposed ledger entries.
fn commit_entries(env: &mut Env) -> Vec<LedgerEntry> {
    let entries = env.take_to_log();
    entries.iter().for_each(|entry| env.input(Input::Logged(entry.clone())));
    entries
}

#[test]
fn kept_outputs_are_listed_immediately_with_their_partitions() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[]), spec(1, &[]), spec(2, &[])]);
        env.finish(1, 0, 1);
        env.finish(2, 1, 1);
        keep(env, "a", &[1, 2, 1]);
        keep(env, "b", &[1]);
        commit_entries(env);
    });
    env.tick_after(TICK);
    env.expect(&["w2 < list 1 (0 of dataset a) (2 of dataset a) (0 of dataset b)"]);
    env.tick_after(TICK);
    env.expect(&[]);
    env.discarding_effects(|env| env.finish(1, 2, 1));
    env.tick_after(TICK);
    env.expect(&["w1 < list 2 (1 of dataset a)"]);
    env.discarding_effects(|env| {
        env.client(0, FromClient::Forget { token: 6, name: KeptName::DataSet("a".to_owned()) });
        commit_entries(env);
    });
    env.tick_after(TICK);
    env.expect(&["w1 < list 2", "w2 < list 1 (0 of dataset b)"]);
}

#[test]
fn later_replica_is_listed_too() {
    let mut env = Env::new(&[1, 1, 1]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[])]);
        env.finish(1, 0, 1);
        env.client(0, FromClient::Replicate { token: 1, tasks: vec![task(0)], copies: 2 });
        env.replica(2, 0);
    });
    env.tick_after(TICK);
    env.expect(&["w1 < list 0", "w2 < list 0"]);
}

#[test]
fn unnamed_output_is_listed_if_long_lived_and_large() {
    let mut env = Env::new(&[4]);
    env.discarding_effects(|env| {
        env.submit(
            (0..5)
                .map(|index| spec(index, &[]))
                .chain([intermediate(5, &[]), intermediate(6, &[]), spec(7, &[5, 6])])
                .collect(),
        );
        env.finish_with(1, 0, 1, 16 * 1024, 1);
        env.finish_with(1, 1, 1, 16 * 1024 + 1, 1);
        env.finish_with(1, 2, 1, LARGE, 1);
        env.finish_with(1, 3, 1, LARGE, 1);
        // Only tasks need these outputs.
        env.finish_with(1, 5, 1, LARGE - 1, 1);
        env.finish_with(1, 6, 1, LARGE, 1);
        env.tick_after(LISTING_AGE_MIN_US - 1);
        env.release(&[2]);
    });
    env.tick_after(1);
    env.expect(&["w1 < list 1, 3, 6"]);
    env.tick_after(2 * LISTING_AGE_MIN_US);
    env.expect(&[]);
}

#[test]
fn small_intermediate_outputs_are_not_listed() {
    let mut env = Env::new(&[1]);
    for index in 0..200 {
        env.discarding_effects(|env| env.submit(vec![intermediate(2 * index, &[]), spec(2 * index + 1, &[2 * index])]));
        env.finish_with(1, 2 * index, 1, 100_000, 1);
        env.finish_with(1, 2 * index + 1, 1, 100, 1);
        env.release(&[2 * index + 1]);
        env.tick_after(LISTING_AGE_MIN_US / 10);
        assert!(!env.take_to_workers().iter().any(|message| matches!(message, ToWorker::List { .. })));
    }
}

#[test]
fn kept_outputs_are_listed_again_after_a_failover() {
    let mut before = Env::new(&[1]);
    before.discarding_effects(|env| env.submit(vec![spec(0, &[]), spec(1, &[])]));
    keep(&mut before, "a", &[1, 0]);
    let entries = commit_entries(&mut before);
    let [LedgerEntry::Keep(kept)] = entries.as_slice() else { panic!("{entries:?}") };
    let mut env = Env::recovering(Term(2), |_| {});
    env.discarding_effects(|env| {
        env.input(Input::Restored(kept.clone()));
        env.join(1, 1);
        env.join(2, 1);
        env.inventory(1, &[(0, 1, 10)], &[]);
        env.inventory(2, &[(1, 1, 10)], &[]);
        env.input(Input::Recovered);
        env.input(Input::ClientLost { client: ClientId(0) });
    });
    env.tick_after(TICK);
    env.expect(&["w1 < list 0 (1 of dataset a)", "w2 < list 1 (0 of dataset a)"]);
}
