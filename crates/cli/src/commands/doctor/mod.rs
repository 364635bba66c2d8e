//! `node doctor`: diagnoses configuration and connectivity problems between this machine and a cluster.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Args;
use serde::{Deserialize, Serialize};
use starling_actors::{Cluster, ConnectOptions, MemberStatus};
use starling_core::ids::NodeId;
use starling_core::wire::PROTOCOL_VERSION;
use starling_macros::task;
use starling_runtime::command::command_name;
use starling_runtime::secret::ClusterSecret;
use tokio::net::TcpListener;
use tokio::time::timeout;

use self::finding::Finding;
use self::machine::{Machine, unix_us};
use crate::cluster::connect::resolve_connection;
use crate::cluster::connection::{ConnectionOptions, is_viewer};
use crate::cluster::status::query_first_node;
use crate::cluster::ticket_text::redact_tickets;
use crate::config::file::ConfigFile;
use crate::config::parse::parse_addrs;
use crate::error::CliError;
use crate::output::print::print_text;
use crate::process::runtime::block_on;
use crate::text::units;

mod finding;
mod machine;
mod network;
mod packages;
mod protocols;
mod python;
mod worker_packages;

/// The timeout for a scheduler file to appear.
const FILE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for probing the workers.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum number of workers to probe.
const PROBED_WORKERS_MAX: usize = 32;
/// The tolerated clock skew, in microseconds.
const CLOCK_TOLERANCE_US: u64 = 1_000_000;

/// The options of `node doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorOptions {
    /// The port on which a node of this machine will listen. Workers of the cluster try to reach the port. The default
    /// is a free port, as for a node with --join.
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    port: u16,

    /// The Python interpreter whose packages are checked. The default is the one that a worker on this machine would use.
    #[arg(long, value_name = "PATH")]
    python: Option<PathBuf>,

    /// Also list Starling's patches to other Python packages that have no problem.
    #[arg(long, short, visible_alias = "all")]
    verbose: bool,

    #[command(flatten)]
    connection: ConnectionOptions,
}

/// Prints the findings. Fails if any of them is an error.
pub(crate) fn doctor(options: &DoctorOptions) -> Result<(), CliError> {
    let file = ConfigFile::load(options.connection.config.as_deref())?;
    let local_machine = Machine::read(&directories(&file));
    let mut findings = local_machine.check("this machine");
    findings.extend(memory_limit(file.memory_limit_bytes()?, local_machine.memory));
    let python = options.python.clone().or_else(|| file.python.clone()).or_else(starling_pyhost::beside_program);
    block_on(async {
        findings.extend(packages::findings(python.as_deref()).await);
        findings.extend(cluster_findings(options, &local_machine, python.as_deref()).await);
        if !options.verbose {
            packages::summarize_patches(&mut findings);
        }
        print_text(&redact_tickets(&finding::text(&findings)))?;
        if findings.iter().any(Finding::is_error) { Err(CliError::ChecksFailed) } else { Ok(()) }
    })
}

/// The directories to which a node on this machine writes.
fn directories(file: &ConfigFile) -> Vec<PathBuf> {
    let spill = file.spill_directory.clone().unwrap_or_else(std::env::temp_dir);
    let data = file.data_dir.clone().or_else(|| std::env::var_os("HOME").map(PathBuf::from));
    [Some(spill), data].into_iter().flatten().collect()
}

/// Returns an error finding if the configured memory limit exceeds the system's.
fn memory_limit(configured: Option<u64>, system: Option<u64>) -> Option<Finding> {
    let (limit, system) = (configured?, system?);
    (limit > system).then(|| {
        let [limit, system] = [limit, system].map(units::bytes);
        let text = format!(
            "memory-limit is {limit} in the configuration file, but the machine has {system}: lower it or leave it out, \
             since the system kills nodes that use more"
        );
        Finding::error("memory", text)
    })
}

async fn cluster_findings(options: &DoctorOptions, local_machine: &Machine, python: Option<&Path>) -> Vec<Finding> {
    let (addrs, connect_options) = match resolve_connection(&options.connection, FILE_TIMEOUT).await {
        Ok(found) => found,
        Err(CliError::NoCluster) => {
            return vec![Finding::note("cluster", "no cluster is specified: pass --join ADDRESS to check one")];
        }
        Err(error) => return vec![Finding::error("cluster", error.to_string())],
    };
    let status = match query_first_node(&addrs, &connect_options).await {
        Ok(status) => status,
        Err(error) => return vec![Finding::error("cluster", error.to_string())],
    };
    let (mut findings, reachable_addr) = network::check_remote_ports(&status.members).await;
    findings.insert(0, network::names(&status.members));
    if status.leader.is_none() {
        findings.push(Finding::error("cluster", CliError::NoLeader.to_string()));
        return findings;
    }
    if let Some(ticket) = connect_options.secret.as_ref().and_then(ClusterSecret::ticket) {
        let remaining =
            units::long_duration(ticket.id().expires_at().duration_since(SystemTime::now()).unwrap_or_default());
        findings.push(Finding::ok("cluster", format!("this {} ticket expires in {remaining}", ticket.role())));
    }
    if is_viewer(&connect_options) {
        findings.push(Finding::note("workers", "they are not asked, since a viewer ticket runs no tasks"));
        return findings;
    }
    match worker_findings(&addrs, connect_options, &status.members, options.port, reachable_addr, local_machine, python)
        .await
    {
        Ok(worker_checks) => findings.extend(worker_checks),
        Err(error) => findings.push(Finding::error("cluster", error.to_string())),
    }
    findings
}

/// Checks the members' protocol versions, the workers' machines, and that the workers can connect back to this machine.
async fn worker_findings(
    addrs: &[String],
    connect_options: ConnectOptions,
    members: &[MemberStatus],
    port: u16,
    reachable_addr: Option<SocketAddr>,
    local_machine: &Machine,
    python: Option<&Path>,
) -> Result<Vec<Finding>, CliError> {
    let cluster = Cluster::connect_any(&parse_addrs(addrs)?, connect_options).await?;
    let protocols = protocols::query_all(cluster.mesh(), members).await;
    let findings = probe_workers(&cluster, &protocols, port, reachable_addr, local_machine).await;
    let packages = worker_packages::findings(&cluster, python).await;
    cluster.shutdown().await;
    Ok([vec![protocols::check_versions(members, &protocols)], findings?, packages].concat())
}

async fn probe_workers(
    cluster: &Cluster,
    protocols: &BTreeMap<NodeId, u32>,
    port: u16,
    reachable_addr: Option<SocketAddr>,
    local_machine: &Machine,
) -> Result<Vec<Finding>, CliError> {
    let workers = cluster.settled_workers().await?;
    if workers.is_empty() {
        let text = format!("there are none: start one with `{} --join ADDRESS`", command_name());
        return Ok(vec![Finding::note("workers", text)]);
    }
    let mut findings = vec![python::versions(&workers)];
    // The listener never calls `accept`: the kernel completes the TCP handshake.
    let listener = match TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await {
        Ok(listener) => Some(listener),
        Err(error) => {
            let text = format!(
                "a node cannot listen on port {port}: {error}; stop the program that uses the port, or choose \
                     another port"
            );
            findings.push(Finding::error("ports here", text));
            None
        }
    };
    let local_port = listener.as_ref().and_then(|listener| Some(listener.local_addr().ok()?.port()));
    let local_ip = reachable_addr.and_then(network::local_ip).filter(|ip| ip.is_ipv4());
    let local_addr = local_ip.zip(local_port).map(|(ip, port)| SocketAddr::new(ip, port));
    let probed: Vec<String> = workers.iter().take(PROBED_WORKERS_MAX).map(|worker| worker.node.hex()).collect();
    let started_us = unix_us();
    let Ok(replies) = timeout(PROBE_TIMEOUT, cluster.run_on(look::task(local_addr), probed)).await else {
        findings.push(Finding::note("workers", "they are busy and do not answer: try again later"));
        return Ok(findings);
    };
    let ended_us = unix_us();
    let replies = replies?;
    let count = replies.len();
    for (node, result) in replies {
        let worker = workers.iter().find(|worker| worker.node == node);
        let name = worker.map_or_else(|| node.to_string(), |worker| worker.name.clone());
        match result {
            Ok(reply) => {
                findings.extend(reply.check(&name, local_addr, started_us..=ended_us));
                // A protocol mismatch implies a different task set, and is reported separately.
                if protocols.get(&node).is_none_or(|protocol| *protocol == PROTOCOL_VERSION) {
                    findings.extend(reply.check_program(&name, local_machine));
                }
            }
            Err(error) => findings.push(Finding::error("workers", format!("{name} does not answer: {error}"))),
        }
    }
    findings.push(Finding::ok("workers", format!("{count} of {} were asked", workers.len())));
    Ok(findings)
}

/// The result of probing a worker. The type and [`look`] keep their names, which are part of the task id.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Answer {
    machine: Machine,
    /// True if the worker could connect back to the probing machine.
    has_connected: bool,
}

/// The probe task: describes the worker's machine, and tries to connect back to `asker`.
#[task(crate = starling_runtime, json = false, module = "starling::cli::doctor")]
fn look(asker: Option<SocketAddr>) -> Answer {
    let machine = Machine::read(&[std::env::temp_dir()]);
    let connects = |addr: SocketAddr| TcpStream::connect_timeout(&addr, network::CONNECT_TIMEOUT).is_ok();
    Answer { machine, has_connected: asker.is_some_and(connects) }
}

impl Answer {
    /// Checks the worker's limits, connectivity and clock. The probe ran within `probe_window_us` by the local clock.
    fn check(&self, name: &str, local_addr: Option<SocketAddr>, probe_window_us: RangeInclusive<u64>) -> Vec<Finding> {
        let remote = &self.machine;
        let mut findings = remote.check(name);
        findings.retain(|finding| !finding.is_ok());
        if let Some(local_addr) = local_addr.filter(|_| !self.has_connected) {
            let text = format!(
                "{name} cannot connect to {local_addr}, so data is relayed: give nodes here a port with --listen, \
                 and open that port in the firewall"
            );
            findings.push(Finding::note("ports here", text));
        }
        let ahead_us = remote.unix_us.saturating_sub(*probe_window_us.end());
        let behind_us = probe_window_us.start().saturating_sub(remote.unix_us);
        if ahead_us.max(behind_us) > CLOCK_TOLERANCE_US {
            let (skew, direction) = if ahead_us > 0 { (ahead_us, "ahead of") } else { (behind_us, "behind") };
            let skew = units::duration(skew);
            let remedy = "synchronize both clocks with NTP, as `timedatectl set-ntp true` does";
            let text = format!("the clock of {name} is {skew} {direction} this one: {remedy}");
            findings.push(Finding::error("clock", text));
        }
        findings
    }

    /// The differences between the worker's program and this one.
    fn check_program(&self, name: &str, local_machine: &Machine) -> Vec<Finding> {
        let (remote, mut findings) = (&self.machine, Vec::new());
        if remote.version != local_machine.version {
            let text =
                format!("{name} runs {}, this is {}: upgrade the older one", remote.version, local_machine.version);
            findings.push(Finding::note("versions", text));
        }
        if remote.tasks != local_machine.tasks {
            let text = format!(
                "{name} runs a binary with different tasks than this one, and receives only the tasks that its \
                 binary contains"
            );
            findings.push(Finding::note("tasks", text));
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::machine::tests::healthy;
    use super::*;

    const SECOND: u64 = 1_000_000;

    /// The subjects of the findings for a worker that is probed between second 10 and second 11.
    fn subjects(remote: Machine, has_connected: bool) -> Vec<&'static str> {
        let local_addr = Some("127.0.0.1:9".parse().unwrap());
        let answer = Answer { machine: remote, has_connected };
        let findings = answer.check("beta", local_addr, 10 * SECOND..=11 * SECOND);
        findings.into_iter().chain(answer.check_program("beta", &healthy())).map(|finding| finding.subject).collect()
    }

    fn on_time() -> Machine {
        Machine { unix_us: 10 * SECOND, ..healthy() }
    }

    #[test]
    fn a_healthy_worker_has_no_findings() {
        assert_eq!(subjects(on_time(), true), [""; 0]);
    }

    #[test]
    fn a_worker_that_cannot_connect_is_reported() {
        assert_eq!(subjects(on_time(), false), ["ports here"]);
    }

    #[test]
    fn a_clock_that_is_ahead_is_reported() {
        assert_eq!(subjects(Machine { unix_us: 13 * SECOND, ..healthy() }, true), ["clock"]);
    }

    #[test]
    fn a_clock_that_is_behind_is_reported() {
        assert_eq!(subjects(Machine { unix_us: 8 * SECOND, ..healthy() }, true), ["clock"]);
    }

    #[test]
    fn another_release_is_reported() {
        assert_eq!(subjects(Machine { version: "0.9.0".to_owned(), ..on_time() }, true), ["versions"]);
    }

    #[test]
    fn other_tasks_are_reported() {
        assert_eq!(subjects(Machine { tasks: 8, ..on_time() }, true), ["tasks"]);
    }

    #[test]
    fn a_memory_limit_above_the_systems_is_an_error() {
        assert!(memory_limit(Some(2), Some(1)).unwrap().is_error());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn workers_reach_a_port_of_this_machine() {
        let cluster = Cluster::local(1).await.unwrap();
        let local_machine = Machine::read(&[]);
        let findings =
            probe_workers(&cluster, &BTreeMap::new(), 0, Some("127.0.0.1:9".parse().unwrap()), &local_machine)
                .await
                .unwrap();
        cluster.shutdown().await;
        assert!(findings.iter().all(|finding| finding.subject != "ports here"), "{findings:?}");
    }
}
