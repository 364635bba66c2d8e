//! Tests of input sets. Tasks 0 and 1 are shuffle writes, 2 is their set, and the following ones are shuffle reads.

use std::num::NonZeroU32;

use super::env::{Env, intermediate, spec, task};
use crate::ids::{Attempt, ClientId, NodeId, Term, Time, WorkerId};
use crate::protocol::{INPUT_SET, Input, Outputs, WorkerOrder};
use crate::scheduler::{TICK_US, TaskState};
use crate::spec::{PartOf, TaskSpec};
use crate::wire::{FromClient, FromWorker, PROTOCOL_VERSION, ToWorker, WorkerInfo};

fn set(index: u32, members: &[u32]) -> TaskSpec {
    TaskSpec { kind: INPUT_SET, ..intermediate(index, members) }
}

fn read(mut spec: TaskSpec) -> TaskSpec {
    spec.options.part = Some(PartOf { index: spec.task.index - 3, of: NonZeroU32::new(8).unwrap(), from: 0 });
    spec
}

fn exchange(rest: impl IntoIterator<Item = TaskSpec>) -> Vec<TaskSpec> {
    [intermediate(0, &[]), intermediate(1, &[]), set(2, &[0, 1])].into_iter().chain(rest).collect()
}

/// Finishes an assigned task, and returns its worker.
fn finish(env: &mut Env, index: u32) -> u32 {
    let (worker, attempt) = env.scheduler.processing_on(task(index)).unwrap();
    env.finish(worker.0, index, attempt.0);
    worker.0
}

/// Two workers that have computed one shuffle write each.
fn after_writes(rest: impl IntoIterator<Item = TaskSpec>) -> Env {
    let mut env = Env::new(&[1, 1]);
    env.submit(exchange(rest));
    assert_eq!([finish(&mut env, 0), finish(&mut env, 1)], [1, 2]);
    env
}

fn states<const N: usize>(env: &Env, indices: [u32; N]) -> [TaskState; N] {
    indices.map(|index| env.state(index))
}

#[test]
fn a_recorded_worker_of_protocol_10_gets_the_members_as_inputs() {
    let mut env = Env::new(&[]);
    for worker in [1, 2] {
        let info = WorkerInfo { node: NodeId([worker; 32]), nthreads: 1, ..WorkerInfo::default() };
        env.input(Input::WorkerJoined { worker: WorkerId(worker.into()), info, protocol: 10 });
    }
    env.submit(exchange([read(spec(3, &[2]))]));
    assert_eq!([finish(&mut env, 0), finish(&mut env, 1)], [1, 2]);
    let Some(ToWorker::Compute(assignment)) = env.take_to_workers().pop() else { panic!("no assignment") };
    let inputs: Vec<_> = assignment.inputs.iter().map(|it| (it.task, it.nbytes, it.holders[0].0)).collect();
    assert_eq!(inputs, [(task(0), 2, 1), (task(1), 2, 2)]);
    assert_eq!(assignment.payload, b"payload 3\x01\x00\x01\x01"[..]);
}

#[test]
fn a_worker_learns_the_members_once_and_then_only_changes() {
    let mut env = Env::new(&[]);
    let info = WorkerInfo { node: NodeId([1; 32]), nthreads: 4, ..WorkerInfo::default() };
    env.input(Input::WorkerJoined { worker: WorkerId(1), info, protocol: PROTOCOL_VERSION });
    env.submit(vec![spec(0, &[]), spec(1, &[]), TaskSpec { kind: INPUT_SET, ..spec(2, &[0, 1]) }]);
    assert_eq!([finish(&mut env, 0), finish(&mut env, 1)], [1, 1]);
    let orders = |env: &mut Env, message: FromClient| {
        let mut outputs = Outputs::default();
        env.scheduler.apply(Time(0), Input::FromClient { client: ClientId(0), message: message.into() }, &mut outputs);
        let describe = |(_, order)| match order {
            WorkerOrder::DescribeSet { members, .. } => Some(format!("describe {}", members.len())),
            WorkerOrder::UpdateSet { members, .. } => Some(format!("update {}", members.len())),
            WorkerOrder::ForgetSet { .. } => Some("forget".to_owned()),
            WorkerOrder::Base(ToWorker::Compute(it)) => Some(format!("compute with {}", it.inputs.len())),
            WorkerOrder::Base(_)
            | WorkerOrder::Discard { .. }
            | WorkerOrder::LetCallFinish { .. }
            | WorkerOrder::LetWriteFinish { .. }
            | WorkerOrder::Warning { .. }
            | WorkerOrder::Trace { .. }
            | WorkerOrder::StopCalls { .. } => None,
        };
        outputs.to_workers.into_iter().filter_map(describe).collect::<Vec<_>>()
    };
    let submit = |index| FromClient::Submit {
        job: task(0).job,
        token: 0,
        kinds: Vec::new(),
        tasks: vec![read(spec(index, &[2]))],
    };
    assert_eq!(orders(&mut env, submit(3)), ["describe 2", "compute with 1"]);
    assert_eq!(orders(&mut env, submit(4)), ["compute with 1"]);
    env.join(2, 1);
    env.replica(2, 1);
    assert_eq!(orders(&mut env, submit(5)), ["update 1", "compute with 1"]);
    assert_eq!(orders(&mut env, FromClient::Release { tasks: (2..6).map(task).collect() }), ["forget"]);
}

#[test]
fn the_loss_of_a_worker_repeats_its_writes_and_lets_other_reads_continue() {
    let mut env = after_writes((3..9).map(|index| read(spec(index, &[2]))));
    let on = |env: &Env, worker| {
        let is_there = |index: &u32| env.scheduler.processing_on(task(*index)).is_some_and(|it| it.0.0 == worker);
        (3..9).filter(is_there).collect::<Vec<_>>()
    };
    let survivors = on(&env, 1);
    assert_eq!((survivors.len(), on(&env, 2).len()), (2, 2));
    env.lose(2);
    assert_eq!(on(&env, 1), survivors);
    assert_eq!(env.scheduler.counts().get(TaskState::Waiting), 5, "the set and the other reads");
    finish(&mut env, survivors[0]);
    env.missing(1, survivors[1], 1, &[(1, &[2])]);
    assert_eq!(states(&env, [0, 1, survivors[1]]), [TaskState::Memory, TaskState::Processing, TaskState::Waiting]);
    finish(&mut env, 1);
    assert_eq!(on(&env, 1).len(), 2);
}

#[test]
fn a_member_that_a_read_cannot_fetch_is_computed_again() {
    let mut env = after_writes([read(spec(3, &[2]))]);
    let (worker, _) = env.scheduler.processing_on(task(3)).unwrap();
    env.missing(worker.0, 3, 1, &[(1, &[2])]);
    assert_eq!(states(&env, [0, 1, 3]), [TaskState::Memory, TaskState::Processing, TaskState::Waiting]);
}

#[test]
fn writes_stay_until_the_dependents_of_the_reads_have_finished() {
    let mut env = after_writes([read(intermediate(3, &[2])), spec(4, &[3])]);
    finish(&mut env, 3);
    env.tick_after(TICK_US);
    assert_eq!(states(&env, [0, 1]), [TaskState::Memory; 2]);
    finish(&mut env, 4);
    env.tick_after(TICK_US);
    assert_eq!(states(&env, [0, 1, 2]), [TaskState::Released; 3]);
}

#[test]
fn a_result_that_the_client_holds_keeps_no_writes() {
    let mut env = after_writes([read(spec(3, &[2]))]);
    finish(&mut env, 3);
    assert_eq!(states(&env, [0, 1, 3]), [TaskState::Released, TaskState::Released, TaskState::Memory]);
}

#[test]
fn a_chain_of_exchanges_keeps_only_the_previous_one() {
    let reads = |index| read(intermediate(index, &[index - 1]));
    let mut env = after_writes([reads(3), set(4, &[3]), reads(5), set(6, &[5]), read(spec(7, &[6]))]);
    finish(&mut env, 3);
    env.tick_after(TICK_US);
    assert_eq!(env.state(0), TaskState::Memory);
    finish(&mut env, 5);
    env.tick_after(TICK_US);
    assert_eq!(states(&env, [0, 3]), [TaskState::Released, TaskState::Memory]);
}

#[test]
fn the_error_of_a_write_reaches_the_reads_and_a_retry_repeats_the_exchange() {
    let mut env = Env::new(&[1]);
    env.submit(exchange([read(spec(3, &[2]))]));
    finish(&mut env, 0);
    env.fail(1, 1, 1);
    assert_eq!(env.scheduler.failure(task(3)).map(|failure| failure.task), Some(task(1)));
    assert_eq!(env.state(0), TaskState::Released);
    env.client(0, FromClient::Retry { token: 0, tasks: vec![task(3)] });
    assert_eq!([0, 1, 3].map(|index| finish(&mut env, index)), [1; 3]);
}

#[test]
fn a_new_scheduler_adopts_the_writes_and_a_running_read() {
    let mut env = Env::recovering(Term(2), |_| {});
    env.join(1, 1);
    env.inventory(1, &[(0, 1, 10), (1, 1, 10)], &[(3, 1, false)]);
    env.resume(0);
    env.restore(0, exchange([read(spec(3, &[2]))]), 4);
    env.input(Input::Recovered);
    assert_eq!(env.scheduler.processing_on(task(3)), Some((WorkerId(1), Attempt(1))));
}

#[test]
fn empty_and_nested_sets_are_refused() {
    let mut env = Env::new(&[1]);
    env.submit(vec![set(0, &[])]);
    env.expect(&["c0 < rejected: task 0.0 cannot be accepted: an input set has no members: name at least one"]);
    env.submit(exchange([set(3, &[2])]));
    assert!(env.take()[0].contains("an input set cannot be a member of another one"));
}

#[test]
fn a_set_gets_no_holder_whatever_workers_and_clients_say() {
    let mut env = after_writes([read(spec(3, &[2]))]);
    env.worker(1, FromWorker::Replica { task: task(2), attempt: Attempt(0), frees_heard: 0 });
    env.inventory(2, &[(2, 0, 10)], &[]);
    env.client(0, FromClient::Replicate { token: 0, tasks: vec![task(2)], copies: 2 });
    assert_eq!(env.scheduler.who_has(task(2)), []);
}

#[test]
fn a_read_that_names_a_set_twice_is_neither_accepted_nor_restored() {
    let mut env = Env::new(&[1]);
    env.submit(exchange([read(spec(3, &[2, 0, 2]))]));
    assert!(env.take()[0].contains("it names an input set twice"));

    let mut env = Env::recovering(Term(2), |_| {});
    env.join(1, 1);
    env.resume(0);
    env.restore(0, exchange([read(spec(3, &[2, 0, 2]))]), 4);
    env.input(Input::Recovered);
    assert_eq!(env.state(3), TaskState::Erred);
}
