//! Tests of the autoscaler, which decides once a second on a simulated cluster.

use super::*;
use crate::ids::Time;

struct Env {
    autoscaler: Autoscaler,
    demand: Demand,
    now: Time,
}

impl Env {
    /// A cluster of idle workers with one thread. The autoscaler's prefix is `g`.
    fn new(minimum: usize, maximum: usize, workers: &[&str]) -> Env {
        let policy = ScalingPolicy { group_threads: Some(1), ..ScalingPolicy::between(minimum, maximum) };
        let mut env = Env { autoscaler: Autoscaler::new("g", 0, policy), demand: Demand::default(), now: Time(0) };
        workers.iter().for_each(|name| env.join(name));
        env
    }

    fn join(&mut self, name: &str) {
        let (node, name) = (NodeId([self.demand.workers.len() as u8; 32]), name.to_owned());
        self.demand.workers.push(WorkerLoad { node, name, nthreads: 1, idle_us: u64::MAX, ..WorkerLoad::default() });
    }

    /// Runs one decision per second, and returns the effects.
    fn run(&mut self, seconds: u64) -> Vec<String> {
        let mut effects = Vec::new();
        for _ in 0..seconds {
            self.now.0 += 1_000_000;
            let plan = self.autoscaler.decide(self.now, &self.demand);
            effects.extend(plan.stop.iter().map(|name| format!("stop {name}")));
            effects.extend(plan.start.iter().map(|name| format!("start {name}")));
            for worker in self.demand.workers.iter_mut().filter(|worker| plan.retire.contains(&worker.node)) {
                worker.is_retiring = true;
                effects.push(format!("retire {}", worker.name));
            }
        }
        effects
    }
}

const NOTHING: [&str; 0] = [];

#[test]
fn pending_groups_count_and_are_cancelled_after_the_cooldown() {
    let mut env = Env::new(1, 2, &[]);
    env.demand.threads = 9;
    assert_eq!(env.run(100), ["start g-0", "start g-1"]);
    env.demand.threads = 0;
    assert_eq!(env.run(2), NOTHING);
    assert_eq!(env.run(1), ["stop g-1"]);
}

#[test]
fn first_group_determines_the_group_size() {
    let mut env = Env::new(0, 9, &[]);
    (env.autoscaler.policy.group_threads, env.demand.threads) = (None, 4);
    assert_eq!(env.run(5), ["start g-0"]);
    env.join("g-0-0");
    env.join("g-0-1");
    assert_eq!(env.run(5), ["start g-1"]);
}

#[test]
fn a_group_is_stopped_only_after_all_its_workers_have_left() {
    let mut env = Env::new(0, 9, &["other", "g-07", "g-7-0", "g-7-1"]);
    assert_eq!(env.run(100), ["retire g-7-0", "retire g-7-1"]);
    env.demand.workers.pop();
    assert_eq!(env.run(100), NOTHING);
    env.demand.workers.pop();
    assert_eq!(env.run(1), ["stop g-7"]);
}

#[test]
fn pinned_workers_and_the_last_holder_stay_above_the_maximum() {
    for keep in [|worker: &mut WorkerLoad| worker.is_pinned = true, |worker: &mut WorkerLoad| worker.outputs = 1] {
        let mut env = Env::new(0, 0, &["g-0", "g-1"]);
        keep(&mut env.demand.workers[0]);
        assert_eq!(env.run(100), ["retire g-1"]);
    }
}

#[test]
fn enough_workers_stay_to_keep_the_outputs_in_memory() {
    let mut env = Env::new(0, 9, &["g-0", "g-1", "g-2"]);
    for (worker, nbytes) in env.demand.workers.iter_mut().zip([30, 10, 40]) {
        (worker.memory_limit, worker.outputs, worker.nbytes) = (100, 1, nbytes);
    }
    env.demand.nbytes = 80;
    assert_eq!(env.run(100), ["retire g-1"]);
}

#[test]
fn self_retiring_group_gets_a_successor() {
    let mut env = Env::new(0, 1, &["g-0"]);
    (env.demand.workers[0].is_retiring, env.demand.workers[0].outputs) = (true, 1);
    assert_eq!(env.run(100), ["start g-1"]);
}

#[test]
fn slight_drop_scales_down_much_later_than_a_steep_one() {
    let mut env = Env::new(0, 9, &["g-0", "g-1", "g-2", "g-3"]);
    env.demand.threads = 1;
    assert_eq!(env.run(4), ["retire g-3"]);
    assert_eq!(env.run(56), NOTHING);
    assert_eq!(env.run(1), ["retire g-1", "retire g-2"]);
}

#[test]
fn lost_workers_have_time_to_come_back() {
    let mut env = Env::new(1, 1, &["g-0"]);
    env.run(1);
    env.demand.workers.clear();
    assert_eq!(env.run(30), NOTHING);
    assert_eq!(env.run(1), ["stop g-0", "start g-1"]);
}

#[test]
fn failed_starts_back_off_exponentially() {
    let mut env = Env::new(1, 1, &[]);
    env.autoscaler.policy.start_timeout = Some(Duration::from_secs(1));
    assert_eq!(env.run(600).iter().filter(|effect| effect.starts_with("start")).count(), 10);
}

#[test]
fn workers_that_were_retired_too_early_double_the_cooldown() {
    let mut env = Env::new(0, 1, &["g-0"]);
    assert_eq!(env.run(4), ["retire g-0"]);
    env.demand = Demand { threads: 1, ..Demand::default() };
    assert_eq!(env.run(1), ["stop g-0", "start g-1"]);
    env.join("g-1");
    env.demand.threads = 0;
    assert_eq!(env.run(5), NOTHING);
    assert_eq!(env.run(1), ["retire g-1"]);
}

#[test]
fn a_retiring_group_that_vanishes_with_outputs_has_time_to_come_back() {
    let mut env = Env::new(0, 0, &["other", "g-1", "g-2"]);
    env.demand.workers.iter_mut().for_each(|worker| worker.outputs = 1);
    assert_eq!(env.run(1), ["retire g-1", "retire g-2"]);
    let left = env.demand.workers.split_off(1)[0].node;
    env.autoscaler.nodes_ended(|node| node == left);
    assert_eq!(env.run(1), ["stop g-1"]);
    assert_eq!(env.run(29), NOTHING);
    assert_eq!(env.run(1), ["stop g-2"]);
}

#[test]
fn idle_groups_that_end_together_retire_as_successors_join() {
    let mut env = Env::new(0, 9, &["g-0", "g-1", "g-2"]);
    for worker in &mut env.demand.workers {
        (worker.memory_limit, worker.outputs, worker.nbytes) = (100, 1, 40);
    }
    env.demand.nbytes = 120;
    assert_eq!(env.run(100), NOTHING);
    env.demand.workers.iter().for_each(|worker| env.autoscaler.group_ended(env.now, &worker.name));
    assert_eq!(env.run(100), ["start g-3", "start g-4", "start g-5"]);
    for (successor, effect) in [("g-3", "retire g-2"), ("g-4", "retire g-1"), ("g-5", "retire g-0")] {
        env.join(successor);
        env.demand.workers.last_mut().unwrap().memory_limit = 100;
        assert_eq!(env.run(5), [effect]);
    }
}

#[test]
fn a_start_waits_for_the_host_of_a_retiring_group() {
    let mut env = Env::new(1, 1, &["g-0"]);
    (env.autoscaler.policy.capacity, env.demand.workers[0].is_retiring) = (1, true);
    assert_eq!(env.run(100), NOTHING);
    env.demand.workers.clear();
    assert_eq!(env.run(1), ["stop g-0", "start g-1"]);
}

#[test]
fn winding_down_without_a_cluster_spares_only_groups_with_outputs() {
    let mut env = Env::new(3, 3, &["g-0", "g-1"]);
    env.demand.workers[0].outputs = 1;
    assert_eq!(env.run(1), ["start g-2"]);
    assert_eq!(env.autoscaler.wind_down(env.now, &Demand::default()).stop, ["g-1", "g-2"]);
    assert_eq!(env.autoscaler.group_names(), ["g-0"]);
}
