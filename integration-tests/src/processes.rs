//! Clusters of real processes, by default on the loopback address.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::{Condvar, Mutex};
use starling::inspect::{NodeId, Term};
use starling::{Cluster, ClusterSecret, ConnectOptions, NodeStatus};
use tempfile::TempDir;

/// The longest time that a test waits for anything.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until a condition holds.
///
/// # Panics
/// If it does not hold within [`TEST_TIMEOUT`].
pub async fn eventually(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A child process with captured standard error. It is killed when dropped.
pub struct ChildProcess {
    child: Child,
    lines: Arc<(Mutex<Vec<String>>, Condvar)>,
    /// The thread that reads the lines.
    reader: Option<JoinHandle<()>>,
}

impl ChildProcess {
    /// Starts a command.
    pub fn start(command: &mut Command) -> Result<ChildProcess> {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("{command:?} could not be started"))?;
        let stderr = child.stderr.take().context("the process has no standard error")?;
        let lines: Arc<(Mutex<Vec<String>>, Condvar)> = Arc::default();
        let reader = std::thread::spawn({
            let lines = Arc::clone(&lines);
            move || {
                for line in BufReader::new(stderr).lines().map_while(Result::ok) {
                    lines.0.lock().push(line);
                    lines.1.notify_all();
                }
            }
        });
        Ok(ChildProcess { child, lines, reader: Some(reader) })
    }

    /// Waits for a line of standard error for which `find` returns a value.
    pub fn wait_for_line<T>(&self, find: impl Fn(&str) -> Option<T>) -> Result<T> {
        let deadline = Instant::now() + TEST_TIMEOUT;
        let mut lines = self.lines.0.lock();
        loop {
            if let Some(found) = lines.iter().find_map(|line| find(line)) {
                return Ok(found);
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                bail!("the expected line did not appear; standard error was:\n{}", lines.join("\n"));
            }
            self.lines.1.wait_for(&mut lines, remaining);
        }
    }

    /// The lines of standard error so far.
    pub fn output(&self) -> String {
        self.lines.0.lock().join("\n")
    }

    /// The process's id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Stops the process with SIGTERM, as a service manager does, and waits for a successful exit.
    pub fn stop(&mut self) -> Result<()> {
        kill(Pid::from_raw(i32::try_from(self.id())?), Signal::SIGTERM)?;
        let status = self.wait()?;
        ensure!(status.success(), "the process ended with {status}:\n{}", self.output());
        Ok(())
    }

    /// Waits until the process has exited and its output is read.
    pub fn wait(&mut self) -> Result<ExitStatus> {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            if let Some(status) = self.child.try_wait()? {
                if let Some(Err(panic)) = self.reader.take().map(JoinHandle::join) {
                    std::panic::resume_unwind(panic);
                }
                return Ok(status);
            }
            if Instant::now() > deadline {
                bail!("the process did not exit; standard error was:\n{}", self.output());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A pinned scheduler and workers, each in a process of its own.
pub struct ProcessCluster {
    binary: PathBuf,
    directory: TempDir,
    /// The scheduler's process.
    pub scheduler: ChildProcess,
    /// The scheduler's address.
    pub addr: String,
    /// The workers' processes.
    pub workers: Vec<ChildProcess>,
}

impl ProcessCluster {
    /// Starts a scheduler on a free port, and `workers` workers with one thread each.
    pub fn start(binary: &str, workers: usize) -> Result<ProcessCluster> {
        ProcessCluster::start_with(binary, workers, &[])
    }

    /// Starts a cluster like [`start`](ProcessCluster::start), with more arguments for the scheduler.
    pub fn start_with(binary: &str, workers: usize, scheduler_args: &[&OsStr]) -> Result<ProcessCluster> {
        let directory = TempDir::new()?;
        let secret_file = directory.path().join("secret");
        write_secret(&secret_file)?;
        let mut command = Command::new(binary);
        command.args(["--role", "scheduler", "--listen", &reserve_addr(), "--secret-file"]).arg(&secret_file);
        command.args(scheduler_args);
        if !scheduler_args.contains(&OsStr::new("--data-dir")) {
            command.arg("--no-data-dir");
        }
        let scheduler = ChildProcess::start(&mut command)?;
        let addr = scheduler.wait_for_line(|line| line.strip_prefix("listening on ").map(str::to_owned))?;
        let mut processes = ProcessCluster { binary: binary.into(), directory, scheduler, addr, workers: Vec::new() };
        for _ in 0..workers {
            processes.start_worker(&[])?;
        }
        Ok(processes)
    }

    /// Starts the killed scheduler again at its old address.
    pub fn restart_scheduler(&mut self, args: &[&OsStr]) -> Result<()> {
        let mut command = Command::new(&self.binary);
        command
            .args(["--role", "scheduler", "--listen", &self.addr, "--secret-file"])
            .arg(self.secret_file())
            .args(args);
        self.scheduler = ChildProcess::start(&mut command)?;
        self.scheduler.wait_for_line(|line| line.contains("is ready").then_some(()))
    }

    /// Starts one more worker and waits until it is registered.
    pub fn start_worker(&mut self, args: &[&str]) -> Result<()> {
        let mut command = Command::new(&self.binary);
        command
            .args([
                "--join",
                &self.addr,
                "--listen",
                "/ip4/127.0.0.1/tcp/0",
                "--threads",
                "1",
                "--no-data-dir",
                "--secret-file",
            ])
            .arg(self.secret_file())
            .args(args);
        let worker = ChildProcess::start(&mut command)?;
        worker.wait_for_line(|line| line.contains("is ready").then_some(()))?;
        self.workers.push(worker);
        Ok(())
    }

    /// The file with the cluster's secret.
    pub fn secret_file(&self) -> PathBuf {
        self.directory.path().join("secret")
    }

    /// Connects a client and waits until it knows all workers.
    pub async fn connect(&self) -> Result<Cluster> {
        self.connect_with(ConnectOptions::default()).await
    }

    /// Connects a client with these options and waits until it knows all workers.
    pub async fn connect_with(&self, options: ConnectOptions) -> Result<Cluster> {
        let options = ConnectOptions { secret_file: Some(self.secret_file()), ..options };
        let cluster = Cluster::connect_with(&self.addr, options).await?;
        cluster.wait_for_workers(self.workers.len()).await?;
        Ok(cluster)
    }
}

/// Starts nodes in some environment, for example on separate hosts.
pub trait NodeLauncher: Send + Sync {
    /// The command that runs node `number` in this environment. The caller adds the options of `node`, among them the
    /// data directory `data`.
    fn command(&self, number: usize, data: &Path) -> Command;
    /// The address on which node `number` listens at its first start.
    fn listen(&self, number: usize) -> String;
}

/// Runs the program directly, on this host.
struct LocalLauncher(PathBuf);

impl NodeLauncher for LocalLauncher {
    fn command(&self, _number: usize, _data: &Path) -> Command {
        Command::new(&self.0)
    }

    fn listen(&self, _number: usize) -> String {
        reserve_addr()
    }
}

/// Nodes of the role `auto`, which elect a leader. Each is a process with a data directory and one thread.
pub struct AutoCluster {
    launcher: Box<dyn NodeLauncher>,
    directory: TempDir,
    /// The nodes by number; `None` for one that is down.
    pub nodes: Vec<Option<AutoNode>>,
}

/// A running node of an [`AutoCluster`].
pub struct AutoNode {
    /// Its process.
    pub process: ChildProcess,
    /// The node's address.
    pub addr: String,
}

impl AutoCluster {
    /// Starts `count` nodes on this host. Each joins those before it.
    pub fn start(binary: &str, count: usize) -> Result<AutoCluster> {
        AutoCluster::start_at(LocalLauncher(binary.into()), count)
    }

    /// Starts `count` nodes by a launcher. Each joins those before it.
    pub fn start_at(launcher: impl NodeLauncher + 'static, count: usize) -> Result<AutoCluster> {
        let directory = TempDir::new()?;
        write_secret(&directory.path().join("secret"))?;
        let mut auto = AutoCluster { launcher: Box::new(launcher), directory, nodes: Vec::new() };
        for number in 0..count {
            auto.nodes.push(None);
            auto.start_one(number)?;
        }
        Ok(auto)
    }

    /// Starts a new node, or restarts a stopped one with its old port and data directory.
    pub fn start_one(&mut self, number: usize) -> Result<()> {
        self.nodes[number] = Some(self.spawn_node(number, self.command(number))?);
        Ok(())
    }

    /// Restarts a stopped node without any peer addresses.
    pub fn start_alone(&mut self, number: usize) -> Result<()> {
        self.nodes[number] = Some(self.begin_alone(number)?);
        Ok(())
    }

    /// Like [`start_alone`](AutoCluster::start_alone), but the caller inserts the node into `nodes`, so that several
    /// can start concurrently.
    pub fn begin_alone(&self, number: usize) -> Result<AutoNode> {
        self.spawn_node(number, self.command_without_peers(number))
    }

    fn spawn_node(&self, number: usize, mut command: Command) -> Result<AutoNode> {
        let process = ChildProcess::start(&mut command)?;
        let addr = process.wait_for_line(|line| line.strip_prefix("listening on ").map(str::to_owned))?;
        process.wait_for_line(|line| line.contains("is ready").then_some(()))?;
        std::fs::write(self.addr_file(number), &addr)?;
        Ok(AutoNode { process, addr })
    }

    /// The command that starts node `number`.
    pub fn command(&self, number: usize) -> Command {
        let mut command = self.command_without_peers(number);
        for other in self.nodes.iter().flatten() {
            command.args(["--join", &other.addr]);
        }
        command
    }

    fn command_without_peers(&self, number: usize) -> Command {
        let listen = std::fs::read_to_string(self.addr_file(number)).unwrap_or_else(|_| self.launcher.listen(number));
        let data = self.data_dir(number);
        let mut command = self.launcher.command(number, &data);
        command.args(["--role", "auto", "--listen", &listen, "--name", &format!("node-{number}"), "--threads", "1"]);
        command.arg("--secret-file").arg(self.secret_file()).arg("--data-dir").arg(data);
        command
    }

    /// The path of a node's data directory, as the node sees it.
    pub fn data_dir(&self, number: usize) -> PathBuf {
        self.directory.path().join(format!("node-{number}"))
    }

    /// The file with the address on which a node has listened.
    fn addr_file(&self, number: usize) -> PathBuf {
        self.directory.path().join(format!("{number}.addr"))
    }

    /// The process of a node that is up.
    pub fn process(&self, number: usize) -> Result<&ChildProcess> {
        Ok(&self.nodes[number].as_ref().context("the node is down")?.process)
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, number: usize) -> Result<()> {
        self.nodes[number].take().context("the node is down already")?.process.kill()
    }

    /// [Stops](ChildProcess::stop) a node.
    pub fn stop(&mut self, number: usize) -> Result<()> {
        self.nodes[number].take().context("the node is down already")?.process.stop()
    }

    /// The file with the cluster's secret.
    pub fn secret_file(&self) -> PathBuf {
        self.directory.path().join("secret")
    }

    /// The options with which clients connect.
    pub fn options(&self) -> ConnectOptions {
        ConnectOptions { secret_file: Some(self.secret_file()), ..ConnectOptions::default() }
    }

    /// Connects a client to the newest running node and waits until it knows all workers.
    pub async fn connect(&self) -> Result<Cluster> {
        let running: Vec<&AutoNode> = self.nodes.iter().flatten().collect();
        let addr = &running.last().context("no node is up")?.addr;
        let cluster = Cluster::connect_with(addr, self.options()).await?;
        cluster.wait_for_workers(running.len()).await?;
        Ok(cluster)
    }

    /// The status of the cluster according to node `number`.
    pub async fn status(&self, number: usize) -> Result<NodeStatus> {
        let node = self.nodes[number].as_ref().context("the node is down")?;
        Ok(Cluster::status_of(&node.addr, self.options()).await?)
    }

    /// Waits until the status according to node `number` fulfils a condition.
    pub async fn wait_for_status(&self, number: usize, condition: impl Fn(&NodeStatus) -> bool) -> Result<NodeStatus> {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let status = self.status(number).await?;
            if condition(&status) {
                return Ok(status);
            }
            if Instant::now() > deadline {
                bail!("the status did not become as expected; the last is {status:?}");
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// The number of the leader, according to node `observer`.
    pub async fn leader(&self, observer: usize) -> Result<usize> {
        let status = self.wait_for_status(observer, |status| status.leader.is_some()).await?;
        number_of(&status, status.leader.context("there is no leader")?)
    }

    /// Waits until these nodes agree on the leader and the term. Returns the leader's number and the term.
    pub async fn agreed_leader(&self, observers: &[usize]) -> Result<(usize, Term)> {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let statuses = try_join_all(observers.iter().map(|number| self.status(*number))).await?;
            let views: Vec<_> = statuses.iter().map(|status| status.leader.zip(status.term)).collect();
            if let Some(&Some((leader, term))) = views.first()
                && views.iter().all(|view| *view == views[0])
                // A node that has just gone may still count as the leader for a moment.
                && let Ok(leader) = number_of(&statuses[0], leader)
            {
                return Ok((leader, term));
            }
            if Instant::now() > deadline {
                bail!("the nodes disagree on the leader: {views:?}");
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// The number of a node of an [`AutoCluster`], taken from its name.
pub fn number_of(status: &NodeStatus, node: NodeId) -> Result<usize> {
    let member = status.members.iter().find(|member| member.node == node).context("the node is not a member")?;
    member.name.strip_prefix("node-").and_then(|number| number.parse().ok()).context("the node's name is not `node-N`")
}

/// Reserves a loopback address that no other test uses, even while its node is down.
pub fn reserve_addr() -> String {
    format!("/ip4/127.0.0.1/tcp/{}", starling_testing::reserve_port())
}

/// Writes a new secret into a file that only its owner can read.
pub fn write_secret(path: &Path) -> Result<()> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;
    let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    writeln!(file, "{}", ClusterSecret::generate().to_text())?;
    Ok(())
}
