//! Runs a node until it stops or is told to, and says so to people, to the service manager and in the scheduler file.

use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use starling_actors::{ConnectOptions, MeshOptions, Node, NodeConfig, NodeRole, Stopped};
use starling_runtime::command::command_name;
use starling_runtime::mesh::Multiaddr;
use starling_runtime::secret::ClusterSecret;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::dashboard::DashboardPlan;
use super::lifeline::Lifeline;
use super::parse::parse_addrs;
use super::scheduler_file::{self, WrittenFile, find_cluster};
use super::service_manager::ServiceManager;
use super::ssh::mark_own_copy;
use super::status::StatusView;
use super::{CliError, eprint_line};

/// The longest time that a stopping worker waits for the scheduler to move its outputs and let it go.
const RETIRE_TIMEOUT: Duration = Duration::from_secs(60);

/// The time between two checks for a leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The beginning of the line that names an address of a node. `node ssh` reads it, too.
pub(super) const LISTENING: &str = "listening on ";
/// A part of the line of a node that has started.
pub(super) const IS_READY: &str = " is ready";
/// The line of a node whose lifetime ends, even if it has not joined yet.
const LIFETIME_OVER: &str = "the lifetime of this node is over";

/// The use that a node makes of a scheduler file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SchedulerFileUse {
    /// The node writes its addresses there.
    Write(PathBuf),
    /// The node joins by the addresses there.
    Join(PathBuf),
}

/// The times after which a node ends by itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeLimits {
    /// The longest time until the node has joined a cluster that has a leader.
    pub(super) death_timeout: Option<Duration>,
    pub(super) lifetime: Option<Duration>,
    /// The longest time without a leader, once the node has started.
    pub(super) scheduler_timeout: Option<Duration>,
}

/// The reason why a running node ends.
enum End {
    /// It has stopped by itself.
    Stopped(Stopped),
    /// A signal has asked for it.
    Asked(StopSignal),
    /// Its lifetime is over.
    Old,
    /// Nobody is at the other end of its standard input.
    Alone,
    /// It has had no scheduler for too long.
    Leaderless,
}

/// The reason why a node has ended without an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    /// Its lifetime was over, and nobody has asked it to end. It had this secret last, if it has run.
    Old(Option<ClusterSecret>),
    /// Somebody wanted it to end, or it was of no more use.
    Wanted,
}

/// Runs a node until it stops, is interrupted, has reached one of its time limits, or loses its standard input if it
/// `is_attached` to that.
pub(super) async fn serve_until_stopped(
    config: NodeConfig,
    mesh: MeshOptions,
    scheduler_file: Option<SchedulerFileUse>,
    dashboard: DashboardPlan,
    is_attached: bool,
    limits: TimeLimits,
) -> Result<Ended, CliError> {
    let mut lifetime = pin!(async {
        match limits.lifetime {
            Some(lifetime) => sleep(lifetime).await,
            None => std::future::pending().await,
        }
    });
    let mut interrupts = Interrupts::listen()?;
    let mut lifeline = Lifeline::new(is_attached);
    if is_attached {
        tokio::spawn(mark_own_copy());
    }
    let manager = ServiceManager::of_process();
    let listens = !config.listen.is_empty();
    let node = tokio::select! {
        node = start(config, mesh, scheduler_file.as_ref(), limits.death_timeout) => node?,
        () = interrupts.next() => return Ok(Ended::Wanted),
        () = lifetime.as_mut() => {
            eprint_line(format_args!("{LIFETIME_OVER}"));
            return Ok(Ended::Old(None));
        }
        () = lifeline.ends() => return Ok(Ended::Wanted),
    };
    let addrs = node.listen_addrs();
    for addr in &addrs {
        eprint_line(format_args!("{LISTENING}{addr}"));
    }
    // The file is removed when this function returns.
    let written = match &scheduler_file {
        Some(SchedulerFileUse::Write(path)) => WrittenFile::write(path, for_others(&addrs)).map(Some),
        _ => Ok(None),
    };
    let _written = match written {
        Ok(written) => written,
        Err(error) => {
            node.shutdown().await;
            return Err(error);
        }
    };
    let role = node.role();
    let ready = ready_line(&node, listens);
    eprint_line(format_args!("{ready}"));
    let _dashboard = dashboard.start(&node).await;
    manager.say_ready(&ready);
    let status = node.status();
    // A node that has just joined may not know the voters yet.
    if status.quorum.as_ref().is_some_and(|quorum| !quorum.voters.is_empty()) {
        for sentence in StatusView::of(&status).cannot_survive {
            eprint_line(format_args!("{sentence}"));
        }
    }
    #[cfg(target_os = "linux")]
    super::startup_pages::release();
    let end = tokio::select! {
        stopped = node.stopped() => End::Stopped(stopped),
        signal = interrupts.next_signal() => End::Asked(signal),
        () = lifetime => End::Old,
        () = lifeline.ends() => End::Alone,
        () = wait_until_leaderless(&node, limits.scheduler_timeout) => End::Leaderless,
    };
    manager.say_stopping();
    let mesh = node.mesh().clone();
    let is_old = matches!(end, End::Old);
    let mut asked = match end {
        End::Asked(signal) => Some(signal),
        End::Stopped(_) | End::Old | End::Alone | End::Leaderless => None,
    };
    let hint = to_hasten(asked);
    let leaving = async {
        match end {
            End::Stopped(stopped) => return exit_of(stopped),
            End::Asked(_) => leave(node, role, &manager, hint).await,
            End::Old => {
                eprint_line(format_args!("{LIFETIME_OVER}"));
                leave(node, role, &manager, hint).await;
            }
            End::Leaderless => {
                eprint_line(format_args!("there was no scheduler within --scheduler-timeout: leaving"));
                node.shutdown().await;
                return Err(CliError::NoLeader);
            }
            // The whole cluster ends, so no other worker needs this one's outputs.
            End::Alone => {
                eprint_line(format_args!("standard input has ended: leaving"));
                node.shutdown().await;
            }
        }
        Ok(())
    };
    tokio::select! {
        outcome = leaving => outcome?,
        () = interrupts.hastened(&mut asked) => eprint_line(format_args!("stopping at once")),
    }
    Ok(if is_old && asked.is_none() { Ended::Old(mesh.secret()) } else { Ended::Wanted })
}

/// Waits until the node has known no leader for this long. Without a timeout it never returns.
async fn wait_until_leaderless(node: &Node, timeout: Option<Duration>) {
    let Some(timeout) = timeout else { return std::future::pending().await };
    let mut led_at = Instant::now();
    while led_at.elapsed() < timeout {
        sleep(LEADER_CHECK_INTERVAL).await;
        if node.has_leader() {
            led_at = Instant::now();
        }
    }
}

/// Starts the node, with the addresses of the scheduler file if it joins by one. With a death timeout, it keeps trying
/// for that time, and needs a leader by then.
async fn start(
    mut config: NodeConfig,
    mesh: MeshOptions,
    scheduler_file: Option<&SchedulerFileUse>,
    death_timeout: Option<Duration>,
) -> Result<Node, CliError> {
    let begun = Instant::now();
    if let Some(SchedulerFileUse::Join(path)) = scheduler_file {
        let secret = config.secret.clone();
        let connect = ConnectOptions { insecure: secret.is_none(), secret, ..ConnectOptions::default() };
        let file_timeout = death_timeout.unwrap_or(scheduler_file::WAIT_TIMEOUT);
        config.join = parse_addrs(&find_cluster(path, &connect, file_timeout).await?)?;
    }
    let Some(timeout) = death_timeout else { return Ok(Node::start_with(config, mesh).await?) };
    let node = Node::start_with(config, mesh.death_timeout(timeout.saturating_sub(begun.elapsed()))).await?;
    // A worker has registered by now. A node that may lead starts without a leader, too.
    while node.role().may_lead() && !node.has_leader() {
        if begun.elapsed() >= timeout {
            node.shutdown().await;
            return Err(CliError::NoLeader);
        }
        sleep(LEADER_CHECK_INTERVAL).await;
    }
    Ok(node)
}

/// The line that says that a node has started.
fn ready_line(node: &Node, listens: bool) -> String {
    let id = node.id();
    let join = || for_others(&node.listen_addrs()).first().map_or("ADDRESS".to_owned(), ToString::to_string);
    let command = command_name();
    match node.role() {
        NodeRole::Scheduler => {
            format!("scheduler {id}{IS_READY}; on the other machines run: {command} --join {}", join())
        }
        NodeRole::Auto => format!("node {id}{IS_READY}; on the other machines run: {command} --join {}", join()),
        NodeRole::Service => format!("service {id}{IS_READY}"),
        NodeRole::Joining | NodeRole::Worker if listens => format!("worker {id}{IS_READY}"),
        NodeRole::Joining | NodeRole::Worker => format!("worker {id}{IS_READY}; it opens no port"),
    }
}

/// The message of a worker whose outputs are all on other workers.
const LET_GO: &str = "the cluster has retired this worker";

/// The command's outcome after the node has stopped by itself.
fn exit_of(stopped: Stopped) -> Result<(), CliError> {
    match stopped {
        Stopped::Retired => {
            eprint_line(format_args!("{LET_GO}"));
            Ok(())
        }
        stopped => Err(CliError::Stopped(stopped)),
    }
}

/// Stops the node. A worker first finishes its tasks and hands outputs that only it holds to other workers. `hint` says
/// how a person can have it stop at once.
async fn leave(node: Node, role: NodeRole, manager: &ServiceManager, hint: &str) {
    match role {
        NodeRole::Scheduler | NodeRole::Service => eprint_line(format_args!("leaving; {hint}")),
        NodeRole::Auto | NodeRole::Joining | NodeRole::Worker => {
            eprint_line(format_args!("leaving, once other workers hold all of this worker's outputs; {hint}"));
            if manager.extend(node.retire(RETIRE_TIMEOUT)).await {
                eprint_line(format_args!("{LET_GO}"));
            } else {
                eprint_line(format_args!(
                    "the scheduler did not retire this worker: outputs that only it holds are lost"
                ));
            }
        }
    }
    node.shutdown().await;
}

/// The addresses that other machines may reach: those that are not loopback, or else all.
pub(super) fn for_others(addrs: &[Multiaddr]) -> Vec<&Multiaddr> {
    let others: Vec<&Multiaddr> = addrs.iter().filter(|addr| !is_loopback(addr)).collect();
    if others.is_empty() { addrs.iter().collect() } else { others }
}

/// A signal that asks a program to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StopSignal {
    /// SIGTERM. Service managers and batch systems send it, some of them several times.
    Terminate,
    /// SIGINT. A person sends it.
    CtrlC,
}

/// Says how a person can have a leaving node stop at once. `asked` is the strongest signal that has come before.
fn to_hasten(asked: Option<StopSignal>) -> &'static str {
    match asked {
        Some(StopSignal::CtrlC) => "press Ctrl-C again to stop at once",
        Some(StopSignal::Terminate) | None => "press Ctrl-C twice to stop at once",
    }
}

/// The signals that stop a node: SIGINT from Ctrl-C, and SIGTERM from a service manager.
pub(super) struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
}

impl Interrupts {
    /// Installs the handlers. The signals then no longer end the process by themselves.
    pub(super) fn listen() -> Result<Interrupts, CliError> {
        let listen = |kind| signal(kind).map_err(CliError::Signals);
        Ok(Interrupts { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    pub(super) async fn next(&mut self) {
        self.next_signal().await;
    }

    pub(super) async fn next_signal(&mut self) -> StopSignal {
        tokio::select! {
            _ = self.interrupt.recv() => StopSignal::CtrlC,
            _ = self.terminate.recv() => StopSignal::Terminate,
        }
    }

    /// Waits until a person wants a leaving node to stop at once, and takes in the other signals.
    async fn hastened(&mut self, asked: &mut Option<StopSignal>) {
        while !hastens(asked, self.next_signal().await) {
            eprint_line(format_args!("leaving already; {}", to_hasten(*asked)));
        }
    }
}

/// True if a signal has a leaving node stop at once. Only a second Ctrl-C does. Whoever sends the first one, or SIGTERM,
/// may not know that the node is leaving. `asked` is the strongest signal that has come before.
fn hastens(asked: &mut Option<StopSignal>, signal: StopSignal) -> bool {
    let was_pressed = *asked == Some(StopSignal::CtrlC);
    *asked = (*asked).max(Some(signal));
    was_pressed && signal == StopSignal::CtrlC
}

/// True if only programs of this machine reach the address.
pub(super) fn is_loopback(addr: &Multiaddr) -> bool {
    ["/ip4/127.", "/ip6/::1/"].iter().any(|own| addr.to_string().starts_with(own))
}

#[cfg(test)]
mod tests {
    use starling_runtime::mesh::parse_addr;

    use super::*;

    #[test]
    fn only_a_second_ctrl_c_hastens_a_node() {
        use StopSignal::{CtrlC, Terminate};
        let mut asked = None;
        let hastened = [Terminate, Terminate, CtrlC, Terminate, CtrlC].map(|signal| hastens(&mut asked, signal));
        assert_eq!(hastened, [false, false, false, false, true]);
    }

    #[test]
    fn other_machines_hear_of_addresses_that_they_can_reach() {
        let addrs = ["/ip4/127.0.0.1/tcp/8786", "/ip4/10.12.0.10/tcp/8786"].map(|text| parse_addr(text).unwrap());
        assert_eq!(for_others(&addrs), [&addrs[1]]);
    }

    #[test]
    fn a_node_on_loopback_alone_names_that() {
        let addrs = [parse_addr("/ip4/127.0.0.1/tcp/8786").unwrap()];
        assert_eq!(for_others(&addrs), [&addrs[0]]);
    }
}
