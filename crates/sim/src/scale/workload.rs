//! The jobs of the scale simulation, submitted as the Python client does: in batches, and with a release of each task
//! after its last dependent. All tasks take one common input, like a function that is sent once.

use std::num::NonZeroU32;

use bytes::Bytes;
use starling_core::ids::{JobId, KindId, TaskId};
use starling_core::protocol::INPUT_SET;
use starling_core::spec::{PartOf, TaskOptions, TaskSpec};
use starling_core::wire::FromClient;

use crate::work::MIX;

/// The index of the task whose output all others take.
pub(super) const COMMON_INPUT: u32 = 0;

/// The size of a task's arguments, in bytes.
const PAYLOAD_BYTES: usize = 100;

const BATCH_TASKS: usize = 2048;

/// The number of inputs of a reduction's task.
const FAN_IN: usize = 8;

/// A job that ends with a tree reduction to one result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// This many cuts, and as many joins that each take a part of all cuts.
    Shuffle(NonZeroU32),
    /// About this many tasks: for each block, one loads it and one transforms it.
    Graph(NonZeroU32),
}

impl Workload {
    /// Passes the client's messages to `send`. Returns the task with the result.
    pub(super) fn submit(self, job: JobId, send: impl FnMut(FromClient)) -> TaskId {
        let mut builder = JobBuilder { job, send, next: 0, batch: Vec::new(), used: Vec::new(), levels: Vec::new() };
        builder.add(MIX, Vec::new(), None);
        match self {
            Workload::Shuffle(count) => {
                let cuts: Vec<u32> = (0..count.get()).map(|_| builder.consume(Vec::new())).collect();
                let set = builder.add(INPUT_SET, cuts.clone(), None);
                builder.used.extend(cuts);
                for index in 0..count.get() {
                    let join = builder.add(MIX, vec![COMMON_INPUT, set], Some(PartOf { index, of: count, from: 1 }));
                    builder.reduce(join);
                }
                builder.used.push(set);
            }
            Workload::Graph(count) => {
                while builder.next <= count.get() {
                    let block = builder.consume(Vec::new());
                    let block = builder.consume(vec![block]);
                    builder.reduce(block);
                }
            }
        }
        let partial_results = builder.levels.concat();
        let result = builder.consume(partial_results);
        builder.used.push(COMMON_INPUT);
        builder.flush();
        TaskId::new(job, result)
    }
}

struct JobBuilder<F> {
    job: JobId,
    send: F,
    next: u32,
    batch: Vec<TaskSpec>,
    /// The tasks to release after the batch.
    used: Vec<u32>,
    /// For each level of the reduction, the outputs that no task takes yet.
    levels: Vec<Vec<u32>>,
}

impl<F: FnMut(FromClient)> JobBuilder<F> {
    fn add(&mut self, kind: KindId, inputs: Vec<u32>, part: Option<PartOf>) -> u32 {
        if self.batch.len() == BATCH_TASKS {
            self.flush();
        }
        let (task, payload) = (TaskId::new(self.job, self.next), Bytes::from(vec![0; PAYLOAD_BYTES]));
        let options = TaskOptions { part, ..TaskOptions::default() };
        self.batch.push(TaskSpec { task, kind, payload, inputs: inputs.into_iter().collect(), options });
        self.next += 1;
        task.index
    }

    /// Adds the only dependent of these tasks.
    fn consume(&mut self, inputs: Vec<u32>) -> u32 {
        let task = self.add(MIX, [&inputs[..], &[COMMON_INPUT]].concat(), None);
        self.used.extend(inputs);
        task
    }

    fn reduce(&mut self, mut task: u32) {
        for level in 0.. {
            if level == self.levels.len() {
                self.levels.push(Vec::new());
            }
            self.levels[level].push(task);
            if self.levels[level].len() < FAN_IN {
                return;
            }
            let inputs = std::mem::take(&mut self.levels[level]);
            task = self.consume(inputs);
        }
    }

    fn flush(&mut self) {
        let (job, tasks) = (self.job, std::mem::take(&mut self.batch));
        (self.send)(FromClient::Submit { job, token: 0, kinds: Vec::new(), tasks });
        (self.send)(FromClient::Release { tasks: self.used.drain(..).map(|index| TaskId::new(job, index)).collect() });
    }
}
