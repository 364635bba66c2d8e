//! The command line as clap parses it: the options of a node, or a subcommand.

use clap::{Parser, Subcommand};

#[cfg(feature = "entities")]
use crate::commands::entities;
#[cfg(feature = "manual")]
use crate::commands::manual;
#[cfg(feature = "frame")]
use crate::commands::sql;
use crate::commands::{
    access, actors, autoscale, backup, client, dask_command, data, doctor, explain, jobs, profile, replay, retire,
    settings, ssh, status, submit,
};
#[cfg(feature = "dashboard")]
use crate::commands::{dashboard, top};
use crate::node::{launch, serve};

/// A node of a Starling cluster.
///
/// The first node runs the scheduler and creates the cluster's secret. The others join it and run tasks:
///
///   node --role scheduler
///   node --join /ip4/10.12.0.10/tcp/8786
#[derive(Debug, Parser)]
#[command(name = "node", version, max_term_width = 100, verbatim_doc_comment, args_conflicts_with_subcommands = true)]
#[command(mut_arg("threads", |arg| arg.visible_alias("nthreads")))]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Option<NodeCommand>,

    #[command(flatten)]
    pub(crate) node: serve::NodeOptions,

    #[command(flatten)]
    pub(crate) launch: launch::LaunchOptions,
}

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Run a scheduler, with the options of `dask scheduler`. A Python client's `shutdown()` stops the scheduler. Needs
    /// Python.
    Scheduler(dask_command::DaskArguments),
    /// Run workers, with the options of `dask worker`. The workers exit with their scheduler. Needs Python.
    Worker(dask_command::DaskArguments),
    /// Show a job's stuck and longest tasks, or one task: what it waits for, where it runs, or how it failed.
    Explain(explain::ExplainOptions),
    /// Retire workers gracefully, once their tasks have finished and other workers hold all of their outputs and votes.
    #[command(visible_alias = "drain")]
    Retire(retire::RetireOptions),
    /// Start and stop workers with your own commands, as the load of a running cluster changes.
    Autoscale(Box<autoscale::AutoscaleOptions>),
    /// Run one of this binary's tasks on a running cluster, and print its result as JSON.
    Submit(submit::SubmitOptions),
    /// List the jobs of a running cluster, with the number of their tasks in each state.
    Jobs(jobs::JobsOptions),
    /// List the named actors of a running cluster, with their types, nodes and states.
    Actors(actors::ActorsOptions),
    /// Show the entity types of a running cluster with their hosts, or inspect and repair entities.
    #[cfg(feature = "entities")]
    Entities(Box<entities::EntitiesOptions>),
    /// Write all durable state of a running cluster to a file: entities, actors, jobs and revoked tickets.
    Backup(backup::BackupOptions),
    /// Create a data directory from a backup. A node that starts on the directory is the only voter of a new cluster.
    Restore(backup::RestoreOptions),
    /// Recover from the permanent loss of most voters: a stopped node keeps its state, and becomes the only voter of a
    /// new cluster.
    Recover(backup::RecoverOptions),
    /// Print the results of a detached job as JSON.
    Result(jobs::ResultOptions),
    /// Cancel any client's job, and kill its running calls. An unfinished detached job is deleted with its results.
    Cancel(jobs::CancelOptions),
    /// Delete a detached job and its results. The job's running tasks are cancelled.
    Forget(jobs::ForgetOptions),
    /// Show the leader, voters and nodes of a running cluster, and its fault tolerance. Fails if there is no leader.
    Status(status::StatusOptions),
    /// Issue or revoke a ticket: an access token that lets its holder join this cluster in one role for a limited time.
    Ticket(access::TicketOptions),
    /// Manage the secret of a running cluster.
    #[command(subcommand)]
    Secret(access::SecretCommand),
    /// Show the value of each option of a node, and where it comes from. Takes the options of a node.
    Config(Box<settings::SettingsOptions>),
    /// Diagnose what keeps this machine and a cluster from working together. Fails if a check fails.
    Doctor(doctor::DoctorOptions),
    /// Print the URL of a running cluster's dashboard.
    #[cfg(feature = "dashboard")]
    Dashboard(dashboard::LinkOptions),
    /// Monitor a running cluster in this terminal.
    #[cfg(feature = "dashboard")]
    Top(top::TopOptions),
    /// Show in which functions the running tasks of a cluster spend their time.
    Profile(profile::ProfileOptions),
    /// Copy a file to nodes of a running cluster.
    Put(data::PutFileOptions),
    /// Copy a file from a node of a running cluster.
    Get(data::GetFileOptions),
    /// List the datasets of a running cluster and the files on its nodes, each with the nodes that hold it.
    Data(data::DataOptions),
    /// Summarize a recording from `node --record FILE`, or show the history of one task in the recording.
    Replay(replay::ReplayOptions),
    /// Connect a Python program to a cluster. `starling.Client` starts this.
    #[command(hide = true)]
    Client(Box<client::ClientOptions>),
    /// Run SQL queries over files, on a running cluster or on workers inside this process.
    #[cfg(feature = "frame")]
    Sql(Box<sql::SqlOptions>),
    /// Start a cluster on other machines over SSH, and stop it with Ctrl-C.
    Ssh(ssh::SshOptions),
    /// Print the shell completions of this command.
    #[cfg(feature = "manual")]
    Completions(manual::CompletionsOptions),
    /// Write the man pages of this command and its subcommands.
    #[cfg(feature = "manual")]
    Man(manual::ManOptions),
}

/// A node's default log filter, which `STARLING_LOG` overrides. delta_kernel logs errors that it also returns.
pub(crate) const NODE_LOG_FILTER: &str = "warn,delta_kernel=off,starling_runtime=info,starling_actors=info";

impl NodeCommand {
    pub(crate) fn log(&self) -> &'static str {
        match self {
            // Log lines of the embedded nodes would be interleaved with the rows.
            #[cfg(feature = "frame")]
            NodeCommand::Sql(_) => "error,delta_kernel=off,starling_collections=warn",
            // Log lines would corrupt the display.
            #[cfg(feature = "dashboard")]
            NodeCommand::Top(_) => "off",
            // It may replace the leader, whose loss its own client would report.
            NodeCommand::Retire(_) => "error",
            _ => NODE_LOG_FILTER,
        }
    }
}
