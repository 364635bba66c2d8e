//! Tests of workers whose functions differ from the scheduler's.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::env::{Env, failure, intermediate, spec, task};
use crate::failure::TaskFailure;
use crate::ids::{Attempt, ClientId, JobId, KindId, NodeId, Term, Time, WorkerId};
use crate::label::Label;
use crate::ledger::{KeptEntry, KeptLabels};
use crate::protocol::{
    ClientMessage, Input, InputItem, KindDifference, Outputs, V14, WorkerOrder, missing_inner_function,
};
use crate::record::{Encoder, Header, Reader};
use crate::scheduler::kinds::EXTRA_KINDS_MAX;
use crate::scheduler::{Config, TaskState};
use crate::spec::{Amount, Requirements, TaskSpec};
use crate::splitmix::SplitMix64;
use crate::wire::{FromClient, FromWorker, KeptName, KindInfo, PROTOCOL_VERSION, ToWorker, WorkerInfo};

/// The functions of the scheduler's binary.
const WORK: KindId = KindId(1);
const OTHER: KindId = KindId(2);
/// A function that only some workers have.
const NEW: KindId = KindId(3);

fn info(kind: KindId) -> KindInfo {
    KindInfo { kind, name: format!("app::f{}", kind.0), signature: "fn()".into() }
}

/// The inputs for a worker with one thread, one `gpu` and these functions.
fn joining(worker: u32, kinds: &[KindId], protocol: u32) -> [Input; 2] {
    let difference = KindDifference::between(kinds.iter().copied().map(info).collect(), &[info(WORK), info(OTHER)]);
    let (node, name) = (NodeId([worker as u8; 32]), format!("worker {worker}"));
    let resources = [("gpu".to_owned(), Amount::whole(1))].into();
    let info = WorkerInfo { node, name, nthreads: 1, resources, ..WorkerInfo::default() };
    let worker = WorkerId(worker);
    [Input::WorkerKinds { worker, difference }, Input::WorkerJoined { worker, info, protocol }]
}

fn join(env: &mut Env, worker: u32, kinds: &[KindId]) {
    joining(worker, kinds, PROTOCOL_VERSION).into_iter().for_each(|input| env.input(input));
}

fn declare(env: &mut Env, client: u32, kinds: Vec<KindInfo>) {
    env.input(Input::FromClient { client: ClientId(client), message: ClientMessage::DeclareFunctions { kinds } });
}

fn call(kind: KindId, index: u32, inputs: &[u32]) -> TaskSpec {
    TaskSpec { kind, ..spec(index, inputs) }
}

fn on_gpu(mut spec: TaskSpec) -> TaskSpec {
    let resources = [("gpu".to_owned(), Amount::whole(1))].into();
    spec.options.requirements = Some(Arc::new(Requirements { resources, ..Requirements::default() }));
    spec
}

fn computed(env: &mut Env) -> Vec<String> {
    env.take().into_iter().filter(|line| line.contains("compute")).collect()
}

#[test]
fn a_function_that_the_scheduler_lacks_runs_only_on_the_worker_that_has_it() {
    let mut env = Env::with(&[1], |_| {});
    join(&mut env, 2, &[WORK, OTHER, NEW]);
    env.submit((0..4).map(|index| call(NEW, index, &[])).collect());
    // The idle worker steals nothing.
    env.tick_after(10_000_000);
    assert_eq!(env.take().iter().filter(|line| line.contains("steal") || line.starts_with("w1 < compute")).count(), 0);
    assert_eq!((env.state(0), env.state(3)), (TaskState::Processing, TaskState::Queued));
    assert!(env.scheduler.has_function(NEW) && env.warnings.is_empty());
}

#[test]
fn a_function_that_all_workers_have_changes_no_decision() {
    let effects = |kind| {
        let mut env = Env::with(&[], |_| {});
        (1..=2).for_each(|worker| join(&mut env, worker, &[WORK, OTHER, NEW]));
        env.submit(
            (0..6).map(|index| call(kind, index, &[])).chain((6..12).map(|at| call(kind, at, &[at - 6]))).collect(),
        );
        env.finish(1, 0, 1);
        env.take()
    };
    assert_eq!(effects(NEW), effects(WORK));
}

#[test]
fn tasks_have_no_class_while_all_workers_have_the_schedulers_functions() {
    let mut env = Env::new(&[1]);
    join(&mut env, 2, &[OTHER]);
    env.lose(2);
    env.submit(vec![spec(0, &[])]);
    assert!(env.scheduler.cluster.classes.is_empty());
}

#[test]
fn a_worker_that_joins_gets_no_known_task_whose_function_it_lacks() {
    let mut env = Env::with(&[], |_| {});
    join(&mut env, 1, &[WORK, OTHER]);
    let roots = (0..4).map(|index| spec(index, &[]));
    env.submit(roots.chain([on_gpu(spec(4, &[])), spec(5, &[3]), call(OTHER, 6, &[])]).collect());
    env.take();
    joining(2, &[OTHER], V14).into_iter().for_each(|input| env.input(input));
    env.tick_after(10_000_000);
    assert_eq!(computed(&mut env), ["w2 < compute 6#1"]);
}

#[test]
fn a_task_waits_for_a_worker_with_its_function_and_the_explanation_names_it() {
    let mut env = Env::new(&[1]);
    join(&mut env, 2, &[WORK, NEW]);
    env.submit(vec![call(NEW, 0, &[])]);
    env.discarding_effects(|env| env.lose(2));
    let explanation = env.scheduler.explain(task(0)).to_string();
    assert!(explanation.ends_with("worker 1: does not run app::f3, which the task needs"), "{explanation}");
    assert!(!env.scheduler.has_function(NEW));
    join(&mut env, 3, &[WORK, NEW]);
    assert_eq!(computed(&mut env), ["w3 < compute 0#2"]);
}

#[test]
fn a_built_in_task_that_all_workers_lack_fails_with_its_name() {
    let mut env = Env::with(&[], |config| config.kinds[0].name = "starling_frame::stage".into());
    env.discarding_effects(|env| join(env, 1, &[OTHER]));
    env.submit(vec![spec(0, &[]), call(OTHER, 1, &[0])]);
    let explanation = env.scheduler.explain(task(1)).to_string();
    assert!(explanation.contains("starling_frame::stage (0.0) is not in the nodes' program"), "{explanation}");
}

#[test]
fn a_retry_stays_on_the_only_worker_with_its_function() {
    let mut env = Env::new(&[1]);
    join(&mut env, 2, &[WORK, NEW]);
    let mut retried = call(NEW, 0, &[]);
    retried.options.retries = 1;
    env.discarding_effects(|env| env.submit(vec![retried]));
    env.fail(2, 0, 1);
    env.expect(&["w2 < compute 0#2"]);
}

#[test]
fn a_client_restores_labelled_tasks_before_their_worker_registers() {
    let mut env = Env::recovering(Term(1), |_| {});
    let label = Label { function: NEW, text: "report".into() };
    env.resume(1);
    declare(&mut env, 1, vec![info(NEW)]);
    env.client(1, FromClient::Labels { labels: vec![label.clone()] });
    env.restore(1, vec![call(label.kind(), 0, &[])], 1);
    env.join(1, 1);
    env.input(Input::Recovered);
    assert_eq!(env.state(0), TaskState::NoWorker);
    env.discarding_effects(|_| {});
    join(&mut env, 2, &[WORK, NEW]);
    assert!(env.take_to_workers().iter().any(|order| matches!(order, ToWorker::Compute(sent) if sent.kind == NEW)));
}

#[test]
fn a_kept_task_waits_for_a_worker_that_has_its_function() {
    let (name, job) = (KeptName::Job(JobId(0)), JobId(0));
    let tasks = vec![TaskSpec { kind: NEW, ..intermediate(0, &[]) }, intermediate(1, &[0])];
    let labels = vec![Label { function: NEW, text: "report".into() }];
    let mut env = Env::recovering(Term(1), |_| {});
    let labels = Arc::new(KeptLabels { name: name.clone(), job, labels, tasks: vec![(0, 0)] });
    env.input(Input::RestoredLabels { labels, weight: None });
    let entry = KeptEntry { name, job, label: "job".into(), tasks, values: vec![], wanted: vec![1] };
    env.input(Input::Restored(Arc::new(entry)));
    env.join(1, 1);
    env.input(Input::Recovered);
    assert_eq!((env.state(0), env.scheduler.explain(task(0)).name), (TaskState::NoWorker, "report".to_owned()));
    join(&mut env, 2, &[WORK, NEW]);
    assert_eq!(computed(&mut env), ["w2 < compute 0#t1.1", "w2 < compute 1#t1.1 (0@2)"]);
}

/// Reports that the worker lacks a function which task 0 calls.
fn lack_inner_function(env: &mut Env, worker: u32, attempt: u32) {
    let failure = TaskFailure { cause: missing_inner_function(NEW), ..failure(0) };
    env.worker(worker, FromWorker::Failed { task: task(0), attempt: Attempt(attempt), failure });
}

#[test]
fn a_built_in_task_tries_each_build_once_for_a_function_that_it_calls() {
    let mut env = Env::with(&[1], |config| config.kinds[0].name = "starling::batch".into());
    env.submit(vec![spec(0, &[])]);
    env.join(2, 1);
    env.discarding_effects(|env| join(env, 3, &[WORK, OTHER, KindId(4)]));
    lack_inner_function(&mut env, 1, 1);
    env.expect(&["w3 < compute 0#2"]);
    env.tick_after(5_000_000);
    lack_inner_function(&mut env, 3, 2);
    assert_eq!(env.state(0), TaskState::Erred);
}

#[test]
fn a_built_in_task_waits_briefly_for_a_build_that_has_just_left() {
    for returns in [true, false] {
        let mut env = Env::with(&[1], |config| config.kinds[0].name = "starling::batch".into());
        env.submit(vec![spec(0, &[])]);
        join(&mut env, 2, &[WORK, OTHER, NEW]);
        env.lose(2);
        lack_inner_function(&mut env, 1, 1);
        env.tick_after(4_000_000);
        assert_eq!(env.state(0), TaskState::NoWorker);
        if returns {
            join(&mut env, 3, &[WORK, OTHER, NEW]);
        }
        env.tick_after(5_000_000);
        assert_eq!(env.state(0), if returns { TaskState::Processing } else { TaskState::Erred });
        assert_eq!(env.scheduler.explain(task(0)).to_string().contains(&format!("{NEW:?}")), !returns);
    }
}

#[test]
fn a_built_in_task_fails_once_the_workers_that_have_joined_lack_it() {
    let mut env = Env::with(&[], |config| config.kinds[0].name = "starling_frame::stage".into());
    env.submit(vec![spec(0, &[])]);
    env.tick_after(60_000_000);
    join(&mut env, 1, &[OTHER]);
    env.tick_after(4_000_000);
    assert_eq!(env.state(0), TaskState::NoWorker);
    env.tick_after(1_000_000);
    let explanation = env.scheduler.explain(task(0)).to_string();
    assert!(explanation.contains("starling_frame::stage (0.0) is not in the nodes' program"), "{explanation}");
}

#[test]
fn a_task_fails_if_the_worker_that_it_names_lacks_its_function_and_otherwise_waits() {
    let mut env = Env::with(&[], |_| {});
    join(&mut env, 1, &[OTHER]);
    let on = |worker: &str, mut spec: TaskSpec| {
        spec.options.requirements = Some(Arc::new(Requirements { workers: vec![worker.into()], ..Default::default() }));
        spec
    };
    env.submit(vec![on("worker 1", spec(0, &[])), on("absent", spec(1, &[])), spec(2, &[])]);
    env.tick_after(5_000_000);
    assert_eq!([0, 1, 2].map(|index| env.state(index)), [TaskState::Erred, TaskState::NoWorker, TaskState::NoWorker]);
}

#[test]
fn a_users_task_that_passes_on_such_an_error_does_not_run_again() {
    let mut env = Env::new(&[1]);
    env.submit(vec![spec(0, &[])]);
    join(&mut env, 2, &[WORK, OTHER, NEW]);
    lack_inner_function(&mut env, 1, 1);
    assert_eq!(env.state(0), TaskState::Erred);
}

#[test]
fn a_worker_with_none_of_the_clusters_tasks_is_warned_of() {
    let mut env = Env::new(&[1]);
    join(&mut env, 2, &[OTHER]);
    assert!(env.warnings.is_empty());
    join(&mut env, 3, &[NEW]);
    let [warning] = &env.warnings[..] else { panic!("{:?}", env.warnings) };
    assert!(warning.contains("worker 3") && warning.contains("none of the cluster's own tasks, such as work"));
}

#[test]
fn the_table_of_functions_is_bounded() {
    let mut env = Env::new(&[]);
    declare(&mut env, 0, (10..).take(EXTRA_KINDS_MAX).map(|id| info(KindId(id))).collect());
    join(&mut env, 1, &[WORK, NEW]);
    assert!(!env.scheduler.has_function(NEW) && env.warnings[0].contains("restart the leader"));
}

/// A scheduler whose inputs are recorded, with workers that check their assignments.
struct RecordedCluster {
    env: Env,
    encoder: Encoder,
    outputs: Outputs,
    workers: BTreeMap<WorkerId, Vec<KindId>>,
}

impl RecordedCluster {
    fn apply(&mut self, input: Input) {
        self.env.now_us += 700;
        self.encoder.record_input(Time(self.env.now_us), &input);
        self.env.scheduler.apply(Time(self.env.now_us), input, &mut self.outputs);
        self.env.scheduler.check_invariants();
    }

    fn send(&mut self, message: impl Into<ClientMessage>) {
        self.apply(Input::FromClient { client: ClientId(0), message: message.into() });
    }

    fn join(&mut self, worker: u32, kinds: Vec<KindId>) {
        joining(worker, &kinds, PROTOCOL_VERSION).into_iter().for_each(|input| self.apply(input));
        self.workers.insert(WorkerId(worker), kinds);
    }

    /// Lets a worker answer the order at this position.
    fn answer(&mut self, position: usize, fails: bool) {
        let (worker, order) = self.outputs.to_workers[position].clone();
        let (Some(kinds), WorkerOrder::Base(order)) = (self.workers.get(&worker), order) else {
            return;
        };
        let message = match order {
            ToWorker::Compute(assignment) => {
                assert!(kinds.contains(&assignment.kind), "{worker:?} lacks {:?}", assignment.kind);
                let (task, attempt) = (assignment.task, assignment.attempt);
                match fails {
                    true => FromWorker::Failed { task, attempt, failure: failure(task.index) },
                    false => FromWorker::Finished { task, attempt, nbytes: 10, run_us: 3_000, inline: None },
                }
            }
            ToWorker::Steal { task, attempt } => FromWorker::StealAnswer { task, attempt, given: true },
            _ => return,
        };
        self.apply(Input::FromWorker { worker, message: message.into() });
    }
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(100))]

    #[test]
    fn under_random_deploys_tasks_reach_only_their_functions_and_finish_and_replay(seed: u64) {
        run_random_deploy(seed);
    }
}

fn run_random_deploy(seed: u64) {
    let mut random = SplitMix64::new(seed);
    let mut below = |limit: u32| (random.next_u64() % u64::from(limit)) as u32;
    let config = Config { kinds: vec![info(WORK), info(OTHER)], allowed_failures: 1_000, ..Config::default() };
    let header = Header { config, term: Term(0), first_job: JobId(0), has_ledger: false, started_unix_ms: 0 };
    let mut env = Env::empty();
    env.scheduler = header.scheduler();
    let (encoder, outputs) = (Encoder::new(&header, u64::MAX), Outputs::default());
    let mut cluster = RecordedCluster { env, encoder, outputs, workers: BTreeMap::new() };
    let label = Label { function: NEW, text: "report".into() };
    cluster.apply(Input::ClientJoined { client: ClientId(0) });
    cluster.send(FromClient::OpenJob { name: "job".into(), token: 0 });
    cluster.send(ClientMessage::DeclareFunctions { kinds: vec![info(NEW)] });
    cluster.send(FromClient::Labels { labels: vec![label.clone()] });
    let (mut submitted, mut answered) = (0, 0);
    for step in 1..200 {
        match below(16) {
            0 => cluster.join(step, [WORK, OTHER, NEW].into_iter().filter(|_| below(4) > 0).collect()),
            1 if !cluster.workers.is_empty() => {
                let worker = *cluster.workers.keys().nth(below(cluster.workers.len() as u32) as usize).unwrap();
                cluster.workers.remove(&worker);
                cluster.apply(Input::WorkerLost { worker, blames_tasks: false });
            }
            2 => cluster.apply(Input::Tick),
            3..8 => {
                let inputs: Vec<u32> = (0..below(3).min(submitted)).map(|_| below(submitted)).collect();
                let mut spec = call([WORK, OTHER, NEW, label.kind()][below(4) as usize], submitted, &inputs);
                (spec.options.retries, spec.payload) = (1_000, bytes::Bytes::new());
                let tasks = vec![if below(5) == 0 { on_gpu(spec) } else { spec }];
                cluster.send(FromClient::Submit { job: JobId(0), token: 0, kinds: Vec::new(), tasks });
                submitted += 1;
            }
            _ => {
                for _ in 0..2.min(cluster.outputs.to_workers.len() - answered) {
                    cluster.answer(answered, below(8) == 0);
                    answered += 1;
                }
            }
        }
    }
    cluster.join(200, vec![WORK, OTHER, NEW]);
    for _ in 0..100 {
        while answered < cluster.outputs.to_workers.len() {
            cluster.answer(answered, false);
            answered += 1;
        }
        cluster.env.now_us += 1_000_000;
        cluster.apply(Input::Tick);
    }
    assert!((0..submitted).all(|index| cluster.env.state(index) == TaskState::Memory));

    let mut bytes = Vec::new();
    cluster.encoder.take(&mut bytes);
    let (mut reader, mut scheduler) = (Reader::open(&bytes[..]).unwrap(), header.scheduler());
    let mut replayed = Outputs::default();
    while let Some(Ok(InputItem::Input(now, input))) = reader.next_input() {
        scheduler.apply(now, input, &mut replayed);
    }
    assert_eq!(replayed, cluster.outputs);
}
