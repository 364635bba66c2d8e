//! Fair-share simulation: clients compete for the real scheduler and workers, without faults. They differ in weight,
//! task duration and graph shape, and each saturates the cluster.
//!
//! A run checks that each client gets its share of thread time, that no thread idles, and that a new client's task
//! starts within the duration of the longest task.

mod cluster;

use self::cluster::{DELAY_US, FairShareCluster, GraphShape, Workload};
use crate::rng::Rng;

const SECOND_US: u64 = 1_000_000;

/// Runs the cluster of a seed. Returns the largest difference between a client's share and its use, in percent of the
/// cluster. An error describes the violated property.
pub fn run_seed(seed: u64) -> Result<u64, String> {
    let mut rng = Rng::new(seed);
    let (workers, nthreads) = (rng.between(1, 6) as u32, 1 << rng.below(3));
    let shortest_us = 5_000 << rng.below(11);
    let load = |rng: &mut Rng| Workload {
        weight: rng.between(1, 4) as u32,
        run_us: shortest_us << rng.below(7),
        shape: [GraphShape::Map, GraphShape::Chains, GraphShape::OneInput, GraphShape::Resource][rng.below(4) as usize],
    };
    let loads: Vec<Workload> = (0..rng.between(2, 3)).map(|_| load(&mut rng)).collect();
    let cluster = FairShareCluster::new(rng, workers, nthreads);
    check(cluster, &loads).map_err(|problem| format!("{problem}: {workers} workers of {nthreads} threads, {loads:?}"))
}

fn check(mut cluster: FairShareCluster, loads: &[Workload]) -> Result<u64, String> {
    let longest_us = loads.iter().map(Workload::run_us_max).max().unwrap_or(0);
    for load in loads {
        cluster.add_client(*load);
        cluster.run_for(3 * longest_us.max(SECOND_US));
    }
    let span_us = (20 * longest_us).max(5 * SECOND_US);
    let before = cluster.used_us();
    cluster.run_for(span_us);
    let percent = |(after, before): (u64, u64)| (after - before) * 100 / (span_us * cluster.threads);
    let used: Vec<u64> = cluster.used_us().into_iter().zip(before).map(percent).collect();
    let weights: u32 = loads.iter().map(|load| load.weight).sum();
    let shares: Vec<u64> = loads.iter().map(|load| u64::from(load.weight * 100 / weights)).collect();
    let error = used.iter().zip(&shares).map(|(used, share)| used.abs_diff(*share)).max().unwrap_or(0);
    // Long tasks are counted in whole threads.
    let error_max = if longest_us < SECOND_US / 10 { 5 } else { 10 + 100 / cluster.threads };
    if error > error_max || used.iter().sum::<u64>() < 95 {
        return Err(format!("the clients use {used:?} percent, and their shares are {shares:?}"));
    }
    cluster.add_client(Workload { weight: 1, run_us: 1_000, shape: GraphShape::Single });
    cluster.run_for(longest_us + 4 * DELAY_US);
    if cluster.used_us().last() == Some(&0) {
        return Err(format!("the task of a new client has not begun after {longest_us} us"));
    }
    Ok(error)
}

#[cfg(test)]
mod tests {
    use super::run_seed;

    #[test]
    fn clients_get_their_shares_and_a_new_one_waits_for_one_task() {
        let failures: Vec<_> = (0..20).filter_map(|seed| Some((seed, run_seed(seed).err()?))).collect();
        assert_eq!(failures, [], "replay: sim shares --seed SEED");
    }
}
