//! Detached jobs, submitted and queried through the CLI, on multi-process clusters.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use starling_integration_tests::processes::{ChildProcess, ProcessCluster, TEST_TIMEOUT};
use starling_integration_tests::tasks;

const NODE: &str = env!("CARGO_BIN_EXE_test-node");

/// Runs a CLI command against the node at this address.
fn run_cli(processes: &ProcessCluster, addr: &str, args: &[&str]) -> Output {
    let mut command = Command::new(NODE);
    command.args(args).args(["--join", addr, "--secret-file"]).arg(processes.secret_file()).stdin(Stdio::null());
    command.output().unwrap()
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

/// The standard output of a command, which must succeed.
fn stdout_of(output: &Output) -> &str {
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    text(&output.stdout)
}

/// The address of a worker.
fn addr_of(worker: &ChildProcess) -> String {
    worker.wait_for_line(|line| line.strip_prefix("listening on ").map(str::to_owned)).unwrap()
}

/// Detaches a job from a client that exits immediately. Returns the job's number.
fn detach(processes: &ProcessCluster, task: &str, args: &str) -> String {
    let output = run_cli(processes, &processes.addr, &["submit", task, args, "--detach", "--name", "nightly"]);
    stdout_of(&output).trim_end().to_owned()
}

/// Polls until the condition holds.
fn eventually(mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "the condition did not become true");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Starts a killed scheduler again at its address, on its old data directory.
fn start_scheduler(processes: &ProcessCluster, data: &Path) -> ChildProcess {
    let mut command = Command::new(NODE);
    command.args(["--role", "scheduler", "--listen", &processes.addr, "--secret-file"]).arg(processes.secret_file());
    let scheduler = ChildProcess::start(command.arg("--data-dir").arg(data)).unwrap();
    scheduler.wait_for_line(|line| line.starts_with("listening on ").then_some(())).unwrap();
    scheduler
}

#[test]
fn a_detached_job_outlives_its_client_and_its_scheduler_and_any_node_gives_its_result() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let args = [OsStr::new("--data-dir"), data.as_os_str()];
    let mut processes = ProcessCluster::start_with(NODE, 2, &args).unwrap();
    let worker_addr = addr_of(&processes.workers[0]);
    let started_file = directory.path().join("begun");
    let long = detach(&processes, "touch_and_sleep", &serde_json::to_string(&(&started_file, 600_000)).unwrap());
    eventually(|| started_file.exists());
    let short = detach(&processes, "add", "[40, 2]");

    let unfinished = run_cli(&processes, &worker_addr, &["result", &long]);
    assert_eq!((text(&unfinished.stdout), unfinished.status.code()), ("", Some(1)));
    let expected = format!("job {long} has 0 of its 1 results: pass --wait");
    assert!(text(&unfinished.stderr).contains(&expected), "{}", text(&unfinished.stderr));

    processes.scheduler.kill().unwrap();
    processes.scheduler = start_scheduler(&processes, &data);
    assert_eq!(stdout_of(&run_cli(&processes, &worker_addr, &["result", &short, "--wait"])), "42\n");
    let object = run_cli(&processes, &worker_addr, &["result", &short, "--output", "json"]);
    let object: serde_json::Value = serde_json::from_str(stdout_of(&object)).unwrap();
    assert_eq!(object["results"][0]["task"], "starling_integration_tests::tasks::add");
    assert_eq!(object["results"][0]["result"], 42);

    let listed = run_cli(&processes, &worker_addr, &["jobs", "--output", "json"]);
    // Jobs of clients that have just left may still be listed for a moment.
    let jobs = stdout_of(&listed).lines().map(|line| serde_json::from_str(line).unwrap());
    let jobs: Vec<serde_json::Value> = jobs.filter(|job: &serde_json::Value| job["is_detached"] == true).collect();
    assert_eq!(jobs.len(), 2, "{jobs:?}");
    for job in &jobs {
        assert!([&long, &short].contains(&&job["job"].to_string()), "{job}");
        assert_eq!((&job["name"], &job["has_client"]), (&"nightly".into(), &false.into()));
    }
    let table = run_cli(&processes, &worker_addr, &["jobs"]);
    let row = |line: &str| line.split_whitespace().take(3).map(str::to_owned).collect::<Vec<_>>();
    let rows: Vec<_> = stdout_of(&table).lines().map(row).collect();
    assert_eq!(rows[0], ["JOB", "NAME", "STATE"]);
    for job in [&long, &short] {
        assert!(rows.contains(&vec![job.clone(), "nightly".to_owned(), "detached".to_owned()]), "{rows:?}");
    }

    let forgotten = run_cli(&processes, &worker_addr, &["forget", &long]);
    assert_eq!(stdout_of(&forgotten), format!("job {long} is forgotten\n"));
    for command in ["forget", "result"] {
        let missing = run_cli(&processes, &processes.addr, &[command, &long]);
        assert_eq!((text(&missing.stdout), missing.status.code()), ("", Some(1)));
        assert!(text(&missing.stderr).contains("there is no detached job"), "{}", text(&missing.stderr));
    }
    assert_eq!(stdout_of(&run_cli(&processes, &worker_addr, &["result", &short])), "42\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn weights_and_cancellations_outlive_the_scheduler() {
    let directory = tempfile::tempdir().unwrap();
    let mut processes =
        ProcessCluster::start_with(NODE, 1, &[OsStr::new("--data-dir"), directory.path().as_os_str()]).unwrap();
    let backlog = || (0..4_000).map(|value| tasks::slow::task(200_u64, value));
    let cluster = processes.connect().await.unwrap();
    cluster.set_weight(5).unwrap();
    let weighted_job = cluster.submit_all_detached(backlog()).await.unwrap().job();
    let cancelled = cluster.submit_all_detached(backlog()).await.unwrap().job().0.to_string();
    cluster.set_weight(3).unwrap();
    let futures = cluster.map(backlog());
    assert!(stdout_of(&run_cli(&processes, &processes.addr, &["cancel", &cancelled])).starts_with("cancelled "));

    processes.scheduler.kill().unwrap();
    processes.scheduler = start_scheduler(&processes, directory.path());
    // This waits for the end of the recovery.
    cluster.jobs().await.unwrap();
    let shares = cluster.shares().await.unwrap();
    let weight_of = |job| shares.iter().find(|share| share.job == job).unwrap().weight.get();
    assert_eq!([cluster.job(), weighted_job].map(weight_of), [3, 5]);
    let missing = run_cli(&processes, &processes.addr, &["cancel", &cancelled]);
    assert!(!missing.status.success() && text(&missing.stderr).contains("there is no job"), "{missing:?}");

    assert_eq!(stdout_of(&run_cli(&processes, &processes.addr, &["submit", "add", "[40, 2]"])), "42\n");
    stdout_of(&run_cli(&processes, &processes.addr, &["cancel", &cluster.job().0.to_string()]));
    let error = futures.last().unwrap().result().await.unwrap_err();
    assert!(error.to_string().contains("cancelled"), "{error}");
}

#[test]
fn a_killed_clients_job_is_released_but_a_silent_clients_job_gets_a_grace_period() {
    let directory = tempfile::tempdir().unwrap();
    let processes = ProcessCluster::start(NODE, 2).unwrap();
    let start_client = |name: &str| {
        let started_file = directory.path().join(name);
        let args = serde_json::to_string(&(&started_file, 600_000)).unwrap();
        let mut command = Command::new(NODE);
        command.args(["submit", "touch_and_sleep", &args, "--name", name, "--join", &processes.addr, "--secret-file"]);
        let client = ChildProcess::start(command.arg(processes.secret_file())).unwrap();
        eventually(|| started_file.exists());
        client
    };
    let has_job = |name: &str| {
        let listed = run_cli(&processes, &processes.addr, &["jobs", "--output", "json"]);
        let mut jobs = stdout_of(&listed).lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        jobs.any(|job| job["name"] == name)
    };
    let (silent, mut killed) = (start_client("silent"), start_client("killed"));
    assert!(has_job("killed"));

    // The silent client's grace period begins first. If the killed client got one too, its job would be released last.
    kill(Pid::from_raw(silent.id() as i32), Signal::SIGSTOP).unwrap();
    let is_silence = |line: &str| (line.contains("member down") && line.contains("Silent")).then_some(());
    processes.scheduler.wait_for_line(is_silence).unwrap();
    killed.kill().unwrap();
    eventually(|| !has_job("killed"));
    assert!(has_job("silent"));
}

#[test]
fn any_node_reports_the_cluster_status_and_a_missing_leader() {
    let directory = tempfile::tempdir().unwrap();
    let args = [OsStr::new("--name"), OsStr::new("alpha"), OsStr::new("--data-dir"), directory.path().as_os_str()];
    let mut processes = ProcessCluster::start_with(NODE, 1, &args).unwrap();
    let worker_addr = addr_of(&processes.workers[0]);
    let status = run_cli(&processes, &processes.addr, &["status"]);
    let printed = stdout_of(&status);
    assert!(printed.starts_with("alpha leads, in term ") && printed.contains("\nvoters: alpha ("), "{printed}");
    assert!(printed.contains("if alpha is lost, the cluster stops until alpha is started again"), "{printed}");
    // A node that is not a voter knows the leader, but not the voters.
    let object: serde_json::Value =
        serde_json::from_str(stdout_of(&run_cli(&processes, &worker_addr, &["status", "--output", "json"]))).unwrap();
    assert_eq!((&object["leader"], &object["voters"]), (&"alpha".into(), &serde_json::json!([])));

    processes.scheduler.kill().unwrap();
    let mut last = String::new();
    eventually(|| {
        let status = run_cli(&processes, &worker_addr, &["status"]);
        last = text(&status.stdout).to_owned();
        status.status.code() == Some(1)
    });
    assert!(last.starts_with("there is no leader; the last term is "), "{last}");
    let unreachable_status = run_cli(&processes, &processes.addr, &["status"]);
    assert_eq!((text(&unreachable_status.stdout), unreachable_status.status.code()), ("", Some(1)));
}

#[test]
fn any_node_lists_detached_jobs_even_without_a_leader() {
    let mut processes = ProcessCluster::start(NODE, 2).unwrap();
    let worker_addr = addr_of(&processes.workers[0]);
    let job = detach(&processes, "add", "[40, 2]");
    let title = format!("results of job {job}");
    // The job may be listed before its result exists.
    eventually(|| {
        let listed = run_cli(&processes, &worker_addr, &["data", "--sets", "--output", "json"]);
        let object = serde_json::from_str::<serde_json::Value>(stdout_of(&listed));
        object.is_ok_and(|object| !object["partitions"][0]["nodes"][0].is_null())
    });
    assert!(stdout_of(&run_cli(&processes, &worker_addr, &["data", "--sets"])).contains(&title));
    let combined = run_cli(&processes, &worker_addr, &["data"]);
    assert!(text(&combined.stderr).contains(&title), "{}", text(&combined.stderr));
    let files = run_cli(&processes, &worker_addr, &["data", "*"]);
    assert!(stdout_of(&combined).ends_with(" files on 2 nodes\n"), "{}", stdout_of(&combined));
    assert_eq!(stdout_of(&combined), stdout_of(&files));

    processes.scheduler.kill().unwrap();
    let object = run_cli(&processes, &worker_addr, &["data", "--sets", "--output", "json"]);
    let object: serde_json::Value = serde_json::from_str(stdout_of(&object)).unwrap();
    assert_eq!((&object["job"], &object["len"]), (&job.parse::<u32>().unwrap().into(), &1.into()));
    assert_eq!(object["partitions"][0]["nodes"].as_array().unwrap().len(), 1);
    // A leader is listed until the other nodes notice its loss.
    eventually(|| {
        let combined = run_cli(&processes, &worker_addr, &["data"]);
        assert!(text(&combined.stderr).contains(&title), "{}", text(&combined.stderr));
        text(&combined.stderr).contains("files are not listed while there is no leader")
    });
}
