//! Tests of clients and workers whose builds have the same functions, but different code.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::env::{Env, failure, spec, task};
use crate::explain::{ObstacleKind, Why};
use crate::ids::{ClientId, JobId, KindId, NodeId, Term, Time, WorkerId};
use crate::ledger::KeptEntry;
use crate::protocol::{BuildId, BuildInfo, ClientMessage, Input, InputItem, Outputs, WorkerOrder, append_callees};
use crate::record::{Encoder, Header, Reader};
use crate::scheduler::{Config, TaskState};
use crate::spec::{Amount, Requirements, TaskSpec};
use crate::splitmix::SplitMix64;
use crate::wire::{FromClient, FromWorker, KeptName, KindInfo, PROTOCOL_VERSION, ToWorker, WorkerInfo};

/// The user's function.
const WORK: KindId = KindId(1);
/// A function that no build lists as the user's.
const BUILT_IN: KindId = KindId(2);

/// Longer than the builds of the workers take to settle.
const SETTLED_US: u64 = 6_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Code {
    /// The client's build.
    Own,
    /// Another build with the client's body.
    OtherHelpers,
    /// A build with another body.
    Edited,
    /// A build whose task has `compare_body = false`.
    NotCompared,
    /// A worker of protocol 15.
    Unannounced,
}

fn build(code: Code) -> Arc<BuildInfo> {
    let body = match code {
        Code::Own | Code::OtherHelpers => Some(100),
        Code::Edited => Some(200),
        Code::NotCompared | Code::Unannounced => None,
    };
    Arc::new(BuildInfo { id: BuildId(code as u64), functions: [(WORK, body)].into() })
}

/// The inputs for a worker with one thread. Those with an even number have a `gpu`.
fn joining(worker: u32, code: Code) -> Vec<Input> {
    let resources = worker.is_multiple_of(2).then(|| ("gpu".to_owned(), Amount::whole(1))).into_iter().collect();
    let (node, name) = (NodeId([worker as u8; 32]), format!("worker {worker}"));
    let info = WorkerInfo { node, name, nthreads: 1, resources, ..WorkerInfo::default() };
    let worker = WorkerId(worker);
    if code == Code::Unannounced {
        return vec![Input::WorkerJoined { worker, info, protocol: 15 }];
    }
    vec![
        Input::WorkerBuild { worker, build: build(code) },
        Input::WorkerJoined { worker, info, protocol: PROTOCOL_VERSION },
    ]
}

fn join(env: &mut Env, worker: u32, code: Code) {
    joining(worker, code).into_iter().for_each(|input| env.input(input));
}

fn connecting(opening: FromClient) -> [Input; 3] {
    let client = ClientId(0);
    [
        Input::ClientJoined { client },
        Input::FromClient { client, message: ClientMessage::DeclareBuild { build: build(Code::Own) } },
        Input::FromClient { client, message: opening.into() },
    ]
}

/// Creates a client with job 0, and workers with this code, whose ids start at 1.
fn cluster(workers: &[Code]) -> Env {
    let mut env = Env::empty_with(|_| {});
    (1..).zip(workers).for_each(|(worker, code)| join(&mut env, worker, *code));
    connecting(FromClient::OpenJob { name: "job".into(), token: 0 }).into_iter().for_each(|input| env.input(input));
    env.take();
    env
}

fn roots(count: u32) -> Vec<TaskSpec> {
    (0..count).map(|index| spec(index, &[])).collect()
}

/// A built-in task that calls these functions.
fn built_in(index: u32, callees: &[KindId]) -> TaskSpec {
    let mut payload = Vec::new();
    append_callees(&mut payload, callees);
    TaskSpec { kind: BUILT_IN, payload: payload.into(), ..spec(index, &[]) }
}

fn on_gpu(mut spec: TaskSpec) -> TaskSpec {
    let resources = [("gpu".to_owned(), Amount::whole(1))].into();
    spec.options.requirements = Some(Arc::new(Requirements { resources, ..Requirements::default() }));
    spec
}

/// Restricts a task to the worker with this number.
fn on_worker(mut spec: TaskSpec, worker: u32, allow_other_workers: bool) -> TaskSpec {
    let workers = [format!("worker {worker}")].into();
    spec.options.requirements =
        Some(Arc::new(Requirements { workers, allow_other_workers, ..Requirements::default() }));
    spec
}

fn worker_of(env: &Env, index: u32) -> Option<u32> {
    env.scheduler.processing_on(task(index)).map(|(worker, _)| worker.0)
}

/// The workers that have one of the first `count` tasks.
fn busy_workers(env: &Env, count: u32) -> Vec<u32> {
    let mut workers: Vec<u32> = (0..count).filter_map(|index| worker_of(env, index)).collect();
    workers.sort_unstable();
    workers.dedup();
    workers
}

fn keep(env: &mut Env, wanted: &[u32]) {
    let (name, job) = (KeptName::Job(JobId(0)), JobId(0));
    env.client(0, FromClient::Keep { token: 5, name, job, wanted: wanted.to_vec() });
}

#[test]
fn tasks_have_no_class_while_no_worker_is_excluded() {
    for workers in [[Code::Own, Code::Own], [Code::OtherHelpers, Code::Unannounced], [Code::NotCompared; 2]] {
        let mut env = cluster(&workers);
        env.submit(roots(8));
        assert!(env.scheduler.cluster.classes.is_empty(), "{workers:?}");
        assert_eq!(busy_workers(&env, 8), [1, 2]);
    }
}

#[test]
fn an_edited_task_fails_by_name_once_the_builds_have_settled() {
    let mut env = cluster(&[Code::Edited]);
    env.submit(vec![spec(0, &[]), built_in(1, &[WORK])]);
    env.tick_after(1_000_000);
    assert_eq!((env.state(0), env.state(1)), (TaskState::NoWorker, TaskState::NoWorker));
    assert!(env.scheduler.explain(task(0)).to_string().contains("does not run the client's body of work"));
    env.tick_after(SETTLED_US);
    for index in 0..2 {
        let failure = env.scheduler.failure(task(index)).unwrap().to_string();
        assert!(failure.contains("the body of work differs") && failure.contains("worker 1"), "{failure}");
    }
}

#[test]
fn an_edited_task_runs_on_a_worker_with_its_body_or_of_the_previous_release() {
    for code in [Code::OtherHelpers, Code::NotCompared, Code::Unannounced] {
        let mut env = cluster(&[Code::Edited]);
        env.submit(roots(8));
        join(&mut env, 2, code);
        env.tick_after(SETTLED_US);
        assert_eq!((busy_workers(&env, 8), env.state(7)), (vec![2], TaskState::Queued), "{code:?}");
    }
}

#[test]
fn an_edited_task_fails_if_only_the_other_body_has_its_resources() {
    let mut env = cluster(&[Code::Own, Code::Edited]);
    env.submit(vec![on_gpu(spec(0, &[]))]);
    keep(&mut env, &[0]);
    env.tick_after(SETTLED_US);
    assert_eq!(env.state(0), TaskState::Erred);
}

#[test]
fn user_code_stays_on_the_clients_build_and_explain_says_so() {
    for code in [Code::OtherHelpers, Code::Unannounced] {
        let mut env = cluster(&[code, Code::Own]);
        env.submit((0..4).map(|index| spec(index, &[])).chain((4..8).map(|index| built_in(index, &[WORK]))).collect());
        env.tick_after(SETTLED_US);
        assert_eq!(busy_workers(&env, 8), [2]);
        let explanation = env.scheduler.explain(task(7)).to_string();
        assert!(explanation.contains("worker 1: is idle, but runs another build than the client"), "{explanation}");
    }
}

#[test]
fn explain_names_an_idle_build_among_many_busy_workers() {
    let mut env = cluster(&[[Code::Own; 20].as_slice(), &[Code::OtherHelpers]].concat());
    env.submit(roots(100));
    assert!(env.scheduler.explain(task(99)).to_string().contains("worker 21: is idle"));
}

#[test]
fn built_in_tasks_run_on_every_build() {
    let mut env = cluster(&[Code::Edited, Code::Own]);
    env.submit((0..8).map(|index| built_in(index, &[])).collect());
    assert_eq!(busy_workers(&env, 8), [1, 2]);
}

#[test]
fn another_build_runs_a_task_whose_resources_the_clients_build_lacks() {
    let mut env = cluster(&[Code::Own, Code::OtherHelpers]);
    env.submit(vec![on_gpu(spec(0, &[]))]);
    assert_eq!(worker_of(&env, 0), Some(2));
}

#[test]
fn only_a_strict_restriction_overrides_the_clients_build() {
    let mut env = cluster(&[Code::Own, Code::OtherHelpers]);
    env.submit(vec![on_worker(spec(0, &[]), 2, false), on_worker(spec(1, &[]), 2, true)]);
    assert_eq!((worker_of(&env, 0), worker_of(&env, 1)), (Some(2), Some(1)));
}

#[test]
fn explain_blames_the_restriction_and_not_the_build_or_a_retirement() {
    let mut env = cluster(&[Code::Own, Code::OtherHelpers, Code::Own]);
    env.submit(vec![on_worker(spec(0, &[]), 3, false), on_worker(spec(1, &[]), 9, false)]);
    env.worker(3, FromWorker::Leaving);
    let Why::NoWorker { obstacles, .. } = env.scheduler.explain(task(1)).why else { panic!("the task has a worker") };
    assert_eq!(Vec::from_iter(obstacles.into_iter().map(|obstacle| obstacle.what)), vec![ObstacleKind::Restricted; 3]);
}

#[test]
fn a_worker_of_another_build_gets_none_of_the_tasks_that_were_queued_before_it_joined() {
    let mut env = cluster(&[Code::Own]);
    env.submit(roots(8));
    join(&mut env, 2, Code::OtherHelpers);
    env.tick_after(SETTLED_US);
    assert_eq!(busy_workers(&env, 8), [1]);
}

#[test]
fn a_retry_does_not_escape_to_another_build() {
    let mut env = cluster(&[Code::OtherHelpers, Code::Own]);
    let mut retried = spec(0, &[]);
    retried.options.retries = 1;
    env.submit(vec![retried]);
    env.fail(2, 0, 1);
    assert_eq!(worker_of(&env, 0), Some(2));
}

#[test]
fn unchanged_tasks_move_on_when_the_clients_build_retires_or_is_lost() {
    let departures: [fn(&mut Env); 2] = [|env| env.worker(2, FromWorker::Leaving), |env| env.lose(2)];
    for depart in departures {
        let mut env = cluster(&[Code::OtherHelpers, Code::Own]);
        env.submit(roots(8));
        depart(&mut env);
        assert!(busy_workers(&env, 8).contains(&1));
    }
}

#[test]
fn only_stored_tasks_continue_with_the_body_of_a_deploy() {
    let mut env = cluster(&[Code::Own]);
    env.submit(vec![spec(0, &[]), spec(1, &[0]), spec(2, &[]), spec(3, &[])]);
    keep(&mut env, &[1]);
    env.client(0, ClientMessage::FireAndForget { tasks: vec![task(2)] });
    env.lose(1);
    join(&mut env, 2, Code::Edited);
    env.tick_after(1_000_000);
    env.tick_after(SETTLED_US);
    assert_eq!((worker_of(&env, 0), env.state(3)), (Some(2), TaskState::Erred));
    assert!([1, 2].iter().all(|index| !matches!(env.state(*index), TaskState::Erred | TaskState::NoWorker)));
}

#[test]
fn tasks_from_the_ledger_are_not_compared_although_their_client_has_returned() {
    let mut env = Env::recovering(Term(1), |_| {});
    let (name, job) = (KeptName::DataSet("totals".into()), JobId(0));
    let entry = KeptEntry { name, job, label: "job".into(), tasks: roots(1), values: Vec::new(), wanted: vec![0] };
    env.input(Input::Restored(Arc::new(entry)));
    join(&mut env, 1, Code::Edited);
    connecting(FromClient::Resume { token: 0, job, name: "job".into() }).into_iter().for_each(|input| env.input(input));
    env.restore(0, roots(2), 2);
    env.input(Input::Recovered);
    env.tick_after(1_000_000);
    env.tick_after(SETTLED_US);
    assert_eq!((worker_of(&env, 0), env.state(1)), (Some(1), TaskState::Erred));

    env.submit(vec![spec(2, &[])]);
    env.client(0, ClientMessage::FireAndForget { tasks: vec![task(2)] });
    env.tick_after(1_000_000);
    assert_eq!(env.state(2), TaskState::Erred, "a task that is stored only now has not lived through a deploy");
}

/// A scheduler whose inputs are recorded, and whose assignments are checked against the builds of its workers.
struct RecordedCluster {
    env: Env,
    encoder: Encoder,
    outputs: Outputs,
    /// The number of orders to workers that were answered.
    answered: usize,
    workers: BTreeMap<WorkerId, Code>,
}

impl RecordedCluster {
    fn apply(&mut self, input: Input) {
        self.env.now_us += 700;
        self.encoder.record_input(Time(self.env.now_us), &input);
        let first = self.outputs.to_workers.len();
        self.env.scheduler.apply(Time(self.env.now_us), input, &mut self.outputs);
        self.env.scheduler.check_invariants();
        for (worker, order) in &self.outputs.to_workers[first..] {
            let WorkerOrder::Base(ToWorker::Compute(assignment)) = order else { continue };
            if assignment.kind == BUILT_IN && assignment.payload.is_empty() {
                continue;
            }
            let has_own_worker = self.env.scheduler.cluster.pool.iter().any(|(_, other)| {
                let needs_gpu = assignment.requirements.as_ref().is_some_and(|needed| !needed.resources.is_empty());
                let has_resources = !needs_gpu || other.id.0.is_multiple_of(2);
                self.workers.get(&other.id) == Some(&Code::Own) && has_resources && !other.is_retiring
            });
            assert_ne!(self.workers[worker], Code::Edited);
            assert!(self.workers[worker] == Code::Own || !has_own_worker, "{} has left its build", assignment.task);
        }
    }

    /// Panics if a task is queued although a worker that may run it is idle.
    fn check_no_worker_is_free(&self, submitted: u32) {
        for index in 0..submitted {
            let explanation = self.env.scheduler.explain(task(index));
            if let Why::Queued { obstacles, .. } = &explanation.why {
                assert!(obstacles.iter().all(|obstacle| obstacle.what != ObstacleKind::Free), "{explanation}");
            }
        }
    }

    fn join(&mut self, worker: u32, code: Code) {
        self.workers.insert(WorkerId(worker), code);
        joining(worker, code).into_iter().for_each(|input| self.apply(input));
    }

    fn lose(&mut self, worker: WorkerId) {
        self.workers.remove(&worker);
        self.apply(Input::WorkerLost { worker, blames_tasks: false });
    }

    /// Lets a worker answer the next order. Returns false if there is none.
    fn answer(&mut self, fails: bool) -> bool {
        let Some((worker, order)) = self.outputs.to_workers.get(self.answered).cloned() else { return false };
        self.answered += 1;
        let message = match order {
            WorkerOrder::Base(ToWorker::Compute(assignment)) => {
                let (task, attempt) = (assignment.task, assignment.attempt);
                match fails {
                    true => FromWorker::Failed { task, attempt, failure: failure(task.index) },
                    false => FromWorker::Finished { task, attempt, nbytes: 10, run_us: 3_000, inline: None },
                }
            }
            WorkerOrder::Base(ToWorker::Steal { task, attempt }) => {
                FromWorker::StealAnswer { task, attempt, given: true }
            }
            _ => return true,
        };
        self.apply(Input::FromWorker { worker, message: message.into() });
        true
    }
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(48))]

    #[test]
    fn under_random_deploys_tasks_run_the_clients_code_and_finish_and_replay(seed: u64) {
        run_random_deploy(seed);
    }
}

fn run_random_deploy(seed: u64) {
    const CODES: [Code; 5] = [Code::Own, Code::OtherHelpers, Code::Edited, Code::NotCompared, Code::Unannounced];
    let mut random = SplitMix64::new(seed);
    let mut below = |limit: u32| (random.next_u64() % u64::from(limit)) as u32;
    let kinds = [WORK, BUILT_IN].map(|kind| KindInfo { kind, name: format!("f{}", kind.0), signature: String::new() });
    let config = Config { kinds: kinds.to_vec(), allowed_failures: 1_000, ..Config::default() };
    let header = Header { config, term: Term(0), first_job: JobId(0), has_ledger: false, started_unix_ms: 0 };
    let mut env = Env::empty();
    env.scheduler = header.scheduler();
    let (encoder, outputs) = (Encoder::new(&header, u64::MAX), Outputs::default());
    let mut cluster = RecordedCluster { env, encoder, outputs, answered: 0, workers: BTreeMap::new() };
    connecting(FromClient::OpenJob { name: "job".into(), token: 0 }).into_iter().for_each(|input| cluster.apply(input));
    let (mut submitted, names_workers) = (0, below(2) == 0);
    for step in 1..200 {
        let some_worker = cluster.workers.keys().nth(below(4) as usize).copied();
        match (below(20), some_worker) {
            (0 | 1, _) => cluster.join(step, CODES[below(5) as usize]),
            (2, Some(worker)) => cluster.lose(worker),
            (3, Some(worker)) => cluster.apply(Input::FromWorker { worker, message: FromWorker::Leaving.into() }),
            (4, _) => cluster.apply(Input::Tick),
            (5..10, _) => {
                let mut spec = built_in(submitted, &[WORK][..below(2) as usize]);
                if below(2) == 0 {
                    (spec.kind, spec.payload) = (WORK, bytes::Bytes::new());
                }
                spec.inputs = (0..below(3).min(submitted)).map(|_| below(submitted)).collect();
                spec.options.retries = 1_000;
                let tasks = vec![match below(6) {
                    0 => on_gpu(spec),
                    1 if names_workers => on_worker(spec, some_worker.map_or(0, |worker| worker.0), true),
                    _ => spec,
                }];
                let message = FromClient::Submit { job: JobId(0), token: 0, kinds: Vec::new(), tasks }.into();
                cluster.apply(Input::FromClient { client: ClientId(0), message });
                submitted += 1;
            }
            _ => {
                for _ in 0..4 {
                    cluster.answer(below(8) == 0);
                }
            }
        }
        cluster.check_no_worker_is_free(submitted);
    }
    cluster.join(200, Code::OtherHelpers);
    if names_workers {
        // A task waits for the worker that it names until that one has left.
        let retiring = cluster.env.scheduler.cluster.pool.iter().filter(|(_, worker)| worker.is_retiring);
        for worker in retiring.map(|(_, worker)| worker.id).collect::<Vec<WorkerId>>() {
            cluster.lose(worker);
        }
    }
    for _ in 0..100 {
        while cluster.answer(false) {}
        cluster.env.now_us += 1_000_000;
        cluster.apply(Input::Tick);
    }
    for index in 0..submitted {
        assert_eq!(cluster.env.state(index), TaskState::Memory, "{}", cluster.env.scheduler.explain(task(index)));
    }

    let mut bytes = Vec::new();
    cluster.encoder.take(&mut bytes);
    let (mut reader, mut scheduler) = (Reader::open(&bytes[..]).unwrap(), header.scheduler());
    let mut replayed = Outputs::default();
    while let Some(Ok(InputItem::Input(now, input))) = reader.next_input() {
        scheduler.apply(now, input, &mut replayed);
    }
    assert_eq!(replayed, cluster.outputs);
}
