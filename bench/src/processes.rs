//! Child processes, and clusters of them.
//!
//! A child reads from a pipe that this program holds, and exits when the pipe closes, so no child outlives a killed
//! parent. A child that still runs when its handle is dropped is killed by its pid.

use std::collections::VecDeque;
use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use parking_lot::{Condvar, Mutex, MutexGuard};
use starling::{Cluster, ClusterSecret, ConnectOptions};
use tempfile::TempDir;

use crate::measure::BenchPlan;
use crate::raw_tcp::listening_on;
use crate::usage;

/// The number of last lines of a process that are stored for error messages.
const TAIL_LINES: usize = 12;
/// The timeout for a node to start, and for workers to join.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The path of this program.
pub(crate) fn current_program() -> anyhow::Result<PathBuf> {
    std::env::current_exe().context("the program's own file cannot be found")
}

/// Exits this process once its standard input closes, which means that the parent has exited.
pub(crate) fn exit_with_parent() {
    std::thread::spawn(|| {
        // An error means the same as the end of the input.
        let _ = std::io::stdin().lock().read_to_end(&mut Vec::new());
        std::process::exit(0);
    });
}

/// A child process, which is killed when the value is dropped.
pub(crate) struct OwnedProcess {
    name: String,
    child: Child,
    stdin: Option<ChildStdin>,
    stderr: Arc<StderrLines>,
    /// The grace period for the process to exit once its standard input is closed.
    grace: Duration,
}

/// The last lines of a process's standard error, and the first match in them.
#[derive(Default)]
struct StderrLines {
    state: Mutex<StderrState>,
    changed: Condvar,
}

#[derive(Default)]
struct StderrState {
    tail: VecDeque<String>,
    /// The first match of `matcher`.
    first_match: Option<String>,
    is_closed: bool,
}

impl StderrLines {
    fn lock(&self) -> MutexGuard<'_, StderrState> {
        self.state.lock()
    }

    fn listen(&self, stderr: impl Read, matcher: fn(&str) -> Option<String>) {
        let mut lines = BufReader::new(stderr);
        let mut line = Vec::new();
        // Lines need not be UTF-8.
        while lines.read_until(b'\n', &mut line).is_ok_and(|nbytes| nbytes > 0) {
            let text = String::from_utf8_lossy(&line).trim_end().to_owned();
            line.clear();
            let mut state = self.lock();
            if state.first_match.is_none() {
                state.first_match = matcher(&text);
            }
            if state.tail.len() == TAIL_LINES {
                state.tail.pop_front();
            }
            state.tail.push_back(text);
            self.changed.notify_all();
        }
        self.lock().is_closed = true;
        self.changed.notify_all();
    }
}

impl OwnedProcess {
    /// Starts `command`, and applies `matcher` to each line of its standard error until the first match. Standard
    /// output is left as the command configures it.
    pub(crate) fn spawn(
        name: impl Into<String>,
        mut command: Command,
        matcher: fn(&str) -> Option<String>,
    ) -> anyhow::Result<OwnedProcess> {
        let name = name.into();
        command.stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().with_context(|| format!("{name} cannot be started"))?;
        let lines = Arc::new(StderrLines::default());
        if let Some(stderr) = child.stderr.take() {
            let lines = Arc::clone(&lines);
            std::thread::spawn(move || lines.listen(stderr, matcher));
        }
        let stdin = child.stdin.take();
        Ok(OwnedProcess { name, child, stdin, stderr: lines, grace: Duration::ZERO })
    }

    /// Sets the grace period before the process is killed.
    pub(crate) fn with_grace(mut self, grace: Duration) -> OwnedProcess {
        self.grace = grace;
        self
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Takes the process's standard output, if the command pipes it. The second call returns `None`.
    pub(crate) fn take_stdout(&mut self) -> Option<ChildStdout> {
        self.child.stdout.take()
    }

    /// Writes to the process's standard input.
    pub(crate) fn write(&mut self, text: &str) -> anyhow::Result<()> {
        let stdin = self.stdin.as_mut().context("its input is closed")?;
        stdin.write_all(text.as_bytes()).with_context(|| format!("{} does not read its input", self.name))?;
        Ok(stdin.flush()?)
    }

    /// Waits until `matcher` has found something in standard error, and returns it.
    pub(crate) fn wait_for_match(&self, timeout: Duration) -> anyhow::Result<String> {
        let deadline = Instant::now() + timeout;
        let mut state = self.stderr.lock();
        loop {
            if let Some(first_match) = &state.first_match {
                return Ok(first_match.clone());
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if state.is_closed || remaining.is_zero() {
                drop(state);
                bail!("{} did not start{}", self.name, self.last_output());
            }
            self.stderr.changed.wait_for(&mut state, remaining);
        }
    }

    /// The last line of standard error that is not empty, to be added to an error message.
    pub(crate) fn last_output(&self) -> String {
        let state = self.stderr.lock();
        match state.tail.iter().rev().find(|line| !line.trim().is_empty()) {
            Some(line) => format!(": {}", line.chars().take(300).collect::<String>()),
            None => String::new(),
        }
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(&mut self) -> anyhow::Result<()> {
        self.child.kill().with_context(|| format!("{} cannot be killed", self.name))
    }

    fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for OwnedProcess {
    fn drop(&mut self) {
        // Descendants are reparented when the process exits. Their start times guard against pid reuse.
        let descendants: Vec<(u32, Option<u64>)> =
            usage::tree(self.pid()).into_iter().map(|pid| (pid, usage::start_time(pid))).collect();
        self.stdin.take();
        let deadline = Instant::now() + self.grace;
        while Instant::now() < deadline && !self.has_exited() {
            std::thread::sleep(Duration::from_millis(20));
        }
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        for (pid, start_time) in descendants {
            if pid != self.child.id() && start_time.is_some() && usage::start_time(pid) == start_time {
                let _ = Command::new("kill").args(["-9", &pid.to_string()]).stderr(Stdio::null()).status();
            }
        }
    }
}

/// A cluster of processes: a scheduler and workers on loopback, with a secret of their own.
pub(crate) struct NodeProcesses {
    // Fields are dropped in this order. Workers exit first, so that none tries to reconnect to the scheduler.
    workers: Vec<OwnedProcess>,
    scheduler: OwnedProcess,
    address: String,
    secret: ClusterSecret,
    /// The number of threads of each worker.
    threads: u32,
    /// The memory limit of each worker in bytes.
    memory: Option<u64>,
    /// The number of workers that were started so far.
    started: usize,
    directory: TempDir,
}

impl NodeProcesses {
    /// Starts the scheduler and the workers.
    pub(crate) fn start(plan: &BenchPlan) -> anyhow::Result<NodeProcesses> {
        NodeProcesses::start_with(plan, &[])
    }

    /// As [`NodeProcesses::start`], with further options of the scheduler.
    pub(crate) fn start_with(plan: &BenchPlan, options: &[&str]) -> anyhow::Result<NodeProcesses> {
        let (directory, secret) = directory_with_secret()?;
        let scheduler = node(&directory, "scheduler", &[&["--role", "scheduler", "--no-data-dir"], options].concat())?;
        let address = scheduler.wait_for_match(START_TIMEOUT)?;
        let (workers, threads, memory) = (Vec::new(), plan.threads, plan.worker_memory);
        let mut nodes = NodeProcesses { workers, scheduler, address, secret, threads, memory, started: 0, directory };
        for _ in 0..plan.workers {
            let worker = nodes.start_worker()?;
            nodes.workers.push(worker);
        }
        nodes.wait_until_listening()?;
        Ok(nodes)
    }

    fn start_worker(&mut self) -> anyhow::Result<OwnedProcess> {
        let name = worker_name(self.started);
        self.started += 1;
        let (threads, limit) = (self.threads.to_string(), self.memory.map(|limit| limit.to_string()));
        let mut args = vec!["--role", "worker", "--join", &self.address, "--threads", &threads];
        args.extend(limit.iter().flat_map(|limit| ["--memory-limit", limit]));
        node(&self.directory, &name, &args)
    }

    /// Waits until every worker listens.
    pub(crate) fn wait_until_listening(&self) -> anyhow::Result<()> {
        for worker in &self.workers {
            worker.wait_for_match(START_TIMEOUT)?;
        }
        Ok(())
    }

    /// Kills the worker at this index, modulo their number, with SIGKILL, and starts a new one. The new worker may
    /// still have to join.
    #[cfg(feature = "queries")]
    pub(crate) fn replace_worker(&mut self, index: usize) -> anyhow::Result<()> {
        let index = index % self.workers.len().max(1);
        self.workers.get_mut(index).context("the cluster has no workers")?.kill()?;
        self.workers[index] = self.start_worker()?;
        Ok(())
    }

    /// The names of the running workers.
    #[cfg(feature = "queries")]
    pub(crate) fn worker_names(&self) -> Vec<String> {
        self.workers.iter().map(|worker| worker.name.trim_start_matches("node ").to_owned()).collect()
    }

    /// Connects a client, and waits for all workers.
    pub(crate) async fn connect(&self) -> anyhow::Result<Cluster> {
        let options =
            ConnectOptions { secret: Some(self.secret.clone()), name: Some("bench".into()), ..Default::default() };
        let cluster = Cluster::connect_with(&self.address, options).await?;
        tokio::time::timeout(START_TIMEOUT, cluster.wait_for_workers(self.workers.len()))
            .await
            .map_err(|_| anyhow!("the workers did not join{}", self.last_output()))??;
        Ok(cluster)
    }

    pub(crate) fn secret(&self) -> &ClusterSecret {
        &self.secret
    }

    pub(crate) fn scheduler_pid(&self) -> u32 {
        self.scheduler.pid()
    }

    /// The last line of each process, to be added to an error message.
    pub(crate) fn last_output(&self) -> String {
        let all = std::iter::once(&self.scheduler).chain(&self.workers);
        all.map(|process| format!("; {}{}", process.name, process.last_output())).collect()
    }
}

/// Creates a directory with a new secret for one cluster.
pub(crate) fn directory_with_secret() -> anyhow::Result<(TempDir, ClusterSecret)> {
    let directory = tempfile::Builder::new().prefix("starling-bench-").tempdir()?;
    let secret = ClusterSecret::generate();
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(secret_file(&directory))?;
    file.write_all(secret.to_text().as_bytes())?;
    Ok((directory, secret))
}

fn secret_file(directory: &TempDir) -> PathBuf {
    directory.path().join("secret")
}

fn worker_name(number: usize) -> String {
    format!("worker-{number}")
}

/// Starts a node on loopback. Its first match is the address on which it listens.
pub(crate) fn node(directory: &TempDir, name: &str, args: &[&str]) -> anyhow::Result<OwnedProcess> {
    let mut command = Command::new(current_program()?);
    command.arg("node").args(["--listen", "/ip4/127.0.0.1/tcp/0", "--name", name]).args(args);
    if !args.contains(&"--dashboard-address") {
        command.arg("--no-dashboard");
    }
    command.arg("--secret-file").arg(secret_file(directory)).stdout(Stdio::null());
    command.env_remove("STARLING_SECRET");
    OwnedProcess::spawn(format!("node {name}"), command, listening_on)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> OwnedProcess {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        OwnedProcess::spawn("sh", command, listening_on).unwrap()
    }

    #[test]
    fn a_matching_stderr_line_is_found() {
        let process = shell("echo starting >&2; echo listening on 127.0.0.1:5 >&2; cat");
        assert_eq!(process.wait_for_match(Duration::from_secs(20)).unwrap(), "127.0.0.1:5");
    }

    #[test]
    fn exit_without_a_match_is_an_error_with_the_last_output() {
        let process = shell("echo the port is in use >&2");
        let error = process.wait_for_match(Duration::from_secs(20)).unwrap_err();
        assert_eq!(error.to_string(), "sh did not start: the port is in use");
    }

    #[test]
    fn dropping_a_process_kills_it_and_its_descendants() {
        let process = shell("sleep 600 & echo listening on $! >&2; wait");
        let sleeper: u32 = process.wait_for_match(Duration::from_secs(20)).unwrap().parse().unwrap();
        let (pid, started) = (process.pid(), usage::start_time(sleeper));
        assert!(started.is_some());
        drop(process);
        assert_eq!(usage::start_time(pid), None);
        // The new parent may not have reaped the process yet.
        let deadline = Instant::now() + Duration::from_secs(20);
        while usage::resident_bytes(sleeper).is_some() && usage::start_time(sleeper) == started {
            assert!(Instant::now() < deadline);
            std::thread::yield_now();
        }
    }
}
