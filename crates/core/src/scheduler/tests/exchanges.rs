//! Tests of the totals of exchanges.

use std::num::NonZeroU32;

use super::env::{Env, spec, task};
use crate::ids::WorkerId;
use crate::protocol::ExchangeEvent::{self, Fetched, Loaded, Spilled};
use crate::protocol::{ExchangeStats, Input, WorkerMessage};
use crate::spec::{PartOf, TaskSpec};

fn read(index: u32, part: u32, writes: &[u32]) -> TaskSpec {
    let mut spec = spec(index, writes);
    spec.options.part = Some(PartOf { index: part, of: NonZeroU32::new(3).unwrap(), from: 0 });
    spec
}

fn report(env: &mut Env, events: &[ExchangeEvent]) {
    env.input(Input::FromWorker { worker: WorkerId(1), message: WorkerMessage::ExchangeEvents(events.to_vec()) });
}

#[test]
fn totals_include_early_spills_and_repeated_transfers_but_each_partition_once() {
    let mut env = Env::new(&[1]);
    env.submit(vec![spec(0, &[]), spec(1, &[])]);
    report(&mut env, &[Spilled { cut: task(1), nbytes: 1 }]);
    env.submit((0..3).map(|part| read(2 + part, part, &[0, 1])).collect());
    report(&mut env, &[Spilled { cut: task(0), nbytes: 2 }, Loaded { join: task(99), nbytes: 1 }]);
    for (index, nbytes) in [(2, 10), (3, 500), (4, 20), (3, 500)] {
        report(&mut env, &[Fetched { join: task(index), nbytes: 5 }, Loaded { join: task(index), nbytes }]);
    }
    env.take();
    let stats = env.scheduler.exchanges.stats();
    let expected = ExchangeStats {
        sources: 2,
        partitions: 3,
        partitions_loaded: 3,
        nbytes: 530,
        sent_bytes: 20,
        spilled_bytes: 3,
        largest_bytes: 500,
        median_bytes: 20,
        ..stats[0].clone()
    };
    assert_eq!(stats, [expected]);
}

#[test]
fn only_the_last_exchanges_are_kept() {
    let mut env = Env::new(&[1]);
    for first in (0..101).map(|number| 3 * number) {
        env.submit(vec![spec(first, &[]), spec(first + 1, &[]), read(first + 2, 0, &[first, first + 1])]);
        report(&mut env, &[Loaded { join: task(first + 2), nbytes: 1 }]);
    }
    env.take();
    let stats = env.scheduler.exchanges.stats();
    assert_eq!((stats.len(), stats[0].first_cut), (100, 3));
}
