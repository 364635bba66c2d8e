//! A cluster on loopback runs a job while members with its secret misbehave towards its leader.
//!
//! The honest nodes and their client are this process. Each faulty member is a process of its own, which runs this
//! program again. So the memory and the CPU time of this process are those of the honest side alone.

#![cfg(target_os = "linux")]
#![allow(missing_docs, clippy::unwrap_used, clippy::print_stdout, reason = "a test, which prints its figures")]

mod faults;

use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use starling_actors::{Cluster, ConnectOptions, Node, NodeConfig, NodeRole};
use starling_link::NoOutputs;
use starling_runtime::mesh::{MemberInfo, Mesh, MeshConfig, MeshLimits, Role, parse_addr};
use starling_runtime::secret::{ClusterSecret, SecretSource};
use starling_runtime::value::Buffer;

use self::faults::{BANNED, FAULTS, FaultyMember};

/// The time after which a phase counts as stuck. In a debug build on a loaded machine, one can take over a minute.
const TEST_TIMEOUT: Duration = Duration::from_secs(200);

/// The maximum growth of the resident memory. Together, the faulty members send more than 12 GiB.
const GROWTH_MIB_MAX: u64 = 640;

/// The environment variable with a process's fault, the leader's address and the secret.
const FAULT_ENV: &str = "STARLING_TEST_FAULT";

/// The line that a faulty member prints when it has opened 10,000 streams.
const STREAMS_OPENED: &str = "10,000 streams were opened";

/// The number of small tasks in a round of the honest job.
const ROUND_TASKS: u64 = 500;

/// The warnings of this process.
static LOG: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        LOG.lock().unwrap().push(String::from_utf8_lossy(line).into_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// True if a warning has this text, with the id, the name and the address of this fault's member.
fn is_logged(fault: &str, log_text: &str) -> bool {
    let parts = [log_text, "node=", &format!("name=\"{fault}\""), "addr=/ip4/127.0.0.1/"];
    LOG.lock().unwrap().iter().any(|line| parts.iter().all(|part| line.contains(part)))
}

#[starling_macros::task(crate = starling_runtime)]
fn square(number: u64) -> u64 {
    number * number
}

#[starling_macros::task(crate = starling_runtime)]
fn ones(nbytes: u64) -> Buffer {
    vec![1_u8; nbytes as usize].into()
}

#[starling_macros::task(crate = starling_runtime)]
fn length(bytes: &Buffer) -> u64 {
    bytes.len() as u64
}

/// A leader that also runs tasks, a worker and a client.
struct HonestCluster {
    nodes: [Node; 2],
    client: Cluster,
    secret: ClusterSecret,
}

impl HonestCluster {
    async fn start() -> HonestCluster {
        let log = tracing_subscriber::fmt().with_ansi(false).with_env_filter("starling=warn");
        log.with_writer(|| LogWriter).init();
        let secret = ClusterSecret::generate();
        let config = |role, name: &str| NodeConfig {
            name: name.to_owned(),
            listen: vec![parse_addr("127.0.0.1:0").unwrap()],
            secret: Some(secret.clone()),
            nthreads: 1,
            ..NodeConfig::new(role)
        };
        let leader = Node::start(config(NodeRole::Auto, "honest-leader")).await.unwrap();
        let join = leader.listen_addrs();
        let worker = Node::start(NodeConfig { join, ..config(NodeRole::Worker, "honest-worker") }).await.unwrap();
        let name = Some("honest-client".to_owned());
        let options = ConnectOptions { secret: Some(secret.clone()), name, ..ConnectOptions::default() };
        let client = Cluster::connect_any(&leader.listen_addrs(), options).await.unwrap();
        HonestCluster { nodes: [leader, worker], client, secret }
    }

    /// Runs small tasks and a transfer to the leader, and checks the results.
    async fn run_round(&self) {
        let output = self.client.submit(ones::task(100_000).workers(["honest-worker"]));
        let moved = self.client.submit(length::task(&output).workers(["honest-leader"]));
        let squares = self.client.gather(&self.client.map((0..ROUND_TASKS).map(square::task))).await.unwrap();
        assert!(squares.into_iter().eq((0..ROUND_TASKS).map(square)));
        assert_eq!(moved.result().await.unwrap(), 100_000);
    }

    /// Runs rounds until a condition holds.
    async fn work_until(&self, mut is_done: impl FnMut() -> bool) -> Throughput {
        let (started, cpu_before, mut tasks) = (Instant::now(), cpu_seconds(), 0.0);
        let working = async {
            while tasks == 0.0 || !is_done() {
                self.run_round().await;
                tasks += ROUND_TASKS as f64;
            }
        };
        let outcome = tokio::time::timeout(TEST_TIMEOUT, working).await;
        assert!(outcome.is_ok(), "not done in time; the log:\n{}", LOG.lock().unwrap().concat());
        Throughput {
            per_wall_second: tasks / started.elapsed().as_secs_f64(),
            per_cpu_second: tasks / (cpu_seconds() - cpu_before),
        }
    }

    async fn work_for(&self, time: Duration) -> Throughput {
        let end = Instant::now() + time;
        self.work_until(|| Instant::now() >= end).await
    }

    fn start_faulty(&self, fault: &str) -> FaultyProcess {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "play_a_faulty_member", "--ignored", "--nocapture"])
            .env(FAULT_ENV, format!("{fault} {} {}", self.nodes[0].listen_addrs()[0], self.secret.to_text()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let has_opened_streams = Arc::new(AtomicBool::new(false));
        let (lines, flag) = (BufReader::new(child.stdout.take().unwrap()).lines(), has_opened_streams.clone());
        std::thread::spawn(move || {
            let matching_lines = lines.map_while(Result::ok).filter(|line| line.contains(STREAMS_OPENED));
            matching_lines.for_each(|_| flag.store(true, Ordering::Relaxed));
        });
        FaultyProcess { child, has_opened_streams }
    }
}

struct FaultyProcess {
    child: Child,
    has_opened_streams: Arc<AtomicBool>,
}

impl Drop for FaultyProcess {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Tasks per wall-clock second, and per second of this process's CPU time.
#[derive(Clone, Copy, Default)]
struct Throughput {
    per_wall_second: f64,
    per_cpu_second: f64,
}

impl Throughput {
    fn best(self, other: Throughput) -> Throughput {
        Throughput {
            per_wall_second: self.per_wall_second.max(other.per_wall_second),
            per_cpu_second: self.per_cpu_second.max(other.per_cpu_second),
        }
    }

    fn print(self, label: &str, baseline: Throughput) {
        let (per_wall_second, per_cpu_second) = (
            100.0 * self.per_wall_second / baseline.per_wall_second,
            100.0 * self.per_cpu_second / baseline.per_cpu_second,
        );
        println!(
            "{label}: {per_wall_second:.0}% of {:.0} tasks a second, {per_cpu_second:.0}% by CPU time",
            baseline.per_wall_second
        );
    }
}

fn cpu_seconds() -> f64 {
    let usage = getrusage(UsageWho::RUSAGE_SELF).unwrap();
    (usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6
}

fn peak_resident_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_goes_on_in_bounded_memory_and_the_log_names_each_faulty_member() {
    let cluster = HonestCluster::start().await;
    let baseline = cluster.work_for(Duration::from_secs(1)).await;
    let before = peak_resident_mib();

    let mut faulty = Vec::from(FAULTS.map(|(fault, log_text)| (fault, log_text, cluster.start_faulty(fault))));
    // Kill a member once it has been logged, to free CPU time for the others.
    let all_are_logged = || {
        faulty.retain(|(fault, log_text, _)| {
            *fault == "many-streams" || log_text.is_none_or(|candidate| !is_logged(fault, candidate))
        });
        FAULTS.iter().all(|(fault, log_text)| log_text.is_none_or(|log_text| is_logged(fault, log_text)))
    };
    cluster.work_until(all_are_logged).await.print("with all faults at once", baseline);
    faulty.retain(|(fault, ..)| *fault == "many-streams");
    let has_opened_streams = || faulty[0].2.has_opened_streams.load(Ordering::Relaxed);
    cluster.work_until(has_opened_streams).await.print("with 10,000 streams", baseline);

    let (growth, log) = (peak_resident_mib() - before, LOG.lock().unwrap().clone());
    println!("the memory has grown by {growth} MiB; the log:\n{}", log.concat());
    assert!(growth <= GROWTH_MIB_MAX);
    assert!(!log.iter().any(|line| line.contains("name=\"honest") && line.contains("accounts")));
    for (fault, log_text) in FAULTS {
        let lines = log.iter().filter(|line| line.contains(&format!("name=\"{fault}\""))).count();
        assert!(lines <= 8, "{lines} lines about {fault}");
        assert_eq!(is_logged(fault, "is banned"), log_text == BANNED, "{fault}");
    }
}

/// Compares the job's speed with and without each fault. The figures by CPU time leave out the time for which the
/// faulty process itself has taken a core, which it would not on another machine. `FAULTS=a,b` selects faults.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement, which takes minutes"]
async fn measure_the_speed_of_honest_work() {
    const RUN: Duration = Duration::from_secs(1);
    let cluster = HonestCluster::start().await;
    let selected = std::env::var("FAULTS").ok();
    for (fault, log_text) in
        FAULTS.into_iter().filter(|(candidate, _)| selected.as_ref().is_none_or(|all| all.contains(candidate)))
    {
        let (mut baseline, mut with_fault) = (Throughput::default(), Throughput::default());
        for _ in 0..2 {
            baseline = baseline.best(cluster.work_for(RUN).await);
        }
        let faulty = cluster.start_faulty(fault);
        // The member first uses up the burst that it is allowed.
        let end = Instant::now() + 12 * RUN;
        let is_logged = || is_logged(fault, log_text.unwrap_or("too many"));
        let burst = cluster.work_until(|| is_logged() || Instant::now() >= end).await;
        burst.print(&format!("{fault}, at first (named: {})", is_logged()), baseline);
        for _ in 0..3 {
            with_fault = with_fault.best(cluster.work_for(RUN).await);
        }
        drop(faulty);
        baseline = baseline.best(cluster.work_for(RUN).await);
        with_fault.print(fault, baseline);
    }
}

#[tokio::test]
#[ignore = "the process of a faulty member, which the other tests start"]
async fn play_a_faulty_member() {
    let Ok(settings) = std::env::var(FAULT_ENV) else { return };
    let [fault, addr, secret] = settings.split(' ').collect::<Vec<_>>()[..] else { panic!("{settings}") };
    // The process ends with the test, even if that is killed.
    std::thread::spawn(|| {
        drop(io::copy(&mut io::stdin(), &mut io::sink()));
        std::process::exit(0);
    });
    let secret = Some(ClusterSecret::from_text(secret, SecretSource::Configuration).unwrap());
    let member = MemberInfo { name: fault.to_owned(), role: Role::Client, room: 0, keeps: false };
    let config = MeshConfig { keypair: None, listen: Vec::new(), secret, member, limits: MeshLimits::default() };
    let (mesh, mut events) = Mesh::start(config, Arc::new(NoOutputs)).await.unwrap();
    tokio::spawn(async move { while events.recv().await.is_some() {} });
    let addr = addr.parse().unwrap();
    let leader = loop {
        match mesh.join(&addr).await {
            Ok(leader) => break leader,
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    };
    let member = FaultyMember { mesh, leader, addr, streams_opened: AtomicU64::new(0) };
    let reporting = async {
        while member.streams_opened.load(Ordering::Relaxed) < 10_000 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        println!("{STREAMS_OPENED}");
    };
    tokio::join!(reporting, member.misbehave(fault));
}
