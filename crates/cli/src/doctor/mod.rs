//! `node doctor`, which looks for whatever keeps this machine and a cluster from working together.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::RangeInclusive;
use std::path::PathBuf;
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
use super::ask::resolve_connection;
use super::config::ConfigFile;
use super::connection::{ConnectionOptions, is_viewer};
use super::parse::parse_addrs;
use super::status::ask_first;
use super::ticket_text::hide_tickets;
use super::{CliError, block_on, print_text, units};

mod finding;
mod machine;
mod network;
mod packages;
mod protocols;
mod python;

/// The longest wait for a scheduler file.
const FILE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for the answers of the workers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// The largest number of workers that are asked.
const WORKERS_ASKED_MAX: usize = 32;
/// The difference between two clocks that does no harm, in microseconds.
const CLOCK_TOLERANCE_US: u64 = 1_000_000;

/// The options of `node doctor`.
#[derive(Debug, Args)]
pub(super) struct DoctorOptions {
    /// The port on which a node of this machine will listen. Workers of the cluster try to reach it. The default is a
    /// free port, as for a node with --join.
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    port: u16,

    /// The Python interpreter whose packages are checked. The default is the one that a worker on this machine would use.
    #[arg(long, value_name = "PATH")]
    python: Option<PathBuf>,

    #[command(flatten)]
    connection: ConnectionOptions,
}

/// Prints the findings. Fails if something is wrong.
pub(super) fn doctor(options: &DoctorOptions) -> Result<(), CliError> {
    let file = ConfigFile::load(options.connection.config.as_deref())?;
    let here = Machine::read(&directories(&file));
    let mut findings = here.verdicts("this machine");
    findings.extend(memory_limit(file.memory_limit_bytes()?, here.memory));
    let python = options.python.clone().or_else(|| file.python.clone()).or_else(starling_pyhost::beside_program);
    block_on(async {
        findings.extend(packages::findings(python.as_deref()).await);
        findings.extend(cluster_findings(options, &here).await);
        print_text(&hide_tickets(&finding::text(&findings)))?;
        if findings.iter().any(Finding::is_wrong) { Err(CliError::Unwell) } else { Ok(()) }
    })
}

/// The directories to which a node on this machine writes.
fn directories(file: &ConfigFile) -> Vec<PathBuf> {
    let spill = file.spill_directory.clone().unwrap_or_else(std::env::temp_dir);
    let data = file.data_dir.clone().or_else(|| std::env::var_os("HOME").map(PathBuf::from));
    [Some(spill), data].into_iter().flatten().collect()
}

/// The verdict on the configured memory limit, if it is above the system's.
fn memory_limit(configured: Option<u64>, system: Option<u64>) -> Option<Finding> {
    let (limit, system) = (configured?, system?);
    (limit > system).then(|| {
        let [limit, system] = [limit, system].map(units::bytes);
        let text = format!(
            "memory-limit is {limit} in the configuration file, but the machine has {system}: lower it or leave it out, \
             since the system kills nodes that use more"
        );
        Finding::wrong("memory", text)
    })
}

async fn cluster_findings(options: &DoctorOptions, here: &Machine) -> Vec<Finding> {
    let (addrs, connect) = match resolve_connection(&options.connection, FILE_TIMEOUT).await {
        Ok(found) => found,
        Err(CliError::NoCluster) => {
            return vec![Finding::note("cluster", "none is named: --join ADDRESS checks one, too")];
        }
        Err(error) => return vec![Finding::wrong("cluster", error.to_string())],
    };
    let status = match ask_first(&addrs, &connect).await {
        Ok(status) => status,
        Err(error) => return vec![Finding::wrong("cluster", error.to_string())],
    };
    let (mut findings, reached) = network::ports_there(&status.members).await;
    findings.insert(0, network::names(&status.members));
    if status.leader.is_none() {
        findings.push(Finding::wrong("cluster", CliError::NoLeader.to_string()));
        return findings;
    }
    if let Some(ticket) = connect.secret.as_ref().and_then(ClusterSecret::ticket) {
        let left = units::span(ticket.id().expires_at().duration_since(SystemTime::now()).unwrap_or_default());
        findings.push(Finding::good("cluster", format!("this {} ticket expires in {left}", ticket.role())));
    }
    if is_viewer(&connect) {
        findings.push(Finding::note("workers", "they are not asked, since a viewer ticket runs no tasks"));
        return findings;
    }
    match worker_findings(&addrs, connect, &status.members, options.port, reached, here).await {
        Ok(of_workers) => findings.extend(of_workers),
        Err(error) => findings.push(Finding::wrong("cluster", error.to_string())),
    }
    findings
}

/// Asks the members for their protocols and workers about their machines, and has them connect to this one.
async fn worker_findings(
    addrs: &[String],
    connect: ConnectOptions,
    members: &[MemberStatus],
    port: u16,
    reached: Option<SocketAddr>,
    here: &Machine,
) -> Result<Vec<Finding>, CliError> {
    let cluster = Cluster::connect_any(&parse_addrs(addrs)?, connect).await?;
    let protocols = protocols::ask_all(cluster.mesh(), members).await;
    let findings = ask_workers(&cluster, &protocols, port, reached, here).await;
    cluster.shutdown().await;
    Ok([vec![protocols::verdict(members, &protocols)], findings?].concat())
}

async fn ask_workers(
    cluster: &Cluster,
    protocols: &BTreeMap<NodeId, u32>,
    port: u16,
    reached: Option<SocketAddr>,
    here: &Machine,
) -> Result<Vec<Finding>, CliError> {
    let workers = cluster.settled_workers().await?;
    if workers.is_empty() {
        let text = format!("there are none: start one by `{} --join ADDRESS`", command_name());
        return Ok(vec![Finding::note("workers", text)]);
    }
    let mut findings = Vec::from_iter(python::versions(&workers));
    // Connections need no answer: they are complete once the system has accepted them.
    let listener = match TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await {
        Ok(listener) => Some(listener),
        Err(error) => {
            let text =
                format!("a node cannot listen on port {port}: {error}; stop the program there, or take another port");
            findings.push(Finding::wrong("ports here", text));
            None
        }
    };
    let own_port = listener.as_ref().and_then(|listener| Some(listener.local_addr().ok()?.port()));
    let own_ip = reached.and_then(network::own_ip).filter(|ip| ip.is_ipv4());
    let own = own_ip.zip(own_port).map(|(ip, port)| SocketAddr::new(ip, port));
    let asked: Vec<String> = workers.iter().take(WORKERS_ASKED_MAX).map(|worker| worker.node.hex()).collect();
    let begun_us = unix_us();
    let Ok(answers) = timeout(ANSWER_TIMEOUT, cluster.run_on(look::task(own), asked)).await else {
        findings.push(Finding::note("workers", "they are busy and do not answer: try again later"));
        return Ok(findings);
    };
    let ended_us = unix_us();
    let answers = answers?;
    let count = answers.len();
    for (node, answer) in answers {
        let worker = workers.iter().find(|worker| worker.node == node);
        let name = worker.map_or_else(|| node.to_string(), |worker| worker.name.clone());
        match answer {
            Ok(there) => {
                findings.extend(there.verdicts(&name, own, begun_us..=ended_us));
                // Another protocol means another release with other tasks, and has a finding of its own.
                if protocols.get(&node).is_none_or(|protocol| *protocol == PROTOCOL_VERSION) {
                    findings.extend(there.program_verdicts(&name, here));
                }
            }
            Err(error) => findings.push(Finding::wrong("workers", format!("{name} does not answer: {error}"))),
        }
    }
    findings.push(Finding::good("workers", format!("{count} of {} were asked", workers.len())));
    Ok(findings)
}

/// The answer of a worker.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Answer {
    machine: Machine,
    /// True if the worker has connected to the machine that asks.
    has_connected: bool,
}

/// Describes the worker's machine, and connects to `asker`.
#[task(crate = starling_runtime, json = false, module = "starling::cli::doctor")]
fn look(asker: Option<SocketAddr>) -> Answer {
    let machine = Machine::read(&[std::env::temp_dir()]);
    let connects = |addr: SocketAddr| TcpStream::connect_timeout(&addr, network::CONNECT_TIMEOUT).is_ok();
    Answer { machine, has_connected: asker.is_some_and(connects) }
}

impl Answer {
    /// The problems of a worker's machine. The worker has answered within `asked_us` by the clock of this one.
    fn verdicts(&self, name: &str, own: Option<SocketAddr>, asked_us: RangeInclusive<u64>) -> Vec<Finding> {
        let there = &self.machine;
        let mut findings = there.verdicts(name);
        findings.retain(|finding| !finding.is_good());
        if let Some(own) = own.filter(|_| !self.has_connected) {
            let text = format!(
                "{name} cannot connect to {own}, so data is relayed: give nodes here a port by --listen, and open it \
                 in the firewall"
            );
            findings.push(Finding::note("ports here", text));
        }
        let ahead_us = there.unix_us.saturating_sub(*asked_us.end());
        let behind_us = asked_us.start().saturating_sub(there.unix_us);
        if ahead_us.max(behind_us) > CLOCK_TOLERANCE_US {
            let (by, direction) = if ahead_us > 0 { (ahead_us, "ahead of") } else { (behind_us, "behind") };
            let by = units::duration(by);
            let remedy = "set both by NTP, as `timedatectl set-ntp true` does";
            let text = format!("the clock of {name} is {by} {direction} this one: {remedy}");
            findings.push(Finding::wrong("clock", text));
        }
        findings
    }

    /// The differences between the worker's program and this one.
    fn program_verdicts(&self, name: &str, here: &Machine) -> Vec<Finding> {
        let (there, mut findings) = (&self.machine, Vec::new());
        if there.version != here.version {
            let text = format!("{name} runs {}, this is {}: upgrade the earlier one", there.version, here.version);
            findings.push(Finding::note("versions", text));
        }
        if there.tasks != here.tasks {
            let remedy = "start all nodes from the same program";
            let text = format!("{name} runs a program with other tasks than this one: {remedy}");
            findings.push(Finding::wrong("tasks", text));
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::machine::tests::healthy;
    use super::*;

    const SECOND: u64 = 1_000_000;

    /// The subjects of what is not in order with a worker that answers between second 10 and second 11.
    fn subjects(there: Machine, has_connected: bool) -> Vec<&'static str> {
        let own = Some("127.0.0.1:9".parse().unwrap());
        let answer = Answer { machine: there, has_connected };
        let findings = answer.verdicts("beta", own, 10 * SECOND..=11 * SECOND);
        findings.into_iter().chain(answer.program_verdicts("beta", &healthy())).map(|finding| finding.about).collect()
    }

    fn on_time() -> Machine {
        Machine { unix_us: 10 * SECOND, ..healthy() }
    }

    #[test]
    fn a_worker_like_this_machine_is_in_order() {
        assert_eq!(subjects(on_time(), true), [""; 0]);
    }

    #[test]
    fn a_worker_that_cannot_connect_is_told() {
        assert_eq!(subjects(on_time(), false), ["ports here"]);
    }

    #[test]
    fn a_clock_that_is_ahead_is_told() {
        assert_eq!(subjects(Machine { unix_us: 13 * SECOND, ..healthy() }, true), ["clock"]);
    }

    #[test]
    fn a_clock_that_is_behind_is_told() {
        assert_eq!(subjects(Machine { unix_us: 8 * SECOND, ..healthy() }, true), ["clock"]);
    }

    #[test]
    fn another_release_is_told() {
        assert_eq!(subjects(Machine { version: "0.9.0".to_owned(), ..on_time() }, true), ["versions"]);
    }

    #[test]
    fn other_tasks_are_told() {
        assert_eq!(subjects(Machine { tasks: 8, ..on_time() }, true), ["tasks"]);
    }

    #[test]
    fn a_memory_limit_above_the_systems_is_wrong() {
        assert!(memory_limit(Some(2), Some(1)).unwrap().is_wrong());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn workers_reach_a_port_of_this_machine() {
        let cluster = Cluster::local(1).await.unwrap();
        let here = Machine::read(&[]);
        let findings =
            ask_workers(&cluster, &BTreeMap::new(), 0, Some("127.0.0.1:9".parse().unwrap()), &here).await.unwrap();
        cluster.shutdown().await;
        assert!(findings.iter().all(|finding| finding.about != "ports here"), "{findings:?}");
    }
}
