//! Property tests: the invariants hold under arbitrary events.

use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;

use super::env::{Env, failure, spec, task};
use crate::ids::{Attempt, ClientId, JobId, KindId, NodeId, TaskId, Term, WorkerId};
use crate::label::Label;
use crate::ledger::KeptEntry;
use crate::protocol::{ClientMessage, Input, LedgerEntry, WorkerMessage};
use crate::query::Query;
use crate::scheduler::record::ProcessingPhase;
use crate::scheduler::{Config, TaskState};
use crate::spec::{Amount, Requirements, TaskSpec};
use crate::wire::{
    FromClient, FromWorker, Inventory, KeptName, PROTOCOL_VERSION, PinKind, StillRunning, WorkerInfo, WorkerStatus,
};

/// The label of some tasks. Only some clients register it.
fn label() -> Label {
    Label { function: KindId(1), text: "label".to_owned() }
}

fn any_task() -> impl Strategy<Value = TaskId> {
    prop_oneof![
        8 => (0..12u32).prop_map(task),
        1 => any::<u32>().prop_map(task),
        1 => (any::<u32>(), any::<u32>()).prop_map(|(job, index)| TaskId::new(JobId(job), index)),
    ]
}

fn any_attempt() -> impl Strategy<Value = Attempt> {
    let of_term_1 = (1..4u32).prop_map(|number| Attempt(Attempt::first_of(Term(1)).0 + number));
    prop_oneof![9 => (0..4u32).prop_map(Attempt), 4 => of_term_1, 1 => any::<u32>().prop_map(Attempt)]
}

fn any_worker() -> impl Strategy<Value = WorkerId> {
    prop_oneof![9 => (1..4u32).prop_map(WorkerId), 1 => any::<u32>().prop_map(WorkerId)]
}

fn worker_message() -> impl Strategy<Value = WorkerMessage> {
    prop_oneof![
        20 => from_worker().prop_map(|message| match message {
            FromWorker::Failed { task, attempt, failure } => WorkerMessage::failed(task, attempt, failure),
            other => other.into(),
        }),
        2 => any_task().prop_map(|task| WorkerMessage::Pin { task, kind: Some(PinKind::Local) }),
        1 => any_task().prop_map(|task| WorkerMessage::Pin { task, kind: None }),
    ]
}

fn from_worker() -> impl Strategy<Value = FromWorker> {
    let missing = vec((any_task(), vec(any_worker(), 0..3)), 0..3);
    prop_oneof![
        4 => (any_task(), any_attempt(), any::<u64>(), any::<u64>()).prop_map(|(task, attempt, nbytes, run_us)| {
            FromWorker::Finished { task, attempt, nbytes, run_us, inline: None }
        }),
        1 => (any_task(), any_attempt(), any::<bool>()).prop_map(|(task, attempt, has_ended)| {
            let mut failure = failure(0);
            if has_ended {
                failure.cause = crate::failure::FailureCause::process_ended(String::new());
            }
            FromWorker::Failed { task, attempt, failure }
        }),
        2 => (any_task(), any_attempt(), missing).prop_map(|(task, attempt, missing)| {
            let missing = missing.into_iter().map(|(task, holders)| (task, holders.into())).collect();
            FromWorker::InputsMissing { task, attempt, missing }
        }),
        2 => (any_task(), 0..4u32, 0..4u32)
            .prop_map(|(task, attempt, frees_heard)| FromWorker::Replica { task, attempt: Attempt(attempt), frees_heard }),
        2 => (any_task(), any_attempt(), any::<bool>()).prop_map(|(task, attempt, given)| {
            FromWorker::StealAnswer { task, attempt, given }
        }),
        1 => (any_task(), any_attempt()).prop_map(|(task, attempt)| FromWorker::Suspended { task, attempt }),
        1 => (any_task(), any_attempt()).prop_map(|(task, attempt)| FromWorker::Resumed { task, attempt }),
        1 => any_task().prop_map(|task| FromWorker::NotAcquired { task }),
        1 => any::<bool>().prop_map(|paused| FromWorker::Status(WorkerStatus { paused, ..WorkerStatus::default() })),
        1 => Just(FromWorker::Leaving),
        1 => any::<u32>().prop_map(|slots| FromWorker::Stopping { slots: slots % 4 }),
        4 => inventory().prop_map(FromWorker::Inventory),
    ]
}

fn inventory() -> impl Strategy<Value = Inventory> {
    let task =
        || prop_oneof![9 => any_task(), 1 => (any_task(), any::<u32>()).prop_map(|(task, part)| task.part(part))];
    let outputs = vec((task(), any_attempt(), any::<u64>()), 0..6);
    let running = vec((task(), any_attempt(), any::<bool>()), 0..4);
    (outputs, running, any::<bool>()).prop_map(|(outputs, running, is_last)| {
        let running =
            running.into_iter().map(|(task, attempt, is_suspended)| StillRunning { task, attempt, is_suspended });
        Inventory { outputs, running: running.collect(), is_last }
    })
}

/// Tasks that mostly belong to job 0. Their indices and inputs may or may not fit.
fn specs() -> impl Strategy<Value = Vec<TaskSpec>> {
    let inputs = vec(prop_oneof![9 => 0..14u32, 1 => any::<u32>()], 0..4);
    let index = prop_oneof![14 => 0..14u32, 1 => 1_000..3_000u32, 1 => 0..200_000u32, 1 => Just(u32::MAX)];
    vec((index, inputs, any::<bool>(), requirements()), 0..6).prop_map(|tasks| {
        let task = |(index, mut inputs, wanted, requirements): (u32, Vec<u32>, bool, Option<Arc<Requirements>>)| {
            if index % 3 > 0 {
                inputs.retain(|input| *input < index);
            }
            let mut spec = spec(index, &inputs);
            (spec.options.wanted, spec.options.requirements) = (wanted, requirements);
            spec.options.replicas = (index % 4) as u8;
            if index == 13 {
                spec.kind = label().kind();
            }
            spec
        };
        tasks.into_iter().map(task).collect()
    })
}

fn kept_name() -> impl Strategy<Value = KeptName> {
    prop_oneof![
        2 => Just(KeptName::Job(JobId(0))),
        3 => (0..2u32).prop_map(|number| KeptName::DataSet(format!("set {number}"))),
    ]
}

fn any_name() -> impl Strategy<Value = KeptName> {
    prop_oneof![
        5 => kept_name(),
        1 => any::<u32>().prop_map(|job| KeptName::Job(JobId(job))),
        1 => Just(KeptName::DataSet(String::new())),
    ]
}

/// Messages that restore a job or keep outputs.
fn recovery_message() -> impl Strategy<Value = FromClient> {
    let job = || prop_oneof![9 => Just(JobId(0)), 1 => any::<u32>().prop_map(JobId)];
    let values = vec((0..14u32, any::<u64>()), 0..3);
    let failed = vec((0..14u32).prop_map(|index| (index, failure(index))), 0..3);
    let end = prop_oneof![2 => Just(None), 4 => (0..20u32).prop_map(Some), 1 => any::<u32>().prop_map(Some)];
    prop_oneof![
        3 => job().prop_map(|job| FromClient::Resume { token: 0, job, name: "job".into() }),
        5 => (job(), specs(), values, failed, end).prop_map(|(job, tasks, values, failed, end)| {
            FromClient::Restore { job, token: 0, tasks, values, failed, end }
        }),
        3 => (any_name(), job(), vec(0..8u32, 0..3)).prop_map(|(name, job, wanted)| {
            FromClient::Keep { token: 0, name, job, wanted }
        }),
        1 => any_name().prop_map(|name| FromClient::Forget { token: 0, name }),
        1 => any_name().prop_map(|name| FromClient::Kept { token: 0, name }),
        1 => Just(FromClient::Jobs { token: 0 }),
        1 => vec(any_task(), 0..3).prop_map(|tasks| FromClient::Watch { tasks }),
    ]
}

/// Persisted outputs as the ledger may contain them, sensible or not.
fn any_kept() -> impl Strategy<Value = KeptEntry> {
    (kept_name(), specs(), vec((0..14u32, any::<u64>()), 0..2), vec(0..14u32, 0..3)).prop_map(
        |(name, tasks, values, wanted)| KeptEntry { name, job: JobId(0), label: "kept".into(), tasks, values, wanted },
    )
}

fn ledger_event() -> impl Strategy<Value = Input> {
    let entry = || {
        prop_oneof![
            3 => any_kept().prop_map(|kept| LedgerEntry::Keep(Arc::new(kept))),
            2 => any_name().prop_map(LedgerEntry::Forget),
            1 => any::<u32>().prop_map(|job| LedgerEntry::JobsBelow(JobId(job))),
        ]
    };
    prop_oneof![
        2 => any_kept().prop_map(|kept| Input::Restored(Arc::new(kept))),
        2 => Just(Input::Recovered),
        2 => entry().prop_map(Input::Logged),
        1 => entry().prop_map(|entry| Input::NotLogged { entry, problem: "no quorum".into(), was_proposed: true }),
    ]
}

fn client_message() -> impl Strategy<Value = ClientMessage> {
    prop_oneof![
        21 => from_client().prop_map(ClientMessage::Base),
        1 => Just(ClientMessage::OfferResend { job: JobId(0) }),
        1 => (0..2u32).prop_map(|job| ClientMessage::CancelAnyJob { token: 0, job: JobId(job) }),
        1 => Just(ClientMessage::Shares { token: 0 }),
        1 => vec(any_worker(), 0..4).prop_map(|workers| {
            ClientMessage::Shrink { nodes: workers.iter().map(|worker| NodeId([worker.0 as u8; 32])).collect() }
        }),
        1 => any::<u64>().prop_map(|target_us| ClientMessage::Demand { token: 0, target_us }),
    ]
}

fn from_client() -> impl Strategy<Value = FromClient> {
    let job = prop_oneof![9 => Just(JobId(0)), 1 => any::<u32>().prop_map(JobId)];
    let inputs = vec(prop_oneof![9 => 0..14u32, 1 => any::<u32>()], 0..4);
    let tasks = vec((0..14u32, inputs, any::<bool>(), requirements()), 0..4);
    let values = vec((prop_oneof![9 => 0..14u32, 1 => any::<u32>()], any::<u64>(), vec(any_worker(), 0..3)), 0..2);
    prop_oneof![
        2 => (job.clone(), tasks).prop_map(|(job, tasks)| {
            let tasks = tasks
                .into_iter()
                .map(|(index, inputs, wanted, requirements)| {
                    let mut spec = spec(index, &inputs);
                    (spec.options.wanted, spec.options.requirements) = (wanted, requirements);
                    if index % 4 == 1 {
                        spec.kind = label().kind();
                    }
                    spec
                })
                .collect();
            FromClient::Submit { job, token: 0, kinds: vec![], tasks }
        }),
        3 => (job, values).prop_map(|(job, values)| FromClient::Scattered { job, values }),
        1 => vec(any_task(), 0..3).prop_map(|tasks| FromClient::Release { tasks }),
        1 => vec(any_task(), 0..3).prop_map(|tasks| FromClient::WhoHas { token: 0, tasks }),
        1 => (any_task(), vec(any_worker(), 0..3)).prop_map(|(task, holders)| FromClient::Unreachable { task, holders }),
        1 => vec(any_task(), 0..3).prop_map(|tasks| FromClient::Cancel { tasks }),
        1 => Just(FromClient::CancelJob { job: JobId(0) }),
        2 => vec(any_task(), 0..3).prop_map(|tasks| FromClient::Retry { token: 0, tasks }),
        1 => (any_worker(), any_task()).prop_map(|(worker, after)| FromClient::Query {
            token: 0,
            query: Query::HasWhat { worker, job: None, after: Some(after) },
        }),
        1 => (0_u64..8).prop_map(|since| FromClient::TaskStream { token: 0, since }),
        1 => Just(FromClient::EndTaskStream),
        1 => Just(FromClient::ForTasks),
        1 => Just(FromClient::Labels { labels: vec![label()] }),
        1 => any_task().prop_map(|task| FromClient::Explain { token: 0, task }),
        1 => (vec(any_task(), 0..3), 0..5u32).prop_map(|(tasks, copies)| {
            FromClient::Replicate { token: 0, tasks, copies }
        }),
        1 => Just(FromClient::Rebalance { token: 0 }),
        1 => vec(any_worker(), 0..3).prop_map(|workers| FromClient::Retire { token: 0, workers }),
    ]
}

/// Mostly no requirements, otherwise a resource, a restriction, or both.
fn requirements() -> impl Strategy<Value = Option<Arc<Requirements>>> {
    prop_oneof![
        3 => Just(None),
        1 => (0..3u64, 0..3u32, any::<bool>()).prop_map(|(amount, worker, allow_other_workers)| {
            let workers = if worker == 0 { vec![] } else { vec![format!("worker {worker}")] };
            let resources = [("gpu".to_owned(), Amount::whole(amount))].into();
            Some(Arc::new(Requirements { resources, workers, allow_other_workers }))
        }),
    ]
}

fn event() -> impl Strategy<Value = Input> {
    let client = prop_oneof![9 => Just(ClientId(0)), 1 => any::<u32>().prop_map(ClientId)];
    // A replay has workers of every earlier protocol.
    let protocol = prop_oneof![3 => Just(PROTOCOL_VERSION), 1 => 10..PROTOCOL_VERSION];
    prop_oneof![
        1 => (any_worker(), any::<u32>(), 0..4u64, protocol).prop_map(|(worker, nthreads, gpus, protocol)| {
            let resources = gpus.checked_sub(1).map(|gpus| ("gpu".to_owned(), Amount::whole(gpus))).into_iter().collect();
            let name = format!("worker {}", worker.0);
            let info = WorkerInfo { name, nthreads, resources, ..WorkerInfo::default() };
            Input::WorkerJoined { worker, info, protocol }
        }),
        1 => Just(Input::Tick),
        1 => (any_worker(), any::<bool>()).prop_map(|(worker, blames_tasks)| {
            Input::WorkerLost { worker, blames_tasks }
        }),
        8 => (any_worker(), worker_message()).prop_map(|(worker, message)| Input::FromWorker { worker, message }),
        6 => (client, client_message()).prop_map(|(client, message)| Input::FromClient { client, message }),
        3 => (0..3u32, recovery_message()).prop_map(|(client, message)| {
            Input::FromClient { client: ClientId(client), message: message.into() }
        }),
        1 => ledger_event(),
        1 => (0..3u32).prop_map(|client| Input::ClientJoined { client: ClientId(client) }),
        1 => (1..3u32).prop_map(|client| Input::ClientLost { client: ClientId(client) }),
    ]
}

/// The inputs of [`event`], and those of fire-and-forget tasks.
fn input() -> impl Strategy<Value = Input> {
    let entry = || {
        prop_oneof![
            any_kept().prop_map(|kept| LedgerEntry::FireAndForget(Arc::new(kept))),
            vec(0..14u32, 0..3).prop_map(|ended| LedgerEntry::FireAndForgetFinished(JobId(0), ended)),
        ]
    };
    prop_oneof![
        46 => event(),
        4 => (0..2u32, vec(any_task(), 0..4)).prop_map(|(client, tasks)| {
            Input::FromClient { client: ClientId(client), message: ClientMessage::FireAndForget { tasks } }
        }),
        1 => any_kept().prop_map(|kept| Input::RestoredFireAndForget(Arc::new(kept))),
        1 => entry().prop_map(Input::Logged),
        1 => (entry(), any::<bool>()).prop_map(|(entry, was_proposed)| {
            Input::NotLogged { entry, problem: "no quorum".into(), was_proposed }
        }),
    ]
}

/// Ends the attempt of one of the assigned tasks. Returns false if there is none.
fn end_attempt(env: &mut Env, choice: usize, fails: bool) -> bool {
    let tasks: Vec<TaskId> = env.scheduler.cluster.pool.iter().flat_map(|(_, it)| it.processing.clone()).collect();
    let is_ready =
        |task: &&TaskId| !matches!(env.scheduler.cluster.phase_of(**task), Some(ProcessingPhase::Ahead { .. }));
    let ready: Vec<&TaskId> = tasks.iter().filter(is_ready).collect();
    let Some(task) = ready.get(choice % ready.len().max(1)) else { return false };
    let (worker, attempt) = env.scheduler.processing_on(**task).unwrap();
    match fails {
        true => env.fail(worker.0, task.index, attempt.0),
        false => env.finish(worker.0, task.index, attempt.0),
    }
    true
}

/// Closes all connections and jobs, and checks that nothing is left.
fn close(env: &mut Env) {
    env.input(Input::Recovered);
    for client in 0..3 {
        env.input(Input::ClientLost { client: ClientId(client) });
    }
    for entry in env.take_to_log() {
        env.input(Input::Logged(entry));
    }
    for name in [KeptName::Job(JobId(0)), KeptName::DataSet("set 0".into()), KeptName::DataSet("set 1".into())] {
        env.input(Input::Logged(LedgerEntry::Forget(name)));
    }
    // Only jobs with fire-and-forget tasks are left.
    env.input(Input::ClientJoined { client: ClientId(3) });
    for view in env.scheduler.jobs() {
        assert!(env.scheduler.cluster.jobs.job(view.job).unwrap().fire_and_forget_tasks > 0);
        env.client(3, ClientMessage::CancelAnyJob { token: 0, job: view.job });
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    /// The test starts with a graph and continues with arbitrary events. `Env` checks the invariants after every event.
    #[test]
    fn invariants_hold_under_arbitrary_messages(
        events in vec(input(), 0..60),
        tasks_max in 0..20u64,
        step_us in 0..50_000u64,
    ) {
        let mut env = Env::with(&[1, 2], |config| config.tasks_max = tasks_max);
        env.client(0, FromClient::Labels { labels: vec![label()] });
        let retried_spec = |index, inputs: &[u32], wanted| {
            let mut spec = spec(index, inputs);
            (spec.options.wanted, spec.options.retries) = (wanted, 1);
            spec.options.replicas = (index % 3) as u8;
            spec
        };
        env.submit(vec![
            retried_spec(0, &[], false),
            retried_spec(1, &[], true),
            retried_spec(2, &[0, 1], false),
            retried_spec(3, &[2, 2, 1], true),
            retried_spec(4, &[3], true),
        ]);
        for event in events {
            env.now_us += step_us;
            env.input(event);
        }
        close(&mut env);
        prop_assert_eq!(env.scheduler.counts().total(), 0);
        prop_assert_eq!(env.scheduler.cluster.kinds.ref_counts().count(), 0);
    }

    /// Attempts fail at random while workers come, go and pause. Every task has to end, and nothing may be left.
    #[test]
    fn fire_and_forget_tasks_terminate_under_random_failures(
        tasks in vec((vec(0..30u32, 0..2), requirements(), 0..6u16), 1..30),
        steps in vec((0..20u8, any::<usize>()), 0..150),
    ) {
        let mut env = Env::with(&[], |_| ());
        (1..4).for_each(|worker| env.join_with(worker, &["gpu=2"]));
        let specs = (0..).zip(&tasks).map(|(index, (inputs, requirements, retries))| {
            let mut spec = spec(index, &Vec::from_iter(inputs.iter().copied().filter(|input| *input < index)));
            (spec.options.requirements, spec.options.retries) = (requirements.clone(), *retries);
            spec
        });
        env.submit(specs.collect());
        let message = ClientMessage::FireAndForget { tasks: (0..tasks.len() as u32).map(task).collect() };
        env.input(Input::FromClient { client: ClientId(0), message });
        let pause = |paused| FromWorker::Status(WorkerStatus { paused, ..WorkerStatus::default() });
        for (step, choice) in steps {
            let worker = 1 + (choice % 3) as u32;
            match step {
                0 => env.lose(worker),
                1 => env.join_with(worker, &["gpu=2"]),
                2 => env.worker(worker, pause(choice % 2 == 0)),
                3 => env.tick_after(choice as u64 % [2_000_000, 20_000_000][choice % 2]),
                4 => env.client(0, FromClient::Retry { token: 0, tasks: vec![task(choice as u32 % 30)] }),
                _ => drop(end_attempt(&mut env, choice, step > 7)),
            }
        }
        env.input(Input::ClientLost { client: ClientId(0) });
        for worker in 1..4 {
            env.join_with(worker, &["gpu=2"]);
            env.worker(worker, pause(false));
        }
        // No time passes, so no task may depend on the end of a quarantine.
        loop {
            (0..2).for_each(|_| env.tick_after(0));
            if !end_attempt(&mut env, 0, false) {
                break;
            }
        }
        prop_assert_eq!(env.scheduler.counts().get(TaskState::Queued), 0);
        prop_assert!(env.scheduler.jobs().is_empty() && env.scheduler.cluster.classes.is_empty());
    }

    /// Arbitrary reports come to a new scheduler, in any order.
    #[test]
    fn invariants_hold_under_arbitrary_recovery_reports(
        during_recovery in vec(input(), 0..30),
        after_recovery in vec(input(), 0..30),
        tasks_max in 0..20u64,
    ) {
        let mut env = Env::recovering(Term(1), |config: &mut Config| config.tasks_max = tasks_max);
        for worker in 1..3 {
            env.join(worker, 2);
        }
        env.input(Input::ClientJoined { client: ClientId(0) });
        env.client(0, FromClient::Resume { token: 0, job: JobId(0), name: "job".into() });
        let tasks = vec![spec(0, &[]), spec(1, &[0]), spec(2, &[0, 1]), spec(5, &[2]), spec(6, &[5, 5])];
        env.client(0, FromClient::Restore {
            job: JobId(0), token: 0, tasks, values: vec![(3, 10)], failed: vec![], end: Some(7),
        });
        for event in during_recovery {
            env.input(event);
        }
        env.input(Input::Recovered);
        for event in after_recovery {
            env.input(event);
        }
        close(&mut env);
        prop_assert_eq!(env.scheduler.counts().total(), 0);
        prop_assert_eq!(env.scheduler.cluster.kinds.ref_counts().count(), 0);
    }
}
