//! Tests of the tasks that finish their calls when they become unneeded.

use super::env::{Env, failure, intermediate, spec, task};
use crate::ids::{Attempt, ClientId, JobId, NodeId, Time, WorkerId};
use crate::protocol::{ClientMessage, ClientReply, Input, Outputs, V15, WorkerOrder};
use crate::wire::{FromClient, FromWorker, PROTOCOL_VERSION, WorkerInfo};

const JOB: JobId = JobId(0);
const NODE: NodeId = NodeId([1; 32]);

fn apply(env: &mut Env, input: Input) -> Outputs {
    let mut outputs = Outputs::default();
    env.scheduler.apply(Time(0), input, &mut outputs);
    env.scheduler.check_invariants();
    outputs
}

fn from_client(message: impl Into<ClientMessage>) -> Input {
    Input::FromClient { client: ClientId(0), message: message.into() }
}

fn release_of_result() -> Input {
    from_client(FromClient::Release { tasks: vec![task(3)] })
}

fn failure_of_first() -> Input {
    let message = FromWorker::Failed { task: task(0), attempt: Attempt(1), failure: failure(0) };
    Input::FromWorker { worker: WorkerId(1), message: message.into() }
}

/// Tasks 0 and 1 run on a worker of this protocol. The result, 3, needs 0, and 1 through 2.
fn running_env(protocol: u32) -> Env {
    let mut env = Env::new(&[]);
    let info = WorkerInfo { node: NODE, nthreads: 2, ..WorkerInfo::default() };
    env.input(Input::WorkerJoined { worker: WorkerId(1), info, protocol });
    env.input(from_client(ClientMessage::LetCallsFinish { job: JOB, tasks: Vec::new() }));
    env.submit(vec![intermediate(0, &[]), intermediate(1, &[]), intermediate(2, &[1]), spec(3, &[0, 2])]);
    env
}

/// The tasks that may finish their calls after this input.
fn finishing_after(env: &mut Env, input: Input) -> Vec<u32> {
    let mut indices = Vec::new();
    for (_, order) in apply(env, input).to_workers {
        if let WorkerOrder::LetCallFinish { task, .. } = order {
            indices.push(task.index);
        }
    }
    indices.sort_unstable();
    indices
}

fn cancellation_of(index: u32) -> Input {
    from_client(FromClient::Cancel { tasks: vec![task(index)] })
}

fn client_lost() -> Input {
    Input::ClientLost { client: ClientId(0) }
}

/// Returns whether the worker is told to kill the job's unneeded calls, and whether it is told to let one finish.
fn stops_and_finishes(env: &mut Env, input: Input) -> (bool, bool) {
    let orders: Vec<_> = apply(env, input).to_workers.into_iter().map(|(_, order)| order).collect();
    let finishes = orders.iter().any(|order| matches!(order, WorkerOrder::LetCallFinish { .. }));
    (orders.contains(&WorkerOrder::StopCalls { job: JOB }), finishes)
}

#[test]
fn a_failure_lets_the_other_inputs_finish() {
    assert_eq!(finishing_after(&mut running_env(PROTOCOL_VERSION), failure_of_first()), [1]);
}

#[test]
fn calls_finish_after_a_release_a_cancellation_and_the_loss_of_their_client() {
    for protocol in [V15, PROTOCOL_VERSION] {
        for input in [release_of_result(), cancellation_of(3), cancellation_of(0), client_lost()] {
            assert_eq!(finishing_after(&mut running_env(protocol), input), [0, 1]);
        }
    }
}

#[test]
fn the_tasks_of_a_client_that_has_not_asked_are_only_cancelled() {
    let mut env = Env::new(&[1]);
    env.submit(vec![spec(0, &[])]);
    assert!(finishing_after(&mut env, cancellation_of(0)).is_empty());
}

#[test]
fn a_worker_is_reported_once() {
    let mut env = running_env(PROTOCOL_VERSION);
    env.input(failure_of_first());
    for nodes in [vec![NODE], Vec::new()] {
        let replies = apply(&mut env, from_client(ClientMessage::FinishingWorkers { token: 7, job: JOB })).to_clients;
        assert_eq!(replies, [(ClientId(0), ClientReply::FinishingWorkers { token: 7, nodes })]);
    }
}

#[test]
fn cancelling_the_job_kills_its_calls_but_not_those_of_later_tasks() {
    let mut env = running_env(PROTOCOL_VERSION);
    assert_eq!(stops_and_finishes(&mut env, from_client(FromClient::CancelJob { job: JOB })), (true, false));
    env.submit(vec![spec(4, &[])]);
    assert_eq!(finishing_after(&mut env, cancellation_of(4)), [4]);
}

#[test]
fn another_client_kills_the_calls_of_one_that_has_left() {
    let mut env = running_env(PROTOCOL_VERSION);
    assert_eq!(stops_and_finishes(&mut env, client_lost()), (false, true));
    env.input(Input::ClientJoined { client: ClientId(1) });
    let message = ClientMessage::CancelAnyJob { token: 1, job: JOB };
    assert_eq!(stops_and_finishes(&mut env, Input::FromClient { client: ClientId(1), message }), (true, false));
}
