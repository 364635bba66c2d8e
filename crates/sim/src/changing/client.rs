//! A random graph of exchanges, and a client that hands its results to the program and checks them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU32;

use starling_core::failure::TaskFailure;
use starling_core::ids::{ClientId, JobId, NodeId, TaskId, WorkerId};
use starling_core::protocol::{ClientMessage, ClientReply, INPUT_SET, VersionLog, VersionReport, VersionUpdate};
use starling_core::spec::{PartOf, TaskOptions, TaskSpec};
use starling_core::wire::{FromClient, ToClient};

use super::node::Node;
use super::{RunReport, Value};
use crate::rng::Rng;
use crate::work::MIX;

const JOB: JobId = JobId(0);

/// Sources, one or two exchanges, and the tasks after them.
#[derive(Default)]
pub(super) struct Graph {
    tasks: Vec<TaskSpec>,
    with_parts: BTreeSet<u32>,
    random_sources: BTreeSet<u32>,
}

impl Graph {
    fn random(rng: &mut Rng) -> Graph {
        let mut graph = Graph::default();
        let random_percent = *rng.pick(&[0, 40, 100, 100]).unwrap_or(&100);
        let mut layer: Vec<u32> = (0..rng.between(1, 4)).map(|_| graph.add(&[], None)).collect();
        graph.random_sources = layer.iter().copied().filter(|_| rng.chance(random_percent)).collect();
        for _ in 0..rng.between(1, 2) {
            graph.with_parts.extend(&layer);
            if rng.chance(50) {
                layer = vec![graph.add(&layer, None)];
                graph.tasks[layer[0] as usize].kind = INPUT_SET;
            }
            let of = NonZeroU32::MIN.saturating_add(rng.between(1, 4) as u32);
            layer = (0..of.get()).map(|index| graph.add(&layer, Some(PartOf { index, of, from: 0 }))).collect();
            if rng.chance(50) {
                layer = layer.into_iter().map(|input| graph.add(&[input], None)).collect();
            }
        }
        if rng.chance(25) {
            layer = vec![graph.add(&layer, None)];
        }
        layer.into_iter().for_each(|index| graph.tasks[index as usize].options.wanted = true);
        graph
    }

    fn add(&mut self, inputs: &[u32], part: Option<PartOf>) -> u32 {
        let task = TaskId::new(JOB, self.tasks.len() as u32);
        let options = TaskOptions { wanted: false, part, ..TaskOptions::default() };
        self.tasks.push(TaskSpec { task, kind: MIX, payload: Default::default(), inputs: inputs.into(), options });
        task.index
    }

    pub(super) fn has_parts(&self, index: u32) -> bool {
        self.with_parts.contains(&index)
    }

    pub(super) fn compute(&self, index: u32, mut inputs: Value, rng: &mut Rng) -> Value {
        inputs.extend(self.random_sources.contains(&index).then(|| (index, rng.bits())));
        inputs
    }
}

enum Outcome {
    Pending,
    Stored(WorkerId),
    /// The value is on its way to the program, and was fetched under this generation.
    Fetched(Value, u64),
    Received,
    Failed(TaskFailure),
}

pub(super) struct Client {
    pub(super) id: ClientId,
    pub(super) graph: Graph,
    pub(super) outbox: VecDeque<ClientMessage>,
    /// True if the program takes all results at once.
    gathers: bool,
    results: BTreeMap<u32, Outcome>,
    workers: BTreeMap<WorkerId, NodeId>,
    versions: VersionLog,
    /// The union of all values that the program has received.
    received: Value,
    warnings: u64,
}

impl Client {
    pub(super) fn new(rng: &mut Rng) -> Client {
        let graph = Graph::random(rng);
        let wanted = graph.tasks.iter().filter(|spec| spec.options.wanted);
        let open = FromClient::OpenJob { name: String::new(), token: 0 };
        let submit = FromClient::Submit { job: JOB, token: 0, kinds: Vec::new(), tasks: graph.tasks.clone() };
        Client {
            id: ClientId(0),
            results: wanted.map(|spec| (spec.task.index, Outcome::Pending)).collect(),
            graph,
            outbox: [open.into(), submit.into()].into(),
            gathers: rng.chance(50),
            workers: BTreeMap::new(),
            versions: VersionLog::default(),
            received: Value::new(),
            warnings: 0,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.has_failed() || self.results.values().all(|outcome| matches!(outcome, Outcome::Received))
    }

    fn has_failed(&self) -> bool {
        self.results.values().any(|outcome| matches!(outcome, Outcome::Failed(_)))
    }

    pub(super) fn report(&self) -> Result<RunReport, String> {
        for outcome in self.results.values() {
            if let Outcome::Failed(failure) = outcome
                && (self.graph.random_sources.is_empty() || !failure.to_string().contains("different output"))
            {
                return Err(format!("the job must not fail like this: {failure}"));
            }
        }
        Ok(RunReport { warnings: self.warnings, has_failed: self.has_failed() })
    }

    fn send_report(&mut self, report: Option<VersionReport>) {
        self.outbox.extend(report.map(|report| ClientMessage::Versions { job: JOB, report }));
    }

    /// Replaces an outcome, unless it is final.
    fn settle(&mut self, index: u32, next: Outcome) {
        if let Some(outcome @ (Outcome::Pending | Outcome::Stored(_) | Outcome::Fetched(..))) =
            self.results.get_mut(&index)
        {
            *outcome = next;
        }
    }

    pub(super) fn handle(&mut self, reply: ClientReply) {
        match reply {
            ClientReply::Base(ToClient::Worker { worker, info }) => drop(self.workers.insert(worker, info.node)),
            ClientReply::Base(ToClient::Finished { task, result, .. }) => {
                if let Some(holder) = result.stored().and_then(|(_, holders)| holders.first()) {
                    self.settle(task.index, Outcome::Stored(*holder));
                }
            }
            ClientReply::Base(ToClient::Failed { task, failure }) => self.settle(task.index, Outcome::Failed(failure)),
            ClientReply::Base(ToClient::Recomputing { task }) => {
                if matches!(self.results.get(&task.index), Some(Outcome::Stored(_))) {
                    self.settle(task.index, Outcome::Pending);
                }
            }
            ClientReply::Warning { .. } => self.warnings += 1,
            ClientReply::Version(VersionUpdate::Recorded { task, version }) => {
                let report = self.versions.record(task.index, version);
                self.send_report(report);
            }
            ClientReply::Version(VersionUpdate::Forgotten { task }) => self.versions.forget(task.index),
            ClientReply::Version(VersionUpdate::Repeating { failure, dependents }) => {
                let conflict = self.versions.repeat(failure.task.index, &dependents);
                for index in dependents {
                    let failed = || Outcome::Failed((*failure).clone());
                    self.settle(index, if conflict.is_some() { failed() } else { Outcome::Pending });
                }
                self.send_report(conflict);
            }
            _ => {}
        }
    }

    /// Fetches a random result, or hands it to the program.
    pub(super) fn step(&mut self, nodes: &[Node], rng: &mut Rng) -> Result<(), String> {
        let indices: Vec<u32> = self.results.keys().copied().collect();
        let Some(&index) = rng.pick(&indices) else { return Ok(()) };
        let (task, generation) = (TaskId::new(JOB, index), self.versions.generation());
        let is_fetched = |outcome: &Outcome| matches!(outcome, Outcome::Fetched(_, fetched) if *fetched == generation);
        match self.results[&index] {
            Outcome::Stored(worker) => {
                let value = self.workers.get(&worker).and_then(|node| Node::serve(nodes, *node, task));
                if value.is_none() {
                    self.outbox.push_back(FromClient::Unreachable { task, holders: vec![worker] }.into());
                }
                self.settle(index, value.map_or(Outcome::Pending, |value| Outcome::Fetched(value, generation)));
            }
            Outcome::Fetched(_, fetched) if fetched != generation => {
                self.outbox.push_back(FromClient::Unreachable { task, holders: Vec::new() }.into());
                self.settle(index, Outcome::Pending);
            }
            Outcome::Fetched(..) if !self.gathers => self.receive(task, rng)?,
            Outcome::Fetched(..) if self.results.values().all(is_fetched) => {
                indices.into_iter().try_for_each(|index| self.receive(TaskId::new(JOB, index), rng))?;
            }
            _ => {}
        }
        Ok(())
    }

    fn receive(&mut self, task: TaskId, rng: &mut Rng) -> Result<(), String> {
        if let Some(Outcome::Fetched(value, _)) = self.results.insert(task.index, Outcome::Received) {
            self.received.extend(value);
        }
        let report = self.versions.receive(task.index).then(|| VersionReport::Received(vec![task.index]));
        self.send_report(report);
        if rng.chance(50) {
            self.results.remove(&task.index);
            self.outbox.push_back(FromClient::Release { tasks: vec![task] }.into());
        }
        let sources: BTreeSet<u32> = self.received.iter().map(|(source, _)| *source).collect();
        if sources.len() < self.received.len() {
            return Err(format!("with {task}, the program has received rows of two runs of a source"));
        }
        Ok(())
    }

    /// Restores the job over a new link. The messages on the old one are lost.
    pub(super) fn resume(&mut self, id: ClientId) {
        self.id = id;
        self.outbox = [FromClient::Resume { token: 0, job: JOB, name: String::new() }.into()].into();
        self.versions.resume().into_iter().for_each(|report| self.send_report(Some(report)));
        let (mut needed, mut failed) = (BTreeSet::new(), Vec::new());
        for (index, outcome) in &mut self.results {
            needed.insert(*index);
            match outcome {
                Outcome::Stored(_) => *outcome = Outcome::Pending,
                Outcome::Failed(failure) => failed.push((*index, failure.clone())),
                Outcome::Pending | Outcome::Fetched(..) | Outcome::Received => {}
            }
        }
        let mut tasks = Vec::new();
        for spec in self.graph.tasks.iter().rev() {
            if needed.contains(&spec.task.index) {
                needed.extend(&spec.inputs);
                let options =
                    TaskOptions { wanted: self.results.contains_key(&spec.task.index), ..spec.options.clone() };
                tasks.insert(0, TaskSpec { options, ..spec.clone() });
            }
        }
        let end = Some(self.graph.tasks.len() as u32);
        self.outbox
            .push_back(FromClient::Restore { job: JOB, token: 0, tasks, values: Vec::new(), failed, end }.into());
    }
}
