//! Separate hosts for nodes and clients: network namespaces behind a switch, whose links tests can cut.
//!
//! Host 0 has the address 10.12.0.10, host 1 the next one, and so on. A cut silently drops packets, as a broken cable
//! or a firewall does, so connections stay open. Needs root and iproute2.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, anyhow, ensure};
use nix::sched::{CloneFlags, setns};
use tokio::runtime::{Builder, Runtime};

use crate::processes::NodeLauncher;

/// The number of `Hosts` that this process has created.
static NETWORKS_CREATED: AtomicUsize = AtomicUsize::new(0);

/// The hosts and their switch. They are deleted when dropped, which cuts off whatever still runs on them.
pub struct Hosts {
    prefix: String,
    count: usize,
}

impl Hosts {
    /// Creates `count` connected hosts. Returns `None` and records a skip where the system does not allow it.
    pub fn create(count: usize) -> Result<Option<Arc<Hosts>>> {
        let prefix = format!("stp{}x{}", std::process::id(), NETWORKS_CREATED.fetch_add(1, Ordering::Relaxed));
        let hosts = Hosts { prefix, count };
        let switch = hosts.switch();
        if let Err(reason) = ip(&format!("netns add {switch}")) {
            starling_testing::skip(
                "network-namespaces",
                &format!("network namespaces cannot be created here: {reason}"),
            );
            return Ok(None);
        }
        for bridge in ["main", "apart"] {
            ip(&format!("-n {switch} link add {bridge} type bridge"))?;
            ip(&format!("-n {switch} link set {bridge} up"))?;
        }
        for host in 0..count {
            let (name, addr) = (hosts.name(host), hosts.addr(host));
            ip(&format!("netns add {name}"))?;
            ip(&format!("link add eth0 netns {name} type veth peer name port-{host} netns {switch}"))?;
            ip(&format!("-n {switch} link set port-{host} master main up"))?;
            ip(&format!("-n {name} addr add {addr}/24 dev eth0"))?;
            ip(&format!("-n {name} link set eth0 up"))?;
            ip(&format!("-n {name} link set lo up"))?;
            // The rule for local addresses comes first by default, and would override those of `block_inbound`.
            ip(&format!("-n {name} rule add pref 100 lookup local"))?;
            ip(&format!("-n {name} rule del pref 0"))?;
        }
        Ok(Some(Arc::new(hosts)))
    }

    fn name(&self, host: usize) -> String {
        format!("{}h{host}", self.prefix)
    }

    fn switch(&self) -> String {
        format!("{}s", self.prefix)
    }

    /// The host's address.
    pub fn addr(&self, host: usize) -> String {
        format!("10.12.0.{}", 10 + host)
    }

    /// A command that runs the program on a host.
    pub fn command(&self, host: usize, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name(host)]).arg(program.as_ref());
        command
    }

    /// Runs `run` on a thread of a host. Tasks that it spawns run there, too.
    pub fn run_on<T: Send>(&self, host: usize, run: impl AsyncFnOnce() -> T + Send) -> Result<T> {
        std::thread::scope(|scope| {
            let thread_handle = scope.spawn(|| Ok(self.runtime(host)?.runtime()?.block_on(run())));
            thread_handle.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// A runtime whose tasks run on a host. The calling thread moves to that host and stays there.
    fn runtime(&self, host: usize) -> Result<HostRuntime> {
        let namespace = File::open(Path::new("/run/netns").join(self.name(host)))?;
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        // New threads belong to the host of the thread that starts them.
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        Ok(HostRuntime(Some(runtime)))
    }

    /// A runtime on a host, for tasks of another thread.
    pub fn runtime_on(&self, host: usize) -> Result<HostRuntime> {
        std::thread::scope(|scope| {
            let joined = scope.spawn(|| self.runtime(host)).join();
            joined.map_err(|_| anyhow!("the thread that creates a runtime has panicked"))?
        })
    }

    /// Cuts these hosts off from all others. They still reach each other.
    pub fn split(&self, isolated: &[usize]) -> Result<()> {
        self.attach_to_bridge(isolated, "apart")
    }

    /// Undoes [`split`](Hosts::split), [`block_inbound`](Hosts::block_inbound) and
    /// [`drop_connection`](Hosts::drop_connection).
    pub fn heal(&self) -> Result<()> {
        self.attach_to_bridge(&(0..self.count).collect::<Vec<_>>(), "main")?;
        for host in 0..self.count {
            // Deleting fails once no such rule is left.
            while ip(&format!("-n {} rule del pref 10", self.name(host))).is_ok() {}
        }
        Ok(())
    }

    fn attach_to_bridge(&self, hosts: &[usize], bridge: &str) -> Result<()> {
        let switch = self.switch();
        hosts.iter().try_for_each(|host| ip(&format!("-n {switch} link set port-{host} master {bridge}")))
    }

    /// Drops all packets from `source` that arrive at `host`. Packets in the other direction pass.
    pub fn block_inbound(&self, host: usize, source: usize) -> Result<()> {
        let (name, addr) = (self.name(host), self.addr(source));
        ip(&format!("-n {name} rule add pref 10 iif eth0 from {addr} blackhole"))
    }

    /// The TCP connections between two hosts, as pairs of ports: first that of `host`, then that of `other`.
    pub fn connections(&self, host: usize, other: usize) -> Result<BTreeSet<(u16, u16)>> {
        let output =
            self.command(host, "ss").args(["-Htn", "state", "established", "dst", &self.addr(other)]).output()?;
        ensure!(output.status.success(), "ss: {}", String::from_utf8_lossy(&output.stderr).trim());
        let text = String::from_utf8(output.stdout)?;
        let connections = text.lines().map(|line| {
            let ports: Vec<u16> =
                line.split_whitespace().filter_map(|word| word.rsplit_once(':')?.1.parse().ok()).collect();
            let [local_port, remote_port] = ports[..] else { return Err(anyhow!("unexpected output of ss: {line:?}")) };
            Ok((local_port, remote_port))
        });
        connections.collect()
    }

    /// Drops all packets of one connection, as a NAT does after it has forgotten the connection.
    pub fn drop_connection(&self, host: usize, other: usize, (port, remote_port): (u16, u16)) -> Result<()> {
        for (to, to_port, from, from_port) in [(host, port, other, remote_port), (other, remote_port, host, port)] {
            let (name, addr) = (self.name(to), self.addr(from));
            let connection = format!("from {addr} ipproto tcp sport {from_port} dport {to_port}");
            ip(&format!("-n {name} rule add pref 10 iif eth0 {connection} blackhole"))?;
        }
        Ok(())
    }

    /// Adds latency and packet loss to a host's link, or else limits its rate. Returns the `tc` rule applied.
    pub fn impair_link(&self, host: usize) -> Result<&'static str> {
        const IMPAIRMENTS: [&str; 2] = ["netem delay 100ms 50ms loss 5%", "tbf rate 400kbit burst 3200 limit 12000"];
        let (switch, name) = (self.switch(), self.name(host));
        let try_apply = |impairment: &&&str| {
            let switch_side = tc(&switch, &format!("qdisc replace dev port-{host} root {impairment}"));
            switch_side.and_then(|()| tc(&name, &format!("qdisc replace dev eth0 root {impairment}"))).is_ok()
        };
        IMPAIRMENTS.iter().find(try_apply).copied().context("the kernel has neither netem nor tbf")
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for name in (0..self.count).map(|host| self.name(host)).chain([self.switch()]) {
            // Some may not exist, if `create` has failed.
            let _ = ip(&format!("netns del {name}"));
        }
    }
}

/// A runtime whose tasks run on one host. They are dropped with it.
pub struct HostRuntime(Option<Runtime>);

impl HostRuntime {
    fn runtime(&self) -> Result<&Runtime> {
        self.0.as_ref().context("the runtime is gone")
    }

    /// Runs a future on the host.
    pub async fn run<T: Send + 'static>(&self, run: impl Future<Output = T> + Send + 'static) -> Result<T> {
        Ok(self.runtime()?.spawn(run).await?)
    }
}

impl Drop for HostRuntime {
    fn drop(&mut self) {
        // A task may drop the runtime, and a task must not wait.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Starts each node on the host of the same number.
pub struct HostLauncher {
    /// The hosts.
    pub hosts: Arc<Hosts>,
    /// The path of the program.
    pub binary: &'static str,
}

impl NodeLauncher for HostLauncher {
    fn command(&self, number: usize, _data: &Path) -> Command {
        let mut command = self.hosts.command(number, self.binary);
        // This resource lets a test choose the node of a task.
        command.args(["--resources", &format!("at-{number}=1")]);
        command
    }

    fn listen(&self, number: usize) -> String {
        format!("/ip4/{}/tcp/8786", self.hosts.addr(number))
    }
}

fn ip(args: &str) -> Result<()> {
    run("ip", args)
}

fn tc(namespace: &str, args: &str) -> Result<()> {
    run("ip", &format!("netns exec {namespace} tc {args}"))
}

fn run(program: &str, args: &str) -> Result<()> {
    let output = Command::new(program).args(args.split(' ')).output();
    let output = output.with_context(|| format!("`{program}` of iproute2 is not installed"))?;
    ensure!(output.status.success(), "{program} {args}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
