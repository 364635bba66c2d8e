//! Multi-process clusters on loopback: normal operation, and workers that are killed, suspended or shut down.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use starling::{Buffer, ClientError, ConnectOptions, Future};
use starling_integration_tests::processes::{ChildProcess, ProcessCluster, TEST_TIMEOUT, eventually};
use starling_integration_tests::tasks;

const NODE: &str = env!("CARGO_BIN_EXE_test-node");

#[tokio::test(flavor = "multi_thread")]
async fn three_processes_compute_and_both_workers_take_part() {
    let processes = ProcessCluster::start(NODE, 2).unwrap();
    let cluster = processes.connect().await.unwrap();
    let parts = cluster.map((0..1000_i64).map(tasks::square::task));
    assert_eq!(cluster.submit(tasks::total::task(parts)).result().await.unwrap(), 332_833_500);

    // The speed of each worker decides which tasks it receives, but no worker goes without tasks for long.
    let workers: std::collections::BTreeSet<u32> = processes.workers.iter().map(|worker| worker.id()).collect();
    let mut seen_pids = std::collections::BTreeSet::new();
    let deadline = Instant::now() + Duration::from_secs(60);
    while seen_pids != workers {
        assert!(Instant::now() < deadline, "only {seen_pids:?} of {workers:?} took part");
        let slow = cluster.map((0..8).map(|_| tasks::sleep_then::task(50_u64, 0)));
        let pid_futures = cluster.map((0..8).map(|_| tasks::process::task()));
        cluster.gather(&slow).await.unwrap();
        seen_pids.extend(cluster.gather(&pid_futures).await.unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_answer_is_exact_although_a_worker_is_killed_in_the_middle() {
    let mut processes = ProcessCluster::start(NODE, 3).unwrap();
    let cluster = processes.connect().await.unwrap();
    // Each worker holds some of the large outputs, so the kill loses some.
    let parts = cluster.map((0..30_u64).map(|n| tasks::bytes::task(400_000 + n, 1_u8)));
    let sums = cluster.map((0..29).map(|n| tasks::sum_bytes::task(&parts[n], &parts[n + 1])));
    let slow = cluster.map((0..60).map(|value| tasks::slow::task(20_u64, value)));
    sums[3].wait().await.unwrap();
    let killed = Instant::now();
    processes.workers[1].kill().unwrap();

    let sums = cluster.gather(&sums).await.unwrap();
    assert_eq!(sums, (0..29).map(|n| 800_000 + 2 * n + 1).collect::<Vec<u64>>());
    assert_eq!(cluster.gather(&slow).await.unwrap(), (0..60).collect::<Vec<i64>>());
    // The closed link reveals the loss long before membership does.
    eprintln!("done {:?} after the kill", killed.elapsed());

    let parts = cluster.gather(&parts).await.unwrap();
    assert!(parts.iter().zip(400_000..).all(|(part, length)| part.len() == length));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unresponsive_worker_is_detected_and_its_tasks_are_rescheduled() {
    let processes = ProcessCluster::start(NODE, 2).unwrap();
    let cluster = processes.connect().await.unwrap();
    let slow = cluster.map((0..40).map(|value| tasks::slow::task(20_u64, value)));
    slow[0].wait().await.unwrap();
    let suspended = Pid::from_raw(processes.workers[0].id() as i32);
    // The connections of a stopped process stay open, so only membership can notice.
    kill(suspended, Signal::SIGSTOP).unwrap();
    let results = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&slow)).await;
    kill(suspended, Signal::SIGCONT).unwrap();
    assert_eq!(results.expect("the silent worker was noticed").unwrap(), (0..40).collect::<Vec<i64>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_survive_deeply_nested_values() {
    let mut processes = ProcessCluster::start(NODE, 0).unwrap();
    for name in ["one", "two"] {
        processes.start_worker(&["--name", name]).unwrap();
    }
    let cluster = processes.connect().await.unwrap();
    // One worker measures and stores the list and encodes it for the other, which decodes and drops it.
    let list = cluster.submit(tasks::nested::task(100_000_u64).workers(["one"]));
    let depth = cluster.submit(tasks::depth::task(&list).workers(["two"]));
    assert_eq!(depth.result().await.unwrap(), 100_000);
    drop((list, depth));

    let list = cluster.submit(tasks::nested::task(5_000_000_u64).workers(["one"]));
    let error = list.wait().await.unwrap_err().to_string();
    assert!(error.contains("nests too deeply"), "{error}");

    for (name, worker) in ["one", "two"].into_iter().zip(&processes.workers) {
        assert_eq!(cluster.submit(tasks::process::task().workers([name])).result().await.unwrap(), worker.id());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_tasks_stop_and_free_the_worker() {
    let processes = ProcessCluster::start(NODE, 1).unwrap();
    let cluster = processes.connect().await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let (started_file, stopped) = (directory.path().join("begun"), directory.path().join("stopped"));
    let endless = cluster.submit(tasks::compute_until_cancelled::task(started_file.clone(), stopped.clone()));
    eventually("the task to begin", || started_file.exists()).await;
    endless.cancel();
    eventually("the task to stop", || stopped.exists()).await;

    let started_file = directory.path().join("items");
    let items = tasks::endless_items(&cluster, started_file.clone());
    tokio::select! {
        counted = items.count() => panic!("{counted:?} of endless items"),
        () = eventually("the first item", || started_file.exists()) => {}
    }
    cluster.cancel_all();
    assert_eq!(cluster.submit(tasks::add::task(1, 2)).result().await.unwrap(), 3);
    // The worker's log would say so if a cancelled task had kept its thread.
    assert!(!processes.workers[0].output().contains("abandoned"), "{}", processes.workers[0].output());
}

fn press_ctrl_c(process: &ChildProcess) {
    kill(Pid::from_raw(process.id() as i32), Signal::SIGINT).unwrap();
}

fn wait_for_log(process: &ChildProcess, text: &str) {
    process.wait_for_line(|line| line.contains(text).then_some(())).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_on_a_worker_loses_nothing() {
    let mut processes = ProcessCluster::start(NODE, 2).unwrap();
    let cluster = processes.connect().await.unwrap();
    // Scattered values cannot be computed again.
    let mut scattered = Vec::new();
    for value in 0..6_u8 {
        scattered.push(cluster.scatter(Buffer::from(vec![value; 100_000])).await.unwrap());
    }
    let slow = cluster.map((0..20).map(|value| tasks::slow::task(20_u64, value)));
    slow[0].wait().await.unwrap();
    press_ctrl_c(&processes.workers[0]);
    assert!(processes.workers[0].wait().unwrap().success(), "{}", processes.workers[0].output());

    let values = cluster.gather(&scattered).await.unwrap();
    assert!(
        values.iter().zip(0..).all(|(bytes, value)| bytes.len() == 100_000 && bytes.iter().all(|&byte| byte == value))
    );
    assert_eq!(cluster.gather(&slow).await.unwrap(), (0..20).collect::<Vec<i64>>());

    // No other worker can take over, so it leaves at once.
    let endless = cluster.submit(tasks::slow::task(600_000_u64, 0)).await.unwrap();
    press_ctrl_c(&processes.workers[1]);
    assert!(processes.workers[1].wait().unwrap().success(), "{}", processes.workers[1].output());
    drop(endless);
}

#[tokio::test(flavor = "multi_thread")]
async fn subprocesses_of_tasks_do_not_inherit_the_secret() {
    let processes = ProcessCluster::start(NODE, 0).unwrap();
    let mut command = Command::new(NODE);
    command.args(["--role", "worker", "--join", &processes.addr, "--no-listen", "--threads", "1"]);
    command.env("STARLING_SECRET", std::fs::read_to_string(processes.secret_file()).unwrap());
    let _worker = ChildProcess::start(&mut command).unwrap();
    let cluster = processes.connect().await.unwrap();
    let inherited = cluster.submit(tasks::variable_of_a_program::task("STARLING_SECRET"));
    assert_eq!(inherited.result().await.unwrap(), "");
}

/// Starts two workers. The first runs a task until the file `gate` exists in the directory.
async fn start_with_a_busy_worker(directory: &Path) -> (ProcessCluster, Future<()>) {
    let mut processes = ProcessCluster::start(NODE, 1).unwrap();
    let cluster = processes.connect().await.unwrap();
    let started_file = directory.join("begun");
    let task = cluster.submit(tasks::touch_and_wait::task(started_file.clone(), directory.join("gate")));
    eventually("the task to begin", || started_file.exists()).await;
    processes.start_worker(&[]).unwrap();
    cluster.wait_for_workers(2).await.unwrap();
    (processes, task)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_sigterm_does_not_cut_a_graceful_shutdown_short() {
    let directory = tempfile::tempdir().unwrap();
    let (mut processes, _task) = start_with_a_busy_worker(directory.path()).await;
    let worker = &mut processes.workers[0];
    for logged in ["leaving, once other workers hold all of this worker's outputs", "leaving already"] {
        kill(Pid::from_raw(worker.id() as i32), Signal::SIGTERM).unwrap();
        wait_for_log(worker, logged);
    }
    std::fs::write(directory.path().join("gate"), "").unwrap();
    worker.wait().unwrap();
    assert!(worker.output().contains("the cluster has retired this worker"), "{}", worker.output());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_ctrl_c_on_a_worker_that_finishes_its_task_stops_it_at_once() {
    let directory = tempfile::tempdir().unwrap();
    let (mut processes, _task) = start_with_a_busy_worker(directory.path()).await;
    press_ctrl_c(&processes.workers[0]);
    wait_for_log(&processes.workers[0], "leaving, once other workers hold all of this worker's outputs");
    press_ctrl_c(&processes.workers[0]);
    assert!(processes.workers[0].wait().unwrap().success(), "{}", processes.workers[0].output());
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_on_a_worker_without_a_scheduler_does_not_wait_for_one() {
    let mut processes = ProcessCluster::start(NODE, 1).unwrap();
    processes.scheduler.kill().unwrap();
    wait_for_log(&processes.workers[0], "the link to the scheduler is closed");
    press_ctrl_c(&processes.workers[0]);
    assert!(processes.workers[0].wait().unwrap().success(), "{}", processes.workers[0].output());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_keeps_losing_its_workers_fails_with_its_name() {
    let mut processes = ProcessCluster::start(NODE, 1).unwrap();
    let cluster = processes.connect().await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let run_log = directory.path().join("notes");
    let endless = cluster.submit(tasks::noted::task(run_log.clone(), 600_000_u64, 0_i64));
    for attempt in 1..=4 {
        eventually("the next attempt", || tasks::runs(&run_log).unwrap().get(&0) == Some(&attempt)).await;
        processes.workers[0].kill().unwrap();
        processes.workers.clear();
        processes.start_worker(&[]).unwrap();
    }
    let ClientError::Failed(failure) = endless.result().await.unwrap_err() else { panic!("unexpected error") };
    assert_eq!(failure.name, "starling_integration_tests::tasks::noted");
    assert!(failure.to_string().contains("workers were lost while running it"), "{failure}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scheduler_that_does_not_return_is_reported_to_waiting_clients() {
    let mut processes = ProcessCluster::start(NODE, 1).unwrap();
    let options = ConnectOptions { patience: Some(Duration::from_secs(1)), ..ConnectOptions::default() };
    let cluster = processes.connect_with(options).await.unwrap();
    let waiting = cluster.submit(tasks::slow::task(600_000_u64, 0)).await.unwrap();
    processes.scheduler.kill().unwrap();
    assert!(matches!(waiting.result().await.unwrap_err(), ClientError::SchedulerLost(_)));
    assert!(matches!(
        cluster.submit(tasks::add::task(1, 1)).result().await.unwrap_err(),
        ClientError::SchedulerLost(_)
    ));
}
