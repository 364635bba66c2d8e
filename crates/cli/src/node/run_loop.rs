//! The run loop of a node: startup, readiness reporting (to the user, the service manager and the scheduler file), and
//! graceful shutdown.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use starling_actors::{ConnectOptions, MeshOptions, Node, NodeConfig, NodeError, NodeRole, Stopped, is_loopback};
use starling_pyhost::has_seceded_work;
use starling_runtime::mesh::{MeshError, Multiaddr, Protocol};
use starling_runtime::secret::ClusterSecret;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::cluster::connection::Credentials;
use crate::cluster::local_node::Announcement;
use crate::cluster::scheduler_file::{self, SchedulerFileGuard, dask_address, find_cluster};
use crate::cluster::status::StatusView;
use crate::config::parse::parse_addrs;
use crate::error::CliError;
use crate::node::dashboard::DashboardPlan;
use crate::node::dask_lifecycle::wait_for_end;
use crate::node::ports::{PortRange, start_node};
use crate::node::service_manager::ServiceManager;
use crate::node::watchdog::StdinWatchdog;
use crate::node::{banner, default_listen, resume_message};
use crate::output::print::eprint_line;
use crate::process::cached_copy::touch_cached_copy;
use crate::process::signals::{StopSignal, StopSignals, force_stop_hint, forces_stop};

/// How long a stopping worker waits for the scheduler to move its outputs and retire it.
pub(crate) const RETIRE_TIMEOUT: Duration = Duration::from_secs(60);

/// The time between two checks for a leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The prefix of the line that reports a listen address. `node ssh` parses it.
pub(crate) const LISTENING: &str = "listening on ";
/// The message printed when a node's lifetime expires, even if it has not joined yet.
const LIFETIME_EXPIRED: &str = "the lifetime of this node is over";

/// Whether a node writes or reads the scheduler file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SchedulerFileUse {
    /// The node writes its addresses there.
    Write(PathBuf),
    /// The node joins by the addresses there.
    Join(PathBuf),
}

impl SchedulerFileUse {
    pub(crate) fn path(&self) -> &Path {
        let (SchedulerFileUse::Write(path) | SchedulerFileUse::Join(path)) = self;
        path
    }
}

/// The timeouts after which a node exits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeLimits {
    /// The timeout for joining a cluster that has a leader.
    pub(crate) death_timeout: Option<Duration>,
    pub(crate) lifetime: Option<Duration>,
    /// How long the running node tolerates having no leader.
    pub(crate) scheduler_timeout: Option<Duration>,
}

/// How a node starts and ends.
#[derive(Clone, Debug)]
pub(crate) struct RunOptions {
    /// True if the node exits when it loses its standard input.
    pub(crate) is_attached: bool,
    /// True for a node of `node scheduler` or `node worker`, which ends with its cluster.
    pub(crate) is_dask_command: bool,
    /// The time without tasks after which such a cluster ends.
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) ports: Option<PortRange>,
    /// True if no option says where the node listens.
    pub(crate) has_default_listen: bool,
    pub(crate) credentials: Credentials,
}

/// The event that triggers a node's shutdown.
enum ShutdownTrigger {
    /// It has stopped by itself.
    Stopped(Stopped),
    /// A stop signal arrived.
    Signal(StopSignal),
    /// Its lifetime expired.
    LifetimeExpired,
    /// Its standard input closed or timed out.
    InputClosed,
    /// It has had no scheduler for too long.
    Leaderless,
    /// The whole cluster ends, for this reason.
    ClusterEnded(&'static str),
}

/// Why a node exited without an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ExitReason {
    /// Its lifetime expired, and no stop was requested. Holds its last secret, if it ever started.
    LifetimeExpired(Option<ClusterSecret>),
    /// A stop was requested, or the node was no longer needed.
    Requested,
}

/// Runs a node until it stops, is interrupted, reaches a time limit, or ends as `run` says.
pub(crate) async fn serve_until_stopped(
    config: NodeConfig,
    mesh: MeshOptions,
    scheduler_file: Option<SchedulerFileUse>,
    dashboard: DashboardPlan,
    run: RunOptions,
    limits: TimeLimits,
) -> Result<ExitReason, CliError> {
    let is_attached = run.is_attached;
    let mut lifetime = pin!(async {
        match limits.lifetime {
            Some(lifetime) => sleep(lifetime).await,
            None => std::future::pending().await,
        }
    });
    let mut stop_signals = StopSignals::listen()?;
    let mut watchdog = StdinWatchdog::new(is_attached);
    if is_attached {
        tokio::spawn(touch_cached_copy());
    }
    let manager = ServiceManager::of_process();
    let node = tokio::select! {
        node = start(config, mesh, scheduler_file.as_ref(), limits.death_timeout, &run) => {
            node.map_err(|error| with_death_timeout_advice(error, limits.death_timeout))?
        }
        () = stop_signals.next() => return Ok(ExitReason::Requested),
        () = lifetime.as_mut() => {
            eprint_line(format_args!("{LIFETIME_EXPIRED}"));
            return Ok(ExitReason::LifetimeExpired(None));
        }
        () = watchdog.expired() => return Ok(ExitReason::Requested),
    };
    let addrs = node.listen_addrs();
    for addr in &addrs {
        eprint_line(format_args!("{LISTENING}{addr}"));
    }
    if let Some(address) = dask_address(advertised_addrs(&addrs)).filter(|_| run.is_dask_command) {
        // Job scripts search the log for Dask's words.
        eprint_line(format_args!("{} at: {address}", if node.role().runs_tasks() { "Worker" } else { "Scheduler" }));
    }
    // The file is removed when this function returns.
    let written = match &scheduler_file {
        Some(SchedulerFileUse::Write(path)) => {
            SchedulerFileGuard::write(path, node.id(), advertised_addrs(&addrs)).map(Some)
        }
        _ => Ok(None),
    };
    let _written = match written {
        Ok(written) => written,
        Err(error) => {
            node.shutdown().await;
            return Err(error);
        }
    };
    let (role, has_leader) = (node.role(), node.has_leader());
    if has_leader {
        report_resumed(&node);
    }
    let address = banner::own_address(&node);
    // Without it, commands need `--join`.
    let _announcement = address.as_ref().map(|address| Announcement::write(&node, address, run.credentials.clone()));
    let ready = banner::ready_line(&node, address.as_ref());
    let next_steps = address.filter(|_| !is_attached).map(|addr| banner::next_steps(role, &addr, &run.credentials));
    for line in [ready.clone()].into_iter().chain(next_steps.unwrap_or_default()) {
        eprint_line(format_args!("{line}"));
    }
    let _dashboard = dashboard.start(&node).await;
    manager.notify_ready(&ready);
    let status = node.status();
    // A node that has just joined may not know the voters yet.
    if status.quorum.as_ref().is_some_and(|quorum| !quorum.voters.is_empty()) {
        for sentence in StatusView::of(&status).cannot_survive {
            eprint_line(format_args!("{sentence}"));
        }
    }
    #[cfg(target_os = "linux")]
    super::startup_pages::release();
    let trigger = tokio::select! {
        stopped = node.stopped() => ShutdownTrigger::Stopped(stopped),
        signal = next_stop_signal(&mut stop_signals, role) => ShutdownTrigger::Signal(signal),
        () = lifetime => ShutdownTrigger::LifetimeExpired,
        () = watchdog.expired() => ShutdownTrigger::InputClosed,
        () = wait_until_leaderless(&node, limits.scheduler_timeout) => ShutdownTrigger::Leaderless,
        reason = wait_for_end(&node, run.idle_timeout), if run.is_dask_command => ShutdownTrigger::ClusterEnded(reason),
        never = report_resumed_later(&node), if !has_leader => match never {},
    };
    manager.notify_stopping();
    let mesh = node.mesh().clone();
    let (is_lifetime_expired, is_input_closed) =
        (matches!(trigger, ShutdownTrigger::LifetimeExpired), matches!(trigger, ShutdownTrigger::InputClosed));
    let (signal_tx, signal_rx) = watch::channel(match trigger {
        ShutdownTrigger::Signal(signal) => Some(signal),
        ShutdownTrigger::Stopped(_)
        | ShutdownTrigger::LifetimeExpired
        | ShutdownTrigger::InputClosed
        | ShutdownTrigger::ClusterEnded(_)
        | ShutdownTrigger::Leaderless => None,
    });
    // For an attached node, Ctrl-C goes to the parent command instead.
    let hint = || if is_attached { String::new() } else { format!("; {}", force_stop_hint(*signal_tx.borrow())) };
    let shutdown = async {
        match trigger {
            ShutdownTrigger::Stopped(stopped) => return exit_status(stopped),
            ShutdownTrigger::Signal(_) => leave(node, &manager, signal_rx, hint()).await,
            ShutdownTrigger::LifetimeExpired => {
                eprint_line(format_args!("{LIFETIME_EXPIRED}"));
                leave(node, &manager, signal_rx, hint()).await;
            }
            ShutdownTrigger::Leaderless => {
                eprint_line(format_args!("there was no scheduler within --scheduler-timeout: leaving"));
                node.shutdown().await;
                return Err(CliError::NoLeader);
            }
            ShutdownTrigger::ClusterEnded(reason) => {
                eprint_line(format_args!("{reason}: leaving"));
                node.shutdown().await;
            }
            // The whole cluster is shutting down, so no other worker needs this one's outputs.
            ShutdownTrigger::InputClosed => {
                eprint_line(format_args!("standard input has ended: leaving"));
                node.shutdown().await;
            }
        }
        Ok(())
    };
    let forced_stop = async {
        loop {
            let (signal, mut strongest) = (stop_signals.next_signal().await, *signal_tx.borrow());
            if forces_stop(&mut strongest, signal) {
                return;
            }
            // SIGXCPU comes every second.
            if signal_tx.send_replace(strongest).is_none() || signal > StopSignal::Warning {
                eprint_line(format_args!("leaving already{}", hint()));
            }
        }
    };
    let has_left = tokio::select! {
        outcome = shutdown => outcome.map(|()| true)?,
        () = forced_stop => false,
        () = watchdog.expired(), if !is_input_closed => false,
    };
    if !has_left {
        eprint_line(format_args!("stopping at once"));
    }
    let may_restart = is_lifetime_expired && has_left && signal_tx.borrow().is_none();
    Ok(if may_restart { ExitReason::LifetimeExpired(mesh.secret()) } else { ExitReason::Requested })
}

/// Waits for a signal that stops a node of this role. A scheduler ignores warning signals, since the workers of its
/// batch job need it to hand over their outputs.
async fn next_stop_signal(stop_signals: &mut StopSignals, role: NodeRole) -> StopSignal {
    loop {
        let signal = stop_signals.next_signal().await;
        if signal > StopSignal::Warning || role.runs_tasks() {
            return signal;
        }
    }
}

/// Prints what the node restored from its data directory, if anything.
fn report_resumed(node: &Node) {
    if let Some((directory, ledger)) = node.resumed() {
        eprint_line(format_args!("{}", resume_message::message(directory, &ledger)));
    }
}

/// Like `report_resumed`, for a node without a leader, which does not yet know which log entries are committed.
async fn report_resumed_later(node: &Node) -> Infallible {
    if let Some((directory, _)) = node.resumed() {
        eprint_line(format_args!("resuming the cluster in {}, once it has a leader", directory.display()));
        while !node.has_leader() {
            sleep(LEADER_CHECK_INTERVAL).await;
        }
        report_resumed(node);
    }
    std::future::pending().await
}

/// Waits until the node has known no leader for this long. Without a timeout it never returns.
async fn wait_until_leaderless(node: &Node, timeout: Option<Duration>) {
    let Some(timeout) = timeout else { return std::future::pending().await };
    let mut leader_seen_at = Instant::now();
    while leader_seen_at.elapsed() < timeout {
        sleep(LEADER_CHECK_INTERVAL).await;
        if node.has_leader() {
            leader_seen_at = Instant::now();
        }
    }
}

/// Starts the node, reading the scheduler file if it joins through one. With a death timeout, it retries for that long,
/// and must have a leader by then.
async fn start(
    mut config: NodeConfig,
    mut mesh: MeshOptions,
    scheduler_file: Option<&SchedulerFileUse>,
    death_timeout: Option<Duration>,
    run: &RunOptions,
) -> Result<Node, CliError> {
    let (started_at, ports) = (Instant::now(), run.ports);
    if let Some(SchedulerFileUse::Join(path)) = scheduler_file {
        let secret = config.secret.clone();
        let connect_options = ConnectOptions { insecure: secret.is_none(), secret, ..ConnectOptions::default() };
        let file_timeout = death_timeout.unwrap_or(scheduler_file::WAIT_TIMEOUT);
        config.join = parse_addrs(&find_cluster(path, &connect_options, file_timeout).await?)?;
        if run.has_default_listen {
            // The first address is the one that has answered.
            config.listen = default_listen::addrs(0, &config.join[..config.join.len().min(1)]);
        }
        mesh = mesh.joined_by_file(path.clone(), scheduler_file::is_written_by_member);
    }
    let Some(timeout) = death_timeout else { return Ok(start_node(config, mesh, ports).await?) };
    let node = start_node(config, mesh.death_timeout(timeout.saturating_sub(started_at.elapsed())), ports).await?;
    // A worker has registered by now. A node that may lead starts without a leader, too.
    while node.role().may_lead() && !node.has_leader() {
        if started_at.elapsed() >= timeout {
            node.shutdown().await;
            return Err(CliError::NoLeader);
        }
        tokio::select! {
            () = sleep(LEADER_CHECK_INTERVAL) => {}
            stopped = node.stopped() => return Err(CliError::Stopped(stopped)),
        }
    }
    Ok(node)
}

/// Adds the option that makes a node wait to the error with which it has given up.
fn with_death_timeout_advice(error: CliError, death_timeout: Option<Duration>) -> CliError {
    use MeshError::{Broken, NoRoute, NobodyListens, NotStarling, Timeout, UnknownHost, Unreachable};
    match error {
        CliError::NoLeader
        | CliError::SchedulerFileTimeout { is_refused: false, .. }
        | CliError::Node(
            NodeError::NoScheduler(_)
            | NodeError::Mesh(
                Broken { .. }
                | NoRoute { .. }
                | NobodyListens { .. }
                | NotStarling { .. }
                | Timeout { .. }
                | UnknownHost { .. }
                | Unreachable { .. },
            ),
        ) => {
            let advice = match death_timeout {
                Some(_) => "this node has waited for as long as its --death-timeout allows",
                None => "to let this node wait for its cluster, pass --death-timeout 10min",
            };
            CliError::GaveUp { error: Box::new(error), advice }
        }
        error => error,
    }
}

/// The message of a worker whose outputs are all on other workers.
const RETIRED_MESSAGE: &str = "the cluster has retired this worker";

/// The command's outcome after the node has stopped by itself.
fn exit_status(stopped: Stopped) -> Result<(), CliError> {
    match stopped {
        Stopped::Retired => {
            eprint_line(format_args!("{RETIRED_MESSAGE}"));
            Ok(())
        }
        stopped => Err(CliError::Stopped(stopped)),
    }
}

/// Stops the node gracefully. A worker first finishes its tasks, and moves outputs that only it holds to other workers.
/// Its tasks have no time limit until `signal_rx` holds a signal stronger than a warning. `hint` tells the user how to
/// force an immediate stop.
async fn leave(node: Node, manager: &ServiceManager, mut signal_rx: watch::Receiver<Option<StopSignal>>, hint: String) {
    match node.role() {
        NodeRole::Scheduler | NodeRole::Service => eprint_line(format_args!("leaving{hint}")),
        NodeRole::Auto | NodeRole::Joining | NodeRole::Worker => {
            eprint_line(format_args!("leaving, once other workers hold all of this worker's outputs{hint}"));
            let retire = async {
                tokio::select! {
                    biased;
                    _ = signal_rx.wait_for(|signal| *signal > Some(StopSignal::Warning)) => {}
                    is_retired = node.retire_after_tasks(RETIRE_TIMEOUT, has_seceded_work) => return is_retired,
                }
                node.retire(RETIRE_TIMEOUT).await
            };
            if manager.extend(retire).await {
                eprint_line(format_args!("{RETIRED_MESSAGE}"));
            } else {
                eprint_line(format_args!(
                    "the scheduler did not retire this worker: outputs that only it holds are lost"
                ));
            }
        }
    }
    node.shutdown().await;
}

/// The addresses to advertise: those that another machine can dial, or all if there are none.
pub(crate) fn advertised_addrs(addrs: &[Multiaddr]) -> Vec<&Multiaddr> {
    let is_link_local =
        |addr: &Multiaddr| matches!(addr.iter().next(), Some(Protocol::Ip6(ip)) if ip.is_unicast_link_local());
    let external: Vec<&Multiaddr> = addrs.iter().filter(|addr| !is_loopback(addr) && !is_link_local(addr)).collect();
    if external.is_empty() { addrs.iter().collect() } else { external }
}

#[cfg(test)]
mod tests {
    use starling_runtime::mesh::parse_addr;

    use super::*;

    #[test]
    fn only_reachable_addresses_are_advertised() {
        let addrs = ["/ip4/127.0.0.1/tcp/8786", "/ip4/10.12.0.10/tcp/8786"].map(|text| parse_addr(text).unwrap());
        assert_eq!(advertised_addrs(&addrs), [&addrs[1]]);
    }

    #[test]
    fn a_loopback_only_node_advertises_loopback() {
        let addrs = [parse_addr("/ip4/127.0.0.1/tcp/8786").unwrap()];
        assert_eq!(advertised_addrs(&addrs), [&addrs[0]]);
    }
}
