//! Tests of cores and devices.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::env::{Env, assignment, task};
use crate::allocation::{CORES, GPU, declare_devices};
use crate::ids::Attempt;
use crate::spec::{Amount, Requirements, Resources};
use crate::splitmix::SplitMix64;
use crate::wire::{Assignment, PinKind};
use crate::worker::{Effect, PinChange};

fn with_devices(nthreads: u32, count: u64) -> Env {
    let mut resources = Resources::new();
    declare_devices(&mut resources, &(0..count).map(|id| id.to_string()).collect::<Vec<_>>());
    Env::with_resources(nthreads, 10, 1_000, resources)
}

/// A task with these cores and thousandths of devices.
fn request(index: u32, cores: u64, gpu: u64) -> Assignment {
    let resources = [(CORES.to_owned(), Amount::whole(cores)), (GPU.to_owned(), Amount(gpu))];
    let resources = resources.into_iter().filter(|(_, amount)| amount.0 > 0).collect();
    let requirements = Some(Arc::new(Requirements { resources, ..Requirements::default() }));
    Assignment { requirements, ..assignment(index, &[]) }
}

/// The tasks that were dispatched since the last call, with their devices.
fn started(env: &mut Env) -> Vec<(u32, Vec<usize>)> {
    let effects = env.take_effects();
    let executions = effects.iter().filter_map(|effect| match effect {
        Effect::Execute(execution) => Some(execution),
        _ => None,
    });
    let devices = |task, attempt| env.worker.allocation(task, attempt).map_or_else(Vec::new, |it| it.devices.clone());
    executions.map(|execution| (execution.task.index, devices(execution.task, execution.attempt))).collect()
}

/// Two devices, of which the tasks 0 and 2 use half of one each, while task 4 waits for a whole one.
fn fragmented() -> Env {
    let mut env = with_devices(8, 2);
    (0..4).for_each(|index| env.assign(request(index, 0, 500)));
    assert_eq!(started(&mut env), [(0, vec![0]), (1, vec![0]), (2, vec![1]), (3, vec![1])]);
    env.executed(1, 1);
    env.executed(3, 1);
    env.assign(request(4, 0, 1000));
    assert_eq!(started(&mut env), []);
    env
}

#[test]
fn fractions_do_not_starve_a_task_that_needs_a_whole_device() {
    let mut env = fragmented();
    (5..7).for_each(|index| env.assign(request(index, 0, 500)));
    assert_eq!(started(&mut env), [(5, vec![1])]);
    env.executed(0, 1);
    assert_eq!(started(&mut env), [(4, vec![0])]);
}

#[test]
fn a_reservation_does_not_block_tasks_that_a_suspended_one_may_wait_for() {
    let mut env = fragmented();
    (5..7).for_each(|index| env.assign(request(index, 0, 500)));
    env.suspended(2, 1);
    env.suspended(0, 1);
    assert_eq!(started(&mut env), [(5, vec![1]), (6, vec![0])]);
}

#[test]
fn a_cancelled_task_loses_its_reservation() {
    let mut env = fragmented();
    (5..7).for_each(|index| env.assign(request(index, 0, 500)));
    env.cancel(4, 1);
    assert_eq!(started(&mut env), [(5, vec![1]), (6, vec![0])]);
}

#[test]
fn only_dependents_prefer_the_device_of_a_pinned_output() {
    let mut env = with_devices(2, 2);
    env.assign(request(0, 0, 1000));
    env.change_pin(PinChange { task: task(0), attempt: Attempt(1), kind: Some(PinKind::Local) });
    env.take();
    env.executed(0, 1);
    env.assign(request(1, 0, 1000));
    assert_eq!(started(&mut env), [(1, vec![1])]);
    env.executed(1, 1);
    env.assign(Assignment { inputs: assignment(2, &[(0, &[])]).inputs, ..request(2, 0, 1000) });
    assert_eq!(started(&mut env), [(2, vec![0])]);
}

#[test]
fn small_tasks_do_not_overtake_one_with_several_cores() {
    let mut env = Env::new(4);
    env.compute(0, &[]);
    env.assign(request(1, 4, 0));
    env.compute(2, &[]);
    assert_eq!(started(&mut env), [(0, vec![])]);
    env.executed(0, 1);
    assert_eq!(started(&mut env), [(1, vec![])]);
    env.suspended(1, 1);
    assert_eq!(started(&mut env), [(2, vec![])]);
}

#[test]
fn random_requests_all_run_and_overcommit_nothing() {
    for seed in 0..100 {
        let mut random = SplitMix64::new(seed);
        let mut below = |limit: u64| random.next_u64() % limit;
        let (nthreads, device_count) = (1 + below(6), 1 + below(3));
        let mut env = with_devices(nthreads as u32, device_count);
        let (mut waiting, mut running) = (BTreeMap::new(), Vec::<(u32, u64, u64, Vec<usize>)>::new());
        for step in 0.. {
            match below(8) {
                0..4 if step < 80 => {
                    let gpu = [0, 250, 500, 600, 1000, 1500, 3000][below(7) as usize].min(device_count * 1000);
                    let cores = below(2) * below(nthreads + 1);
                    waiting.insert(step, (cores.max(1), gpu));
                    env.assign(request(step, cores, gpu));
                }
                4 if let Some((index, _)) = waiting.pop_first() => env.cancel(index, 1),
                action if !running.is_empty() => {
                    let (index, ..) = running.swap_remove(below(running.len() as u64) as usize);
                    if action == 5 { env.failed(index, 1) } else { env.executed(index, 1) }
                }
                _ if step >= 80 => break,
                _ => {}
            }
            for (index, devices) in started(&mut env) {
                let (slots, gpu) = waiting.remove(&index).unwrap();
                assert_eq!(devices.len() as u64, gpu.div_ceil(1000), "seed {seed}");
                running.push((index, slots, gpu.min(1000), devices));
            }
            assert!(running.iter().map(|entry| entry.1).sum::<u64>() <= nthreads, "seed {seed}");
            for device in 0..device_count as usize {
                let users = running.iter().filter(|entry| entry.3.contains(&device));
                assert!(users.map(|entry| entry.2).sum::<u64>() <= 1000, "seed {seed}");
            }
            assert!(waiting.is_empty() || !running.is_empty(), "seed {seed}: tasks wait on an idle worker");
        }
    }
}
