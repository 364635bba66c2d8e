//! Access control commands: `node ticket`, `node ticket revoke` and `node secret rotate`.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use starling_actors::{
    AccessControl, AccessError, Confirmation, ConnectOptions, MemberProblem, is_loopback, raise_open_files,
};
use starling_runtime::command::command_name;
use starling_runtime::mesh::{DEFAULT_PORT, MeshError};
use starling_runtime::secret::{ClusterSecret, Ticket, TicketError, TicketId, TicketRole};

use crate::cluster::connect::resolve_connection;
use crate::cluster::connection::{ConnectionOptions, secret};
use crate::cluster::scheduler_file;
use crate::config::parse::{parse_addrs, parse_duration};
use crate::error::CliError;
use crate::output::print::{eprint_line, print};
use crate::process::runtime::block_on;
use crate::text::table_format::sanitize;
use crate::text::units;

const ISSUING: &str = "issuing a ticket";

/// The options of `node ticket`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct TicketOptions {
    #[command(subcommand)]
    command: Option<TicketCommand>,

    /// What the holder may do: a `viewer` sees the cluster's state, a `client` also runs code on its workers, and a
    /// `worker` also joins as a worker.
    #[arg(long, value_name = "worker|client|viewer", required = true)]
    role: Option<TicketRole>,

    /// The time after which the ticket expires, such as 30min, 12h or 90d.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "12h")]
    expires: Duration,

    /// The address at which the holder reaches the cluster, such as a DNS name or the public side of a NAT. May be
    /// repeated up to 8 times. With this option the cluster is not contacted, and need not be running. The ticket is
    /// then valid for every cluster that has this secret.
    #[arg(long, value_name = "ADDRESS")]
    address: Vec<String>,

    #[command(flatten)]
    connection: ConnectionOptions,
}

#[derive(Debug, Subcommand)]
enum TicketCommand {
    /// Disconnect the holders of a ticket, and refuse them from now on.
    Revoke(RevokeOptions),
}

#[derive(Debug, Args)]
struct RevokeOptions {
    /// The ticket, or the id that `node ticket` printed with it.
    #[arg(value_name = "TICKET|ID")]
    ticket: String,

    #[command(flatten)]
    connection: ConnectionOptions,
}

/// The subcommands of `node secret`.
#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// Replace the secret of a running cluster. Connected nodes and clients stay connected; the old secret and all
    /// other tickets are rejected.
    Rotate(RotateOptions),
}

#[derive(Debug, Args)]
pub(crate) struct RotateOptions {
    /// The file with the new secret, which is created if it is missing. The default is a generated secret.
    #[arg(long, value_name = "FILE")]
    new_secret_file: Option<PathBuf>,

    /// Rotate even if some nodes are unreachable. Those nodes are locked out until they receive the new secret.
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    connection: ConnectionOptions,
}

/// Runs `node ticket`.
pub(crate) fn ticket(options: &TicketOptions) -> Result<(), CliError> {
    if let Some(TicketCommand::Revoke(options)) = &options.command {
        return revoke(options);
    }
    let role = options.role.ok_or(TicketError::BadRole)?;
    let ticket = if options.address.is_empty() {
        with_cluster(&options.connection, ISSUING, async |access| {
            let ticket = access.issue_ticket(role, options.expires)?;
            if ticket.addrs().iter().all(is_loopback) {
                warn("the ticket works only on this machine: name another address with --address");
            }
            if !ticket.is_bound() {
                warn(
                    "the ticket is valid for every cluster that has this secret, since a node runs an earlier \
                     release or no node is leader-eligible",
                );
            }
            Ok(ticket)
        })?
    } else {
        let secret = secret(&options.connection, &options.connection.config_file()?, false)?;
        Ticket::issue(
            require_secret(secret.as_ref(), ISSUING)?,
            role,
            options.expires,
            &parse_addrs(&options.address)?,
        )?
    };
    print(format_args!("{}", ticket.to_text()))?;
    let id = ticket.id();
    eprint_line(format_args!(
        "this {role} ticket has the id {id}, and expires in {}; to revoke it sooner: {} ticket revoke {id}",
        units::long_duration(options.expires),
        command_name()
    ));
    Ok(())
}

fn revoke(options: &RevokeOptions) -> Result<(), CliError> {
    let text = options.ticket.trim();
    let id: TicketId = if Ticket::is_meant(text) { text.parse::<Ticket>()?.id() } else { text.parse()? };
    with_cluster(&options.connection, "revoking a ticket", async |access| {
        let confirmation = access.revoke_ticket(id).await?;
        if id.expires_at() <= SystemTime::now() {
            return print(format_args!("ticket {id} has expired already"));
        }
        print(format_args!("ticket {id} is revoked on {}", format_confirmed(&confirmation)))?;
        if !access.stores_revocations() {
            warn(
                "no running node has a data directory, so a ticket that is not bound to this cluster is valid again after \
                 the nodes with the secret have restarted",
            );
        }
        warn_about_members(&confirmation.not_saved, "check the files of these nodes before they restart");
        check_confirmed(&confirmation, "run this command again once they answer")
    })
}

/// Runs `node secret`.
pub(crate) fn secret_command(SecretCommand::Rotate(options): &SecretCommand) -> Result<(), CliError> {
    let mut rotate = starling_actors::RotateOptions::default().force(options.force);
    if let Some(path) = &options.new_secret_file {
        rotate = rotate.new_secret_file(path);
    }
    with_cluster(&options.connection, "rotating the secret", async |access| {
        let rotation = access.rotate_secret(rotate).await?;
        let file = rotation.file.display();
        print(format_args!("the secret is rotated on {}", format_confirmed(&rotation.confirmation)))?;
        if rotation.is_in_place {
            print(format_args!("the new secret is in {file}, and the old one beside it in a file named *.previous"))?;
        } else {
            print(format_args!("the new secret is in {file}: put it wherever the old one came from"))?;
        }
        let remedy = "give these nodes the new secret, or a new ticket, before they restart";
        warn_about_members(&rotation.confirmation.not_saved, remedy);
        check_confirmed(&rotation.confirmation, "restart them with the new secret, or a new ticket")
    })
}

/// Joins the cluster that the options specify, or else this machine's cluster, and runs work that needs the secret.
fn with_cluster<T>(
    connection: &ConnectionOptions,
    what: &'static str,
    work: impl AsyncFnOnce(&AccessControl) -> Result<T, CliError>,
) -> Result<T, CliError> {
    // Each member is queried over a separate connection.
    raise_open_files();
    block_on(async {
        let (addrs, connect_options) = match resolve_connection(connection, scheduler_file::WAIT_TIMEOUT).await {
            Err(CliError::NoCluster) => {
                let secret = secret(connection, &connection.config_file()?, false)?;
                (vec![format!("127.0.0.1:{DEFAULT_PORT}")], ConnectOptions { secret, ..ConnectOptions::default() })
            }
            resolved => resolved?,
        };
        require_secret(connect_options.secret.as_ref(), what)?;
        let access = AccessControl::connect(&parse_addrs(&addrs)?, connect_options).await?;
        let outcome = work(&access).await;
        access.shutdown().await;
        outcome
    })
}

/// Fails with `--insecure`, or if there is only a ticket instead of the secret.
fn require_secret<'a>(secret: Option<&'a ClusterSecret>, what: &'static str) -> Result<&'a ClusterSecret, CliError> {
    let secret = secret.ok_or(AccessError::Mesh(MeshError::Insecure { what }))?;
    if secret.ticket().is_some() { Err(CliError::NeedsSecret(what)) } else { Ok(secret) }
}

fn format_confirmed(confirmation: &Confirmation) -> String {
    format!("{} of {} nodes", confirmation.confirmed, confirmation.confirmed + confirmation.unconfirmed.len())
}

fn check_confirmed(confirmation: &Confirmation, remedy: &'static str) -> Result<(), CliError> {
    match &confirmation.unconfirmed[..] {
        [] => Ok(()),
        members => Err(CliError::Unconfirmed { members: sanitize(&MemberProblem::list(members)), remedy }),
    }
}

fn warn_about_members(members: &[MemberProblem], remedy: &str) {
    if !members.is_empty() {
        warn(&format!("{remedy}: {}", sanitize(&MemberProblem::list(members))));
    }
}

fn warn(text: &str) {
    eprint_line(format_args!("warning: {text}"));
}
