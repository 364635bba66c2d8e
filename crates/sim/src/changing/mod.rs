//! Simulates exchanges whose sources give other rows each time they run, while workers crash or disconnect, the client
//! reconnects, and the leader changes. It delivers messages in a random order.
//!
//! A value lists the runs of the sources that it derives from. A run checks that:
//!
//! - all values that the program receives agree on the run of each source;
//! - a job with deterministic sources does not fail;
//! - after healing, every result has an outcome, and nothing remains once the client has left.

mod client;
mod node;

use std::collections::{BTreeSet, VecDeque};

use starling_core::ids::{ClientId, JobId, Term, Time, WorkerId};
use starling_core::protocol::{ClientReply, Input, Outputs};
use starling_core::scheduler::{Config, Scheduler};
use starling_core::wire::PROTOCOL_VERSION;

use self::client::Client;
use self::node::Node;
use crate::rng::Rng;
use crate::work;

/// The sources that a value derives from, each with the number that it has drawn.
type Value = BTreeSet<(u32, u64)>;

/// The number of steps after which a run counts as stuck.
const STEPS_MAX: u64 = 200_000;

/// The outcome of a run that violates nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunReport {
    /// The number of warnings, most of which announce a repetition.
    pub warnings: u64,
    /// True if the job has failed because of a change.
    pub has_failed: bool,
}

/// Runs one seed. An error describes the violated property.
pub fn run_seed(seed: u64) -> Result<RunReport, String> {
    let run = std::panic::catch_unwind(|| Cluster::new(seed, true).run());
    run.unwrap_or_else(|_| Err("a state machine has panicked".to_owned()))
}

struct Cluster {
    rng: Rng,
    now: Time,
    config: Config,
    scheduler: Scheduler,
    term: Term,
    is_recovering: bool,
    next_id: u32,
    nodes: Vec<Node>,
    client: Client,
    to_client: VecDeque<ClientReply>,
    /// The link, or node, that gets few steps. See [`Cluster::step`].
    slow_actor: u64,
}

impl Cluster {
    fn new(seed: u64, has_fingerprints: bool) -> Cluster {
        let mut rng = Rng::new(seed);
        let config = Config { kinds: work::kinds(), allowed_failures: 100, ..Config::default() };
        let client = Client::new(&mut rng);
        let nodes = (0..rng.between(2, 4) as u8).map(|number| Node::new(number, has_fingerprints)).collect();
        let term = Term(1);
        Cluster {
            scheduler: Scheduler::new(config.clone()).in_term(term),
            rng,
            now: Time(0),
            config,
            term,
            is_recovering: false,
            next_id: 0,
            nodes,
            client,
            to_client: VecDeque::new(),
            slow_actor: u64::MAX,
        }
    }

    fn run(mut self) -> Result<RunReport, String> {
        self.apply(Input::ClientJoined { client: self.client.id });
        self.heal();
        for _ in 0..self.rng.between(1, 5) {
            self.slow_actor = self.rng.below(24);
            for _ in 0..self.rng.between(20, 900) {
                self.step()?;
            }
            self.inject_fault();
        }
        self.slow_actor = u64::MAX;
        self.heal();
        self.step_until("a result has no outcome", |cluster| cluster.client.is_done())?;
        let report = self.client.report()?;
        self.now.0 += 60_000_000;
        self.apply(Input::ClientLost { client: self.client.id });
        self.step_until("an output remains", |cluster| cluster.nodes.iter().all(Node::is_empty))?;
        Ok(report)
    }

    fn step_until(&mut self, problem: &str, is_done: impl Fn(&Cluster) -> bool) -> Result<(), String> {
        for _ in 0..STEPS_MAX {
            if is_done(self) {
                return Ok(());
            }
            self.step()?;
        }
        Err(problem.to_owned())
    }

    /// Lets one random actor make progress: a direction of a link, a node, the program, or the clocks.
    fn step(&mut self) -> Result<(), String> {
        self.now.0 += 1_000;
        let actor = self.rng.below(4 + 3 * self.nodes.len() as u64);
        if actor == self.slow_actor && self.rng.chance(95) {
            return Ok(());
        }
        match actor {
            0 => self.pass_time(),
            1 => self.to_client.pop_front().into_iter().for_each(|reply| self.client.handle(reply)),
            2 => {
                let (client, message) = (self.client.id, self.client.outbox.pop_front());
                message.into_iter().for_each(|message| self.apply(Input::FromClient { client, message }));
            }
            3 => self.client.step(&self.nodes, &mut self.rng)?,
            _ => {
                let number = (actor as usize - 4) / 3;
                let node = &mut self.nodes[number];
                match (actor - 4) % 3 {
                    0 => node.receive(self.now)?,
                    1 => {
                        if let Some((worker, message)) = node.worker.zip(node.outbox.pop_front()) {
                            self.apply(Input::FromWorker { worker, message });
                        }
                    }
                    _ => Node::step(&mut self.nodes, number, self.now, &self.client.graph, &mut self.rng)?,
                }
            }
        }
        Ok(())
    }

    fn pass_time(&mut self) {
        if self.rng.chance(10) {
            self.apply(Input::Tick);
        }
        if self.is_recovering && self.rng.chance(10) {
            self.is_recovering = false;
            self.apply(Input::Recovered);
        }
        let number = self.rng.below(self.nodes.len() as u64) as usize;
        if self.rng.chance(if self.is_recovering { 80 } else { 5 }) {
            self.register(number);
        }
    }

    fn apply(&mut self, input: Input) {
        let mut outputs = Outputs::default();
        self.scheduler.apply(self.now, input, &mut outputs);
        for (worker, order) in outputs.to_workers {
            if let Some(node) = self.nodes.iter_mut().find(|node| node.worker == Some(worker)) {
                node.inbox.push_back(order);
            }
        }
        let replies = outputs.to_clients.into_iter().filter(|(client, _)| *client == self.client.id);
        self.to_client.extend(replies.map(|(_, reply)| reply));
        for entry in outputs.to_log {
            self.apply(Input::Logged(entry));
        }
    }

    fn inject_fault(&mut self) {
        let number = self.rng.below(self.nodes.len() as u64) as usize;
        match self.rng.below(10) {
            0..=3 => self.lose_worker(number, true),
            4..=6 => self.lose_worker(number, false),
            7 => self.reconnect_client(),
            roll => {
                // The leader may have been a worker too.
                for other in 0..self.nodes.len() {
                    self.nodes[other].disconnect(self.now, other == number && roll == 9);
                }
                self.term.0 += 1;
                self.is_recovering = true;
                self.scheduler =
                    Scheduler::new(self.config.clone()).in_term(self.term).first_job(JobId(1)).recovering();
                self.reconnect_client();
            }
        }
    }

    fn lose_worker(&mut self, number: usize, has_crashed: bool) {
        if let Some(worker) = self.nodes[number].disconnect(self.now, has_crashed) {
            self.apply(Input::WorkerLost { worker, blames_tasks: false });
        }
    }

    fn reconnect_client(&mut self) {
        let previous = self.client.id;
        self.next_id += 1;
        self.to_client.clear();
        self.client.resume(ClientId(self.next_id));
        self.apply(Input::ClientJoined { client: self.client.id });
        if let Some(message) = self.client.outbox.pop_front() {
            self.apply(Input::FromClient { client: self.client.id, message });
        }
        self.apply(Input::ClientLost { client: previous });
    }

    fn heal(&mut self) {
        (0..self.nodes.len()).for_each(|number| self.register(number));
    }

    fn register(&mut self, number: usize) {
        if self.nodes[number].worker.is_none() {
            self.next_id += 1;
            let worker = WorkerId(self.next_id);
            let info = self.nodes[number].register(self.now, worker);
            self.apply(Input::WorkerJoined { worker, info, protocol: PROTOCOL_VERSION });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_never_receives_rows_of_two_runs_of_a_source() {
        let run = |seed| run_seed(seed).unwrap_or_else(|error| panic!("{error}: sim changing --seed {seed}"));
        let reports: Vec<RunReport> = (0..150).map(run).collect();
        let repeated = reports.iter().filter(|report| report.warnings > 0 && !report.has_failed).count();
        let failed = reports.iter().filter(|report| report.has_failed).count();
        assert!(repeated > 15 && failed > 0, "{repeated} jobs were repeated, and {failed} have failed");
    }

    #[test]
    fn without_fingerprints_it_does() {
        let mut errors = (0..50).filter_map(|seed| Cluster::new(seed, false).run().err());
        assert!(errors.any(|error| error.contains("two runs")));
    }
}
