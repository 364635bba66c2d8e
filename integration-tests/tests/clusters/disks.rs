//! Data directories that are full, corrupt or in use. The node reports the problem, and the other nodes continue.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use starling::{Cluster, ConnectOptions, Future, JobId, NodeStatus};
use starling_integration_tests::processes::{AutoCluster, ChildProcess, NodeLauncher, TEST_TIMEOUT, reserve_addr};
use starling_integration_tests::tasks;
use tempfile::TempDir;

const NODE: &str = env!("CARGO_BIN_EXE_test-node");

fn has_voters(count: usize) -> impl Fn(&NodeStatus) -> bool {
    move |status| status.leader.is_some() && status.quorum.as_ref().is_some_and(|quorum| quorum.voters.len() == count)
}

fn problem(status: &NodeStatus) -> &str {
    status.quorum.as_ref().and_then(|quorum| quorum.problem.as_deref()).unwrap_or("")
}

/// Runs a small job on the rest of the cluster.
async fn run_small_job(cluster: &Cluster) {
    let sums = cluster.map((0..40_i64).map(|x| tasks::add::task(x, 1)));
    let sums = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&sums)).await.unwrap().unwrap();
    assert_eq!(sums, (1..=40).collect::<Vec<i64>>());
}

/// Adds jobs until the last page of the log is full, and returns the first error.
async fn fill_log(cluster: &Cluster, jobs: &mut Vec<JobId>) -> Option<String> {
    for _ in 0..100 {
        match cluster.submit_detached(tasks::add::task(1_i64, 2_i64)).await {
            Ok(future) => jobs.push(future.job()),
            Err(error) => return Some(error.to_string()),
        }
    }
    None
}

/// Starts a node that must refuse to start. Returns its output.
fn expect_start_failure(command: &mut Command) -> String {
    let mut process = ChildProcess::start(command).unwrap();
    let status = process.wait().unwrap();
    let stderr = process.output();
    assert!(status.code().is_some_and(|code| code != 0), "{status}: {stderr}");
    assert!(!stderr.contains("panicked"), "{stderr}");
    stderr
}

/// Starts each node with its data directory on a small private mount, which disappears when the node exits.
struct SmallDisks;

impl SmallDisks {
    /// Returns true if such disks can be mounted. Otherwise it records a skip.
    fn are_supported() -> bool {
        let directory = tempfile::tempdir().unwrap();
        let output = SmallDisks.command_with_mount(directory.path(), "true").output();
        let problem = match &output {
            Ok(output) if output.status.success() => return true,
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        starling_testing::skip("mounts", &format!("a file system cannot be mounted here: {problem}"));
        false
    }

    fn command_with_mount(&self, mount_point: &Path, program: &str) -> Command {
        let mut command = Command::new("unshare");
        let script = "mkdir -p \"$0\" && mount -t tmpfs -o size=256k small \"$0\" && exec \"$@\"";
        command.args(["--mount", "sh", "-c", script]).arg(mount_point).arg(program);
        command
    }

    /// The command that starts a node again on its old disk. `namespace` holds the mount namespace of the first start.
    fn restart_command(command: &Command, namespace: &File) -> Command {
        let mut nsenter = Command::new("nsenter");
        nsenter.arg(format!("--mount=/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd()));
        // The first five arguments are those of `command_with_mount`.
        nsenter.args(command.get_args().skip(5));
        nsenter
    }
}

impl NodeLauncher for SmallDisks {
    fn command(&self, _number: usize, data: &Path) -> Command {
        self.command_with_mount(data, NODE)
    }

    fn listen(&self, _number: usize) -> String {
        reserve_addr()
    }
}

/// The path through which the test reaches a file in the process's mount namespace.
fn path_in_namespace(process: &ChildProcess, path: &Path) -> PathBuf {
    Path::new("/proc").join(process.id().to_string()).join("root").join(path.strip_prefix("/").unwrap())
}

/// Fills a disk to the last byte.
fn fill_disk(directory: &Path) {
    let mut file = std::fs::File::create(directory.join("filler")).unwrap();
    while file.write_all(&[1; 512]).is_ok() {}
    assert!(file.metadata().unwrap().len() > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_full_disk_reports_it_and_fails_over() {
    if !SmallDisks::are_supported() {
        return;
    }
    let mut auto = AutoCluster::start_at(SmallDisks, 3).unwrap();
    let before = auto.wait_for_status(2, has_voters(3)).await.unwrap();
    let leader = auto.leader(2).await.unwrap();
    let follower = (leader + 1) % 3;
    let cluster = auto.connect().await.unwrap();
    let slow = cluster.map((0..150).map(|value| tasks::slow::task(20_u64, value)));
    slow[3].wait().await.unwrap();

    let process = auto.process(leader).unwrap();
    let data = path_in_namespace(process, &auto.data_dir(leader));
    assert!(data.join("quorum/log").exists());
    fill_disk(&data);
    let _ = tokio::time::timeout(Duration::from_secs(5), fill_log(&cluster, &mut Vec::new())).await;
    // A further voting node gives the leader an entry to write to its log.
    auto.nodes.push(None);
    auto.start_one(3).unwrap();

    let after = auto
        .wait_for_status(follower, |status| status.leader.is_some() && status.leader != before.leader)
        .await
        .unwrap();
    assert!(after.term > before.term);
    let observed = auto.wait_for_status(leader, |status| !problem(status).is_empty()).await.unwrap();
    assert_ne!(observed.leader, Some(observed.node));
    let quorum_dir = auto.data_dir(leader).join("quorum");
    assert!(
        problem(&observed).contains(quorum_dir.to_str().unwrap()) && problem(&observed).contains("No space left"),
        "{observed:?}"
    );
    // The leader stays a member without a vote.
    let lost_its_vote = |status: &NodeStatus| unavailable_voters(status).contains(&format!("node-{leader}"));
    let observed = auto.wait_for_status(follower, lost_its_vote).await.unwrap();
    assert!(observed.members.iter().any(|member| member.name == format!("node-{leader}")), "{observed:?}");
    let results = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&slow)).await.unwrap().unwrap();
    assert_eq!(results, (0..150).collect::<Vec<i64>>());
    // It still runs tasks.
    cluster.wait_for_workers(4).await.unwrap();
    run_small_job(&cluster).await;
    // With free space it votes again without a restart.
    std::fs::remove_file(data.join("filler")).unwrap();
    auto.wait_for_status(leader, |status| problem(status).is_empty() && status.leader.is_some()).await.unwrap();
    auto.wait_for_status(follower, |status| unavailable_voters(status).is_empty()).await.unwrap();
    for number in 0..4 {
        let stderr = auto.process(number).unwrap().output();
        assert!(!stderr.contains("panicked"), "node {number}: {stderr}");
    }
}

/// The names of the voters that are unavailable.
fn unavailable_voters(status: &NodeStatus) -> Vec<String> {
    status.quorum.iter().flat_map(|quorum| &quorum.away).map(|member| member.name.clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_scheduler_with_a_full_disk_keeps_running_and_persists_jobs_once_space_is_freed() {
    if !SmallDisks::are_supported() {
        return;
    }
    let mut auto = AutoCluster::start_at(SmallDisks, 1).unwrap();
    let cluster = auto.connect().await.unwrap();
    let first_job = cluster.submit_detached(tasks::add::task(40_i64, 2_i64)).await.unwrap().job();
    let data = path_in_namespace(auto.process(0).unwrap(), &auto.data_dir(0));
    fill_disk(&data);

    let mut stored = vec![first_job];
    let refused = fill_log(&cluster, &mut stored).await.unwrap();
    assert!(refused.contains("No space left") && !refused.contains("connect again"), "{refused}");
    let observed = auto.wait_for_status(0, |status| !problem(status).is_empty()).await.unwrap();
    assert!(problem(&observed).contains("No space left"), "{observed:?}");
    assert_eq!((observed.leader, unavailable_voters(&observed)), (Some(observed.node), vec!["node-0".to_owned()]));
    // Jobs that need no ledger still run, also those of new clients.
    run_small_job(&cluster).await;
    run_small_job(&auto.connect().await.unwrap()).await;

    std::fs::remove_file(data.join("filler")).unwrap();
    let observed = auto.wait_for_status(0, |status| problem(status).is_empty()).await.unwrap();
    assert_eq!((observed.leader, unavailable_voters(&observed)), (Some(observed.node), Vec::new()));
    let second_job = cluster.submit_detached(tasks::add::task(1_i64, 2_i64)).await.unwrap().job();
    for (job, sum) in [(first_job, 42), (second_job, 3)] {
        let results: Vec<Future<i64>> = cluster.detached(job).await.unwrap();
        assert_eq!(results[0].result().await.unwrap(), sum);
    }
    run_small_job(&cluster).await;

    // After a restart the node knows the detached jobs, but not the rejected one.
    let namespace = File::open(format!("/proc/{}/ns/mnt", auto.process(0).unwrap().id())).unwrap();
    let addr = auto.nodes[0].as_ref().unwrap().addr.clone();
    auto.kill(0).unwrap();
    let node = ChildProcess::start(&mut SmallDisks::restart_command(&auto.command(0), &namespace)).unwrap();
    node.wait_for_line(|line| line.contains("is ready").then_some(())).unwrap();
    let jobs = Cluster::connect_with(&addr, auto.options()).await.unwrap().jobs().await.unwrap();
    let detached: Vec<JobId> = jobs.iter().filter(|job| job.is_detached).map(|job| job.job).collect();
    assert_eq!(detached, [stored, vec![second_job]].concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_corrupt_log_names_the_file_and_fails_to_start_without_affecting_others() {
    let mut auto = AutoCluster::start(NODE, 3).unwrap();
    // A node that is killed while it still appends the change of voters may have an incomplete log.
    for number in 0..3 {
        auto.wait_for_status(number, has_voters(3)).await.unwrap();
    }
    let (leader, _) = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
    let (stopped, follower) = ((leader + 1) % 3, (leader + 2) % 3);
    auto.kill(stopped).unwrap();
    let log = auto.data_dir(stopped).join("quorum/log");
    let intact = std::fs::read(&log).unwrap();
    let changed_in_the_middle = {
        let mut changed = intact.clone();
        changed[intact.len() / 2] ^= 0x10;
        changed
    };
    for damaged in [&intact[..intact.len() / 2], &intact[..intact.len() - 3], &changed_in_the_middle, &[]] {
        std::fs::write(&log, damaged).unwrap();
        let stderr = expect_start_failure(&mut auto.command(stopped));
        assert!(stderr.contains(&format!("{} is damaged", log.display())), "{stderr}");
        assert!(stderr.contains("start the node as a new one, with another --data-dir and with --join"), "{stderr}");
        assert_eq!(std::fs::read(&log).unwrap(), damaged, "it was left alone");
    }
    std::fs::remove_file(&log).unwrap();
    let stderr = expect_start_failure(&mut auto.command(stopped));
    assert!(stderr.contains(&format!("{} is damaged (it is missing)", log.display())), "{stderr}");
    let cluster = auto.connect().await.unwrap();
    run_small_job(&cluster).await;
    let before = auto.wait_for_status(follower, has_voters(3)).await.unwrap();

    // A crash may leave an incomplete record at the end, which the node removes.
    std::fs::write(&log, [&intact[..], &[7; 5]].concat()).unwrap();
    auto.start_one(stopped).unwrap();
    let stderr = auto.process(stopped).unwrap().output();
    let removed = stderr.lines().find(|line| line.contains("removed a record from the end of the log"));
    assert!(removed.is_some_and(|line| line.contains(log.to_str().unwrap())), "{stderr}");
    let after = auto.wait_for_status(stopped, has_voters(3)).await.unwrap();
    assert_eq!((after.leader, after.term), (before.leader, before.term));
    cluster.wait_for_workers(3).await.unwrap();
    run_small_job(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_node_on_a_locked_data_directory_is_rejected() {
    let auto = AutoCluster::start(NODE, 3).unwrap();
    auto.wait_for_status(0, has_voters(3)).await.unwrap();
    let cluster = auto.connect().await.unwrap();
    let before = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
    let locked_dir = auto.data_dir(1);
    for role in [&["--role", "auto"][..], &["--role", "scheduler"], &[]] {
        let mut command = Command::new(NODE);
        command.args(role).args(["--listen", "/ip4/127.0.0.1/tcp/0", "--name", "second", "--join"]);
        command.arg(&auto.nodes[0].as_ref().unwrap().addr).arg("--secret-file").arg(auto.secret_file());
        let stderr = expect_start_failure(command.arg("--data-dir").arg(&locked_dir));
        let expected = format!("the data directory {} is in use by another node", locked_dir.display());
        assert!(stderr.contains(&expected), "{role:?}: {stderr}");
        run_small_job(&cluster).await;
    }
    assert_eq!(auto.agreed_leader(&[0, 1, 2]).await.unwrap(), before);
    let members = auto.status(2).await.unwrap().members;
    let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).filter(|name| *name != "status").collect();
    assert!(["node-0", "node-1", "node-2"].iter().all(|name| names.contains(name)), "{names:?}");
    assert!(!names.contains(&"second"), "{names:?}");
    cluster.wait_for_workers(3).await.unwrap();
}

/// Creates a home directory with the first release's files in their default locations.
fn released_home(port: u16) -> TempDir {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let home = tempfile::tempdir().unwrap();
    let (config, data) = (".config/starling", format!(".local/state/starling/node-{port}"));
    let data = data.as_str();
    let locations = [("secret", config), ("node.toml", config), ("identity", data), ("run.log", ".")];
    let quorum_files = ["vote", "log", "snapshot"].map(|name| (name, "quorum"));
    for (name, destination) in locations {
        copy(&released.join(name), &home.path().join(destination));
    }
    for (name, directory) in quorum_files {
        copy(&released.join(directory).join(name), &home.path().join(data).join(directory));
    }
    home
}

/// Copies a file into a directory and restores the mode that a checkout loses: readable by the owner only.
fn copy(file: &Path, directory: &Path) {
    std::fs::create_dir_all(directory).unwrap();
    let copy = directory.join(file.file_name().unwrap());
    std::fs::write(&copy, std::fs::read(file).unwrap()).unwrap();
    std::fs::set_permissions(&copy, std::fs::Permissions::from_mode(0o600)).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn data_stored_by_the_first_release_opens_completely() {
    let port = starling_testing::reserve_port();
    let home = released_home(port);
    let addr = format!("/ip4/127.0.0.1/tcp/{port}");
    let mut command = Command::new(NODE);
    command.env("HOME", home.path()).env_remove("XDG_CONFIG_HOME").env_remove("XDG_STATE_HOME");
    command.env_remove("STARLING_SECRET").args(["--listen", &addr, "--threads", "2"]);
    let node = ChildProcess::start(&mut command).unwrap();
    node.wait_for_line(|line| line.contains("is ready").then_some(())).unwrap();

    let secret_file = Some(home.path().join(".config/starling/secret"));
    let options = ConnectOptions { secret_file, ..ConnectOptions::default() };
    let cluster = Cluster::connect_with(&addr, options).await.unwrap();
    cluster.wait_for_workers(1).await.unwrap();
    // The name and the limit come from the configuration file.
    let worker = &cluster.worker_infos()[0];
    assert_eq!((worker.name.as_str(), worker.memory_limit), ("released", 256 << 20));
    assert!(worker.resources.contains_key("gpu"));

    let mut names = cluster.data_sets().await.unwrap();
    names.sort_unstable();
    assert_eq!(names, ["later", "squares", "total"]);
    let squares: Vec<Future<i64>> = cluster.data_set("squares").await.unwrap();
    assert_eq!(cluster.gather(&squares).await.unwrap(), (1..=10).map(|x| x * x).collect::<Vec<i64>>());
    for (name, value) in [("total", 385), ("later", 42)] {
        let futures: Vec<Future<i64>> = cluster.data_set(name).await.unwrap();
        assert_eq!(cluster.gather(&futures).await.unwrap(), [value]);
    }
    let job = async |name: &str| JobId(cluster.metadata().get(name).await.unwrap().unwrap());
    let words: Vec<Future<BTreeMap<String, u64>>> = cluster.detached(job("released.words").await).await.unwrap();
    let counts = [("a", 2), ("is", 1), ("rose", 2)].map(|(word, count)| (word.to_owned(), count));
    assert_eq!(words[0].result().await.unwrap(), BTreeMap::from(counts));
    let failed: Vec<Future<u64>> = cluster.detached(job("released.failed").await).await.unwrap();
    let failure = failed[0].result().await.unwrap_err().to_string();
    assert!(failure.contains("record 7 is bad"), "{failure}");
    assert_eq!(cluster.variable::<f64>("rate").get().await.unwrap(), 0.5);
    let found = cluster.queue::<String>("found", 100);
    assert_eq!([found.get().await.unwrap(), found.get().await.unwrap()], ["a.csv", "b.csv"]);

    let replayed = Command::new(NODE).arg("replay").arg(home.path().join("run.log")).output().unwrap();
    let replay_output = String::from_utf8(replayed.stdout).unwrap();
    let lines = [
        "recorded: 22 events",
        "tasks:    2 submitted; at the end 2 forgotten",
        "attempts: 2 given to workers, 1 finished, 1 failed",
        "failed: record 7 is bad: the disk said no",
    ];
    assert!(replayed.status.success() && lines.iter().all(|line| replay_output.contains(line)), "{replay_output}");
}
