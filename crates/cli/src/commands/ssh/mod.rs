//! `node ssh`, which runs a cluster on remote hosts for as long as the command runs.
//!
//! One host runs the scheduler, and the others start workers once it has reported its addresses. Every node exits when
//! its connection closes, so nothing is left running if this command is killed.

mod node;
mod program;
mod shell;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use starling_link::printed_address;
use starling_runtime::command::command_name;
use starling_runtime::mesh::Multiaddr;
use starling_runtime::secret::{ClusterSecret, Ticket};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::node::{EVENTS_MAX, NodeEvent, NodeEventKind, RemoteNode};
use self::program::RemoteProgram;
use self::shell::Ssh;
use super::BuildCommand;
use crate::cluster::connection::find_or_create_secret;
use crate::config::file::ConfigFile;
use crate::config::parse::parse_addrs;
use crate::error::CliError;
use crate::node::run_loop::advertised_addrs;
use crate::output::print::eprint_line;
use crate::process::runtime::block_on;
use crate::process::signals::StopSignals;

/// The options of `node ssh`.
#[derive(Debug, Args)]
pub(crate) struct SshOptions {
    /// The machines, as `ssh` accepts them. The first machine runs the scheduler, and the others run a worker each. A
    /// machine that is named twice runs two nodes.
    #[arg(value_name = "HOST", required = true)]
    hosts: Vec<String>,

    /// The machine that runs the scheduler. All other machines then run workers.
    #[arg(long, value_name = "HOST")]
    scheduler: Option<String>,

    /// The address on which the scheduler listens.
    #[arg(long, value_name = "ADDRESS", default_value = "/ip4/0.0.0.0/tcp/8786")]
    listen: String,

    /// The path of the binary on the machines. Without this option, the running binary is copied to ~/.cache/starling
    /// on each machine.
    #[arg(long, value_name = "PATH")]
    program: Option<String>,

    /// An argument for `ssh`, such as --ssh-arg=-p --ssh-arg=2222. May be repeated.
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    ssh_arg: Vec<String>,

    /// Continue without workers that fail to start. Otherwise one such failure stops the whole cluster.
    #[arg(long)]
    keep_going: bool,

    /// The file that holds the cluster's secret.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,

    /// A configuration file in TOML, of which only the secret is used.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// Options for each worker, such as --threads 4.
    #[arg(last = true, value_name = "OPTION")]
    worker_options: Vec<String>,
}

/// The errors of `node ssh`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SshError {
    #[error("{0:?} is not a host for ssh: write HOST, USER@HOST or a name from ~/.ssh/config")]
    Host(String),
    #[error("{0} would run a scheduler without workers: name more hosts, or the same one again")]
    NoWorkers(String),
    #[error("{0:?} has a line break, which cannot be passed on")]
    LineBreak(String),
    #[error("invalid worker options: {0}")]
    WorkerOptions(String),
    #[error("ssh could not be started: {0}; install the OpenSSH client")]
    NoSsh(#[source] std::io::Error),
    #[error("this binary could not be read for upload: {0}; name a binary on the machines with --program PATH")]
    ReadExecutable(#[source] std::io::Error),
    #[error(
        "{host} has a different platform ({remote}) than this binary ({local}): build a binary for that platform, \
         and name it with --program PATH"
    )]
    PlatformMismatch { host: String, remote: String, local: String },
    #[error("{host}: {source}")]
    Io { host: String, source: std::io::Error },
    #[error("{host}: {reason}")]
    Failed { host: String, reason: String },
    #[error("the scheduler on {host} has ended: {reason}")]
    SchedulerEnded { host: String, reason: String },
    #[error("the worker on {host} did not start: {reason}")]
    WorkerFailed { host: String, reason: String },
    #[error("no worker has started")]
    NoneStarted,
}

impl From<SshError> for CliError {
    fn from(error: SshError) -> CliError {
        CliError::Command { is_usage: error.is_usage(), source: Box::new(error) }
    }
}

impl SshError {
    /// True for usage errors, after which nothing was started.
    pub(crate) fn is_usage(&self) -> bool {
        matches!(self, SshError::Host(_) | SshError::NoWorkers(_) | SshError::LineBreak(_) | SshError::WorkerOptions(_))
    }
}

/// Runs a cluster until Ctrl-C.
pub(crate) fn ssh(options: &SshOptions, command_named: BuildCommand) -> Result<(), CliError> {
    let (scheduler, workers) = options.split_hosts()?;
    options.check(command_named)?;
    let file = ConfigFile::load(options.config.as_deref())?;
    let (secret, _) = find_or_create_secret(options.secret_file.as_deref(), &file)?;
    let program = Arc::new(RemoteProgram::find(options.program.as_deref())?);
    let (events, event_rx) = mpsc::channel((workers.len() + 1) * EVENTS_MAX);
    let mut cluster = SshCluster {
        options,
        ssh: Ssh::new(&options.ssh_arg),
        program,
        secret,
        scheduler: None,
        workers: Vec::new(),
        events,
        event_rx,
    };
    block_on(async {
        let mut stop_signals = StopSignals::listen()?;
        let outcome = tokio::select! {
            outcome = cluster.run(scheduler, workers) => outcome,
            () = stop_signals.next() => Ok(()),
        };
        eprint_line(format_args!("stopping the workers, then the scheduler"));
        tokio::select! {
            () = cluster.shutdown() => {}
            () = stop_signals.next() => {}
        }
        outcome
    })
}

impl SshOptions {
    /// The scheduler's host, and those of the workers.
    fn split_hosts(&self) -> Result<(&str, Vec<&str>), SshError> {
        let mut hosts: Vec<&str> = self.hosts.iter().map(String::as_str).collect();
        let scheduler: &str = match &self.scheduler {
            Some(scheduler) => scheduler,
            None => hosts.remove(0),
        };
        if let Some(invalid) = hosts.iter().chain([&scheduler]).find(|host| !is_host(host)) {
            return Err(SshError::Host((*invalid).to_owned()));
        }
        if hosts.is_empty() {
            return Err(SshError::NoWorkers(scheduler.to_owned()));
        }
        Ok((scheduler, hosts))
    }

    /// Validates the options locally, instead of failing on every host.
    fn check(&self, command_named: BuildCommand) -> Result<(), CliError> {
        parse_addrs(&[&self.listen])?;
        let mut values = self.worker_options.iter().chain(&self.program).chain([&self.listen]);
        if let Some(invalid) = values.find(|text| text.contains(['\n', '\r'])) {
            return Err(SshError::LineBreak(invalid.clone()).into());
        }
        if self.worker_options.iter().any(|text| Ticket::is_meant(text)) {
            return Err(
                SshError::WorkerOptions("they contain a ticket, but these workers get the secret".to_owned()).into()
            );
        }
        let args = ["node".to_owned()].into_iter().chain(self.worker_args(&["127.0.0.1".to_owned()]));
        command_named("node").try_get_matches_from(args).map(drop).map_err(|error| {
            let text = error.to_string();
            let line = text.lines().next().unwrap_or_default();
            SshError::WorkerOptions(line.trim_start_matches("error: ").to_owned()).into()
        })
    }

    /// The arguments of the scheduler. It reads no configuration, and knows no nodes of an earlier run.
    fn scheduler_args(&self) -> Vec<String> {
        let args = ["--role", "scheduler", "--attached", "--no-data-dir", "--config", "/dev/null", "--listen"];
        args.into_iter().chain([self.listen.as_str()]).map(str::to_owned).collect()
    }

    /// The arguments of a worker that joins the scheduler at these addresses.
    fn worker_args(&self, addrs: &[String]) -> Vec<String> {
        let args = ["--role", "worker", "--attached", "--config", "/dev/null"];
        let join = addrs.iter().flat_map(|addr| ["--join", addr]);
        let base = args.into_iter().chain(join).map(str::to_owned);
        base.chain(self.worker_options.iter().cloned()).collect()
    }
}

/// True if `ssh` parses the name as a host, and it has no metacharacters for a shell run by the user's ssh
/// configuration.
fn is_host(text: &str) -> bool {
    let is_safe = |c: char| c.is_alphanumeric() || "._-:@[]/%+".contains(c);
    !text.is_empty() && !text.starts_with('-') && text.chars().all(is_safe)
}

/// The scheduler's index in events. The workers are numbered after it.
const SCHEDULER: usize = 0;

/// A running cluster on remote hosts.
struct SshCluster<'a> {
    options: &'a SshOptions,
    ssh: Ssh,
    program: Arc<RemoteProgram>,
    secret: ClusterSecret,
    scheduler: Option<RemoteNode>,
    /// The workers by their numbers, from 1 on.
    workers: Vec<RemoteNode>,
    events: mpsc::Sender<NodeEvent>,
    event_rx: mpsc::Receiver<NodeEvent>,
}

impl SshCluster<'_> {
    /// Starts the nodes, and reports those that exit. Returns when the cluster cannot continue.
    async fn run(&mut self, scheduler: &str, mut workers: Vec<&str>) -> Result<(), CliError> {
        let failed_hosts = self.ensure_program(scheduler, &workers).await?;
        workers.retain(|host| !failed_hosts.contains(*host));
        let args = self.options.scheduler_args();
        self.scheduler = Some(self.start(scheduler, &args, SCHEDULER)?);
        let mut addrs = Vec::new();
        // The workers that have neither started nor failed yet.
        let mut starting = BTreeSet::new();
        let mut live = 0;
        while let Some(NodeEvent { node, kind }) = self.event_rx.recv().await {
            match kind {
                NodeEventKind::Ready(found) if node == SCHEDULER => {
                    addrs = reachable(&found)?;
                    let args = self.options.worker_args(&addrs);
                    for host in &workers {
                        let number = self.workers.len() + 1;
                        let worker = self.start(host, &args, number)?;
                        self.workers.push(worker);
                        starting.insert(number);
                    }
                }
                NodeEventKind::Ended(reason) if node == SCHEDULER => {
                    return Err(SshError::SchedulerEnded { host: scheduler.to_owned(), reason }.into());
                }
                NodeEventKind::Ready(_) => {
                    starting.remove(&node);
                    live += 1;
                }
                NodeEventKind::Ended(reason) => {
                    let host = self.workers[node - 1].host.clone();
                    if !starting.remove(&node) {
                        live -= 1;
                        eprint_line(format_args!("the worker on {host} has ended: {reason}; workers left: {live}"));
                        continue;
                    }
                    let error = SshError::WorkerFailed { host, reason };
                    if !self.options.keep_going {
                        return Err(error.into());
                    }
                    eprint_line(format_args!("{error}"));
                }
            }
            if starting.is_empty() {
                if live == 0 {
                    return Err(SshError::NoneStarted.into());
                }
                let listening = parse_addrs(&addrs)?;
                let join = printed_address::choose(&listening, &[]).map_or("ADDRESS".to_owned(), ToString::to_string);
                eprint_line(format_args!(
                    "the cluster is ready, workers: {live}; to see it: {} status --join {join}",
                    command_name()
                ));
            }
        }
        Ok(())
    }

    /// Ensures that all hosts have the program. Returns the worker hosts on which that failed, if the cluster may start
    /// without them.
    async fn ensure_program(&self, scheduler: &str, workers: &[&str]) -> Result<BTreeSet<String>, SshError> {
        let hosts: BTreeSet<&str> = workers.iter().copied().chain([scheduler]).collect();
        let mut uploads = JoinSet::new();
        for host in hosts {
            let (program, ssh, host) = (Arc::clone(&self.program), self.ssh.clone(), host.to_owned());
            uploads.spawn(async move {
                let result = program.ensure_program(&ssh, &host).await;
                (host, result)
            });
        }
        let mut failed_hosts = BTreeSet::new();
        while let Some(result) = uploads.join_next().await {
            match result {
                Ok((_, Ok(()))) => {}
                Ok((host, Err(error))) if self.options.keep_going && host != scheduler => {
                    eprint_line(format_args!("{error}"));
                    failed_hosts.insert(host);
                }
                Ok((_, Err(error))) => return Err(error),
                Err(panic) => std::panic::resume_unwind(panic.into_panic()),
            }
        }
        Ok(failed_hosts)
    }

    fn start(&self, host: &str, args: &[String], number: usize) -> Result<RemoteNode, SshError> {
        RemoteNode::start(&self.ssh, host, &self.program.shell_path(), args, &self.secret, number, self.events.clone())
    }

    /// Stops the workers, and then the scheduler.
    async fn shutdown(&mut self) {
        let mut workers: JoinSet<()> = self.workers.drain(..).map(RemoteNode::stop).collect();
        while workers.join_next().await.is_some() {}
        if let Some(scheduler) = self.scheduler.take() {
            scheduler.stop().await;
        }
    }
}

/// The scheduler's addresses for the workers.
fn reachable(addrs: &[String]) -> Result<Vec<String>, CliError> {
    let addrs: Vec<Multiaddr> = parse_addrs(addrs)?;
    Ok(advertised_addrs(&addrs).into_iter().map(ToString::to_string).collect())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::arguments::{Cli, NodeCommand};
    use crate::help::command_named;

    fn options(args: &[&str]) -> SshOptions {
        match Cli::try_parse_from(["node", "ssh"].iter().chain(args)).unwrap().command {
            Some(NodeCommand::Ssh(options)) => options,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_first_host_is_the_schedulers() {
        assert_eq!(options(&["a", "b", "c"]).split_hosts().unwrap(), ("a", vec!["b", "c"]));
    }

    #[test]
    fn with_a_host_for_the_scheduler_all_others_are_workers() {
        assert_eq!(options(&["--scheduler", "a", "b", "c"]).split_hosts().unwrap(), ("a", vec!["b", "c"]));
    }

    #[test]
    fn one_host_has_no_workers() {
        assert!(matches!(options(&["a"]).split_hosts(), Err(SshError::NoWorkers(_))));
    }

    #[test]
    fn hosts_cannot_inject_options_or_shell_syntax() {
        let refused = ["-oProxyCommand=x", "a b", "$(x)", "a;b", ""].map(is_host);
        assert_eq!(refused, [false; 5]);
    }

    #[test]
    fn hosts_are_names_addresses_and_users() {
        let accepted = ["alpha", "me@10.12.0.10", "ssh://me@alpha:2222", "fe80::1%eth0"].map(is_host);
        assert_eq!(accepted, [true; 4]);
    }

    #[test]
    fn options_of_workers_come_after_the_two_dashes() {
        let args = options(&["a", "b", "--", "--threads", "2"]).worker_args(&["10.12.0.10:8786".to_owned()]);
        assert!(args.join(" ").ends_with("--join 10.12.0.10:8786 --threads 2"), "{args:?}");
    }

    #[test]
    fn invalid_worker_options_are_rejected_locally() {
        let error = options(&["a", "b", "--", "--colour"]).check(command_named).unwrap_err();
        assert!(error.to_string().contains("--colour"), "{error}");
    }
}
