//! Starts and disturbs the processes of the nodes, and collects their reports.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use starling::ClusterSecret;
use starling_testing::reserve_port;
use tempfile::TempDir;

use crate::history::History;
use crate::protocol::{JOURNALS, Order, Outcome, Report, Run, SETUP_VARIABLE, Setup, Status};

pub(crate) const NODES: usize = 3;
/// The test that a node's process runs.
const TEST_NAME: &str = "every_acknowledged_change_is_present_exactly_once";
/// The longest wait for anything. It is twice the deadline of a call.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The number of changes to each journal that each node must get acknowledged after a fault. It exceeds the calls in
/// flight, whose answers may be older than the fault.
const ACKNOWLEDGEMENTS_MIN: usize = 20;

pub(crate) struct Cluster {
    /// `None` while the node is down.
    processes: [Option<Process>; NODES],
    ports: Vec<u16>,
    /// The number of processes that were started.
    starts: u32,
    observed: Arc<Mutex<Observed>>,
    directory: TempDir,
}

struct Process {
    child: Child,
    reader: JoinHandle<()>,
}

#[derive(Default)]
struct Observed {
    histories: [History; JOURNALS],
    states: BTreeMap<usize, Vec<Run>>,
    progress: [Progress; NODES],
    failure_count: usize,
}

/// What a node has reported since the test began to wait for its recovery.
#[derive(Debug, Default)]
struct Progress {
    status: Option<Status>,
    acknowledgements: [usize; JOURNALS],
}

impl Progress {
    fn has_recovered(&self) -> bool {
        let is_ready = self.status.as_ref().is_some_and(|status| status.problem.is_none());
        is_ready && self.acknowledgements.iter().all(|count| *count >= ACKNOWLEDGEMENTS_MIN)
    }
}

impl Cluster {
    pub(crate) fn start() -> Cluster {
        let directory = tempfile::Builder::new().prefix("starling-soak-").tempdir().unwrap();
        ClusterSecret::create(&directory.path().join("secret")).unwrap();
        let ports = (0..NODES).map(|_| reserve_port()).collect();
        let mut cluster =
            Cluster { processes: Default::default(), ports, starts: 0, observed: Arc::default(), directory };
        (0..NODES).for_each(|node| cluster.restart(node));
        cluster.wait_until_recovered();
        cluster
    }

    /// Starts a node that is down, on its port and its data directory.
    pub(crate) fn restart(&mut self, node: usize) {
        self.starts += 1;
        let directory = self.directory.path();
        let setup =
            Setup { directory: directory.to_owned(), index: node, ports: self.ports.clone(), writer: self.starts };
        let log = File::options().create(true).append(true).open(directory.join(format!("node-{node}.log"))).unwrap();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", TEST_NAME, "--nocapture"]).env(SETUP_VARIABLE, serde_json::to_string(&setup).unwrap());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let (output, observed) = (child.stdout.take().unwrap(), self.observed.clone());
        let reader = std::thread::spawn(move || read_reports(node, output, &observed));
        self.processes[node] = Some(Process { child, reader });
    }

    pub(crate) fn kill(&mut self, node: usize) {
        let Some(Process { mut child, reader }) = self.processes[node].take() else { return };
        // The process may have ended already.
        let _ = child.kill();
        child.wait().unwrap();
        reader.join().unwrap();
    }

    pub(crate) fn shut_down(&mut self, node: usize) {
        self.order(node, Order::ShutDown);
        self.wait_until(&format!("node {node} has shut down"), |cluster| {
            cluster.child(node).try_wait().unwrap().is_some()
        });
        let status = self.child(node).wait().unwrap();
        assert!(status.success(), "the shutdown of node {node} has ended with {status}");
        self.kill(node);
    }

    pub(crate) fn signal(&mut self, node: usize, signal: &str) {
        let script = format!("kill -{signal} {}", self.child(node).id());
        assert!(Command::new("sh").args(["-c", &script]).status().unwrap().success());
    }

    pub(crate) fn order(&mut self, node: usize, order: Order) {
        let input = self.child(node).stdin.as_mut().unwrap();
        writeln!(input, "{}", serde_json::to_string(&order).unwrap()).unwrap();
    }

    pub(crate) fn leader(&self) -> Option<usize> {
        self.find_node(|status| status.is_leader)
    }

    pub(crate) fn host_of(&self, journal: usize) -> Option<usize> {
        self.find_node(|status| status.hosted_journals.contains(&journal))
    }

    /// Waits until each node is ready and may stop, and gets new changes to each journal acknowledged.
    pub(crate) fn wait_until_recovered(&mut self) {
        self.observed.lock().unwrap().progress = Default::default();
        self.wait_until("the cluster has recovered", |cluster| {
            for node in 0..NODES {
                assert_eq!(cluster.child(node).try_wait().unwrap(), None, "node {node} has ended by itself");
            }
            cluster.observed.lock().unwrap().progress.iter().all(Progress::has_recovered)
        });
    }

    /// The number of calls that have failed since the last call of this function.
    pub(crate) fn take_failure_count(&self) -> usize {
        std::mem::take(&mut self.observed.lock().unwrap().failure_count)
    }

    /// Reads the journals, and checks them against all outcomes until now.
    pub(crate) fn check_journals(&mut self) {
        let histories = self.observed.lock().unwrap().histories.clone();
        self.order(0, Order::ReadJournals);
        self.wait_until("the journals are read", |cluster| cluster.observed.lock().unwrap().states.len() == JOURNALS);
        let states = std::mem::take(&mut self.observed.lock().unwrap().states);
        for (journal, runs) in states {
            eprintln!("journal {journal}: {:#?}", histories[journal].summary());
            let violations = histories[journal].find_violations(&runs);
            let first = &violations[..violations.len().min(10)];
            assert!(violations.is_empty(), "journal {journal} has {} violations, first {first:?}", violations.len());
        }
    }

    fn child(&mut self, node: usize) -> &mut Child {
        &mut self.processes[node].as_mut().expect("the node is running").child
    }

    fn find_node(&self, matches: impl Fn(&Status) -> bool) -> Option<usize> {
        self.observed
            .lock()
            .unwrap()
            .progress
            .iter()
            .position(|progress| progress.status.as_ref().is_some_and(&matches))
    }

    fn wait_until(&mut self, goal: &str, condition: impl Fn(&mut Cluster) -> bool) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !condition(self) {
            if Instant::now() >= deadline {
                let progress = format!("{:#?}", self.observed.lock().unwrap().progress);
                panic!("the test has waited in vain until {goal}: {progress}");
            }
            sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        (0..NODES).for_each(|node| self.kill(node));
        if std::thread::panicking() {
            self.directory.disable_cleanup(true);
            eprintln!("the logs and the data directories are in {}", self.directory.path().display());
        }
    }
}

fn read_reports(node: usize, output: ChildStdout, observed: &Mutex<Observed>) {
    for line in BufReader::new(output).lines().map_while(Result::ok) {
        // The test harness prints lines of its own.
        let Ok(report) = serde_json::from_str(&line) else { continue };
        let mut observed = observed.lock().unwrap();
        match report {
            Report::Status(status) => observed.progress[node].status = Some(status),
            Report::Outcome { journal, change, outcome } => {
                observed.progress[node].acknowledgements[journal] += usize::from(outcome == Outcome::Acknowledged);
                observed.failure_count += usize::from(outcome != Outcome::Acknowledged);
                observed.histories[journal].record(change, outcome);
            }
            Report::Journal { journal, runs } => drop(observed.states.insert(journal, runs)),
        }
    }
}
