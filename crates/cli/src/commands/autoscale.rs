//! `node autoscale`: adaptive scaling that starts and stops workers by running the user's shell commands. The decisions
//! come from `Autoscaler` in `starling-core`.

use std::collections::BTreeMap;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use clap::Args;
use rustix::process::{Pid, Signal, kill_process_group};
use starling_actors::Cluster;
use starling_core::ids::Time;
use starling_core::scaling::{Autoscaler, Demand, ScalingPolicy};
use starling_runtime::mesh::{Access, Mesh};
use starling_runtime::secret::{SECRET_ENV, in_environment};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::connect::connect_as;
use crate::cluster::connection::ConnectionOptions;
use crate::config::parse::parse_duration;
use crate::error::CliError;
use crate::output::print::eprint_line;
use crate::process::runtime::block_on;
use crate::process::signals::StopSignals;

/// The environment variable that passes the group's name to a command.
const GROUP_ENV: &str = "STARLING_GROUP";
/// The grace period for `--up` to exit when its group is stopped. It applies again after SIGTERM.
const UP_GRACE: Duration = Duration::from_secs(10);
const DOWN_TIMEOUT: Duration = Duration::from_secs(300);
/// The delay before each attempt of `--down`, in seconds.
const DOWN_RETRY_DELAYS: [u64; 3] = [0, 2, 20];

/// The options of `node autoscale`.
#[derive(Debug, Args)]
pub(crate) struct AutoscaleOptions {
    /// The shell command that starts one group of workers, which need --name "$STARLING_GROUP". The command may return
    /// immediately, or run as long as the workers do.
    #[arg(long, value_name = "COMMAND")]
    up: String,

    /// The shell command that frees the resources that --up allocated for "$STARLING_GROUP". The command runs after the
    /// group's workers have left, or if no worker has joined.
    #[arg(long, value_name = "COMMAND")]
    down: Option<String>,

    /// The minimum number of groups.
    #[arg(long, value_name = "N", default_value_t = 0)]
    minimum: usize,

    /// The maximum number of groups.
    #[arg(long, value_name = "N", default_value_t = 10)]
    maximum: usize,

    /// The number of threads in a group. Without this option, one group is started first to measure the number.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    group_threads: Option<u64>,

    /// Groups are named PREFIX-NUMBER. Workers with other names are never retired.
    #[arg(long, default_value = "auto", value_parser = parse_prefix)]
    prefix: String,

    /// The time within which the submitted tasks should finish.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    target_duration: Duration,

    /// The time for which the demand has to stay low before workers retire.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
    cooldown: Duration,

    /// The time after which a group is replaced if none of its workers has joined.
    #[arg(long, value_name = "TIME", default_value = "600s", value_parser = parse_duration)]
    start_timeout: Duration,

    /// The interval between scaling decisions.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    interval: Duration,

    #[command(flatten)]
    connection: ConnectionOptions,
}

fn parse_prefix(text: &str) -> Result<String, String> {
    let is_valid =
        text.starts_with(char::is_alphanumeric) && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    is_valid.then(|| text.to_owned()).ok_or_else(|| "use letters, digits and hyphens, such as gpu-pool".to_owned())
}

/// Scales the cluster until a signal arrives. Workers that have joined keep running, and the next run adopts them.
pub(crate) fn autoscale(options: &AutoscaleOptions) -> Result<(), CliError> {
    if options.minimum > options.maximum {
        return Err(CliError::MinimumAboveMaximum);
    }
    block_on(async {
        let cluster = connect_as(&options.connection, Some("autoscale".to_owned()), None).await?;
        cluster.mesh().access().require(Access::Client, "scaling a cluster")?;
        let mut stop_signals = StopSignals::listen()?;
        let mut launcher = Launcher::new(options, InheritedSecret::of(cluster.mesh()));
        eprint_line(format_args!("keeping {} to {} groups of workers", options.minimum, options.maximum));
        let outcome = tokio::select! {
            outcome = launcher.run(&cluster) => outcome,
            () = stop_signals.next() => Ok(()),
        };
        tokio::select! {
            () = launcher.finish(&cluster) => {}
            () = stop_signals.next() => {}
        }
        cluster.shutdown().await;
        outcome
    })
}

/// Executes the autoscaler's plans.
struct Launcher<'a> {
    options: &'a AutoscaleOptions,
    autoscaler: Autoscaler,
    origin: Instant,
    /// The `--up` commands that still run, by group.
    up_commands: BTreeMap<String, Child>,
    stopping: JoinSet<()>,
    secret: InheritedSecret,
}

/// The secret passed to the commands in their environment. Holds the mesh if that uses the same secret, to track
/// rotations.
#[derive(Clone)]
struct InheritedSecret(Option<Mesh>);

impl InheritedSecret {
    fn of(mesh: &Mesh) -> InheritedSecret {
        let is_used = mesh.secret().zip(in_environment()).is_some_and(|(used, text)| used.to_text() == text.trim());
        InheritedSecret(is_used.then(|| mesh.clone()))
    }

    fn text(&self) -> Option<String> {
        self.0.as_ref().and_then(Mesh::secret).map(|secret| secret.to_text().to_owned()).or_else(in_environment)
    }
}

impl Launcher<'_> {
    fn new(options: &AutoscaleOptions, secret: InheritedSecret) -> Launcher<'_> {
        let mut policy = ScalingPolicy::between(options.minimum, options.maximum);
        policy.group_threads = options.group_threads;
        policy.target_duration = options.target_duration;
        policy.cooldown = options.cooldown;
        policy.start_timeout = Some(options.start_timeout);
        // Start numbering at random, since machines of an earlier run may still use their names.
        let autoscaler = Autoscaler::new(&options.prefix, rand::random_range(100_000..900_000), policy);
        Launcher {
            options,
            autoscaler,
            origin: Instant::now(),
            up_commands: BTreeMap::new(),
            stopping: JoinSet::new(),
            secret,
        }
    }

    fn clock(&self) -> impl Fn() -> Time + use<> {
        let origin = self.origin;
        move || Time(origin.elapsed().as_micros() as u64)
    }

    async fn run(&mut self, cluster: &Cluster) -> Result<(), CliError> {
        loop {
            self.reap_commands();
            let now = self.clock();
            let plan = cluster.autoscale(&mut self.autoscaler, now).await?;
            plan.stop.into_iter().for_each(|group| self.stop(group));
            plan.start.into_iter().for_each(|group| self.start(group));
            sleep(self.options.interval).await;
        }
    }

    /// Stops the groups that the next run could not adopt: groups without a worker, and retiring groups once they have
    /// left. If the cluster is unreachable, stops every group that had no tasks, outputs or state.
    async fn finish(&mut self, cluster: &Cluster) {
        loop {
            let Ok(demand) = cluster.demand(self.options.target_duration).await else {
                self.wind_down(cluster, &Demand::default());
                for group in self.autoscaler.group_names() {
                    eprint_line(format_args!(
                        "warning: {group} may hold results and was left running: stop it if the cluster is gone"
                    ));
                }
                break;
            };
            self.wind_down(cluster, &demand);
            if !self.autoscaler.has_retiring() {
                break;
            }
            sleep(self.options.interval).await;
        }
        while self.stopping.join_next().await.is_some() {}
    }

    fn wind_down(&mut self, cluster: &Cluster, demand: &Demand) {
        let now = self.clock();
        self.autoscaler.nodes_ended(|node| cluster.mesh().has_ended(node));
        self.autoscaler.wind_down(now(), demand).stop.into_iter().for_each(|group| self.stop(group));
    }

    fn start(&mut self, group: String) {
        eprint_line(format_args!("starting {group}"));
        match spawn(&self.options.up, &group, &self.secret) {
            Ok(up) => drop(self.up_commands.insert(group, up)),
            Err(error) => self.on_up_failed(group, &error),
        }
    }

    fn reap_commands(&mut self) {
        while self.stopping.try_join_next().is_some() {}
        for (group, mut up) in std::mem::take(&mut self.up_commands) {
            match up.try_wait().transpose().map(|status| status.and_then(check_status)) {
                None => drop(self.up_commands.insert(group, up)),
                Some(Ok(())) => {}
                Some(Err(error)) => self.on_up_failed(group, &error),
            }
        }
    }

    fn on_up_failed(&mut self, group: String, error: &io::Error) {
        eprint_line(format_args!("warning: --up has failed for {group}: {error}"));
        let now = self.clock();
        self.autoscaler.group_ended(now(), &group);
    }

    fn stop(&mut self, group: String) {
        eprint_line(format_args!("stopping {group}"));
        let (up, down, secret) = (self.up_commands.remove(&group), self.options.down.clone(), self.secret.clone());
        self.stopping.spawn(async move {
            if let Some(up) = up {
                // Its exit status no longer matters.
                let _ = wait_or_terminate(up, UP_GRACE).await;
            }
            if let Some(down) = down {
                run_down(&down, &group, &secret).await;
            }
        });
    }
}

async fn run_down(command: &str, group: &str, secret: &InheritedSecret) {
    for delay in DOWN_RETRY_DELAYS {
        sleep(Duration::from_secs(delay)).await;
        match async { check_status(wait_or_terminate(spawn(command, group, secret)?, DOWN_TIMEOUT).await?) }.await {
            Ok(()) => return,
            Err(error) => eprint_line(format_args!("warning: --down has failed for {group}: {error}")),
        }
    }
    eprint_line(format_args!("warning: giving up on {group}: check that its resources were freed"));
}

/// Starts a command in its own process group, so that Ctrl-C does not reach it.
fn spawn(command: &str, group: &str, secret: &InheritedSecret) -> io::Result<Child> {
    let secret = secret.text().map(|text| (SECRET_ENV, text));
    Command::new("sh")
        .args(["-c", command])
        .env(GROUP_ENV, group)
        .envs(secret)
        .stdin(Stdio::null())
        .process_group(0)
        .spawn()
}

/// Waits for a command to exit, and terminates it after `limit`.
async fn wait_or_terminate(mut command: Child, limit: Duration) -> io::Result<ExitStatus> {
    for (limit, signal) in [(limit, Signal::TERM), (UP_GRACE, Signal::KILL)] {
        if let Ok(status) = timeout(limit, command.wait()).await {
            return status;
        }
        // An error means that the process has just exited.
        let _ = command.id().and_then(|id| Pid::from_raw(id as i32)).map(|pid| kill_process_group(pid, signal));
    }
    command.wait().await
}

fn check_status(status: ExitStatus) -> io::Result<()> {
    if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
}
