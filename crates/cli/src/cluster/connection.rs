//! Connection options, and the lookup of the cluster's addresses and secret.

use std::path::{Path, PathBuf};

use clap::Args;
use serde::{Deserialize, Serialize};
use starling_actors::ConnectOptions;
use starling_runtime::mesh::parse_addr;
use starling_runtime::secret::{
    ClusterSecret, MACHINE_PATH, SecretError, SecretSource, Ticket, TicketRole, in_environment,
};

use crate::cluster::local_secret;
use crate::cluster::ticket_text::{addresses, find_ticket, ticket_addresses};
use crate::config::file::ConfigFile;
use crate::error::CliError;
use crate::error::config::ConfigError;
use crate::output::print::eprint_line;

/// The options of every command that joins or queries a cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConnectionOptions {
    /// The address of any node of the cluster: 10.12.0.10:8786, a host name, or /ip4/10.12.0.10/tcp/8786. May be
    /// repeated; the first node that answers is used. A ticket from `node ticket` supplies both addresses and secret.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) join: Vec<String>,

    /// A file on a shared disk, instead of --join: a node with --role scheduler writes its addresses there, and other
    /// nodes and commands read them, waiting up to a minute for the file.
    #[arg(long, value_name = "FILE")]
    pub(crate) scheduler_file: Option<PathBuf>,

    /// The file that holds the cluster's secret, or a ticket.
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,

    /// Run without a secret: anybody who can reach the port may run code on this node.
    #[arg(long, conflicts_with = "secret_file")]
    pub(crate) insecure: bool,

    /// A TOML configuration file, whose keys are the names of options. Options on the command line override the file.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// How a node or command locates its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JoinTarget<'a> {
    /// The addresses of nodes, at least one.
    Addresses(Vec<String>),
    /// A file with the addresses of nodes.
    SchedulerFile(&'a Path),
}

/// What another command on this machine must be told, to be admitted as a node was.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Credentials {
    /// Nothing, or nothing that may be shown.
    Default,
    Insecure,
    SecretFile(PathBuf),
}

/// Finds the cluster's secret, or creates one for the first node of a cluster. Returns `None` in insecure mode. The
/// lookup order is: a ticket in `--join`, `--secret-file`, [the secret of a cluster hosted by a Python
/// program](local_secret), `STARLING_SECRET`, the configuration file, the default files.
pub(crate) fn secret(
    options: &ConnectionOptions,
    file: &ConfigFile,
    is_first_node: bool,
) -> Result<Option<ClusterSecret>, CliError> {
    if let Some(ticket) = options.ticket_in_join(file)? {
        return Ok(Some(ticket.to_secret()));
    }
    if options.is_insecure(file) {
        return Ok(None);
    }
    if !is_first_node {
        let mut published = options.join.iter().filter_map(|addr| local_secret::find(addr));
        if options.secret_file.is_none()
            && !has_ticket_for(&options.join)
            && let Some(secret) = published.next()
        {
            return Ok(Some(secret));
        }
        return Ok(Some(find_secret(options.secret_file.as_deref(), file)?));
    }
    let (secret, created_path) = find_or_create_secret(options.secret_file.as_deref(), file)?;
    if let Some(path) = created_path {
        eprint_line(format_args!(
            "created a secret for this cluster in {}; copy it to every other machine:\n\n    ssh USER@MACHINE 'umask \
             077; mkdir -p ~/.config/starling && cd ~/.config/starling && rm -f secret && cat > secret' < {}\n",
            path.display(),
            path.display()
        ));
    }
    Ok(Some(secret))
}

/// Finds the secret for a new cluster, or creates one in the user's default file and also returns its path. The
/// system-wide secret is ignored, since anyone who can read it could then run code as this user.
pub(crate) fn find_or_create_secret(
    secret_path: Option<&Path>,
    file: &ConfigFile,
) -> Result<(ClusterSecret, Option<PathBuf>), CliError> {
    let (secret, created_path) = if is_secret_given(secret_path) || file.secret_file.is_some() || file.secret.is_some()
    {
        (find_secret(secret_path, file)?, None)
    } else {
        let (secret, path, is_created) = ClusterSecret::create_default()?;
        (secret, is_created.then_some(path))
    };
    if secret.ticket().is_some() { Err(CliError::NeedsSecret("leading a cluster")) } else { Ok((secret, created_path)) }
}

/// True if these options have only a viewer ticket, which runs no tasks.
pub(crate) fn is_viewer(connect_options: &ConnectOptions) -> bool {
    connect_options
        .secret
        .as_ref()
        .and_then(ClusterSecret::ticket)
        .is_some_and(|ticket| ticket.role() == TicketRole::Viewer)
}

/// True if the environment has a ticket that names one of these addresses.
fn has_ticket_for(join: &[String]) -> bool {
    let ticket = in_environment().and_then(|text| text.parse::<Ticket>().ok());
    ticket
        .is_some_and(|ticket| join.iter().any(|addr| parse_addr(addr).is_ok_and(|addr| ticket.addrs().contains(&addr))))
}

fn find_secret(secret_path: Option<&Path>, file: &ConfigFile) -> Result<ClusterSecret, SecretError> {
    let (secret, from) = locate_secret(secret_path, file)?;
    tracing::info!(%from, "found the cluster's secret");
    Ok(secret)
}

fn locate_secret(secret_path: Option<&Path>, file: &ConfigFile) -> Result<(ClusterSecret, SecretSource), SecretError> {
    let from_file = file.secret_file.as_deref().filter(|_| !is_secret_given(secret_path));
    ClusterSecret::find(secret_path.or(from_file), file.secret.as_deref())
}

/// True if the command line or the environment gives a secret. Both take precedence over the configuration file.
fn is_secret_given(secret_path: Option<&Path>) -> bool {
    secret_path.is_some() || in_environment().is_some()
}

impl ConnectionOptions {
    /// The addresses or ticket to join: from `--join`, or else from the configuration file. The file's are ignored if
    /// `--scheduler-file` is given, since that starts a different cluster.
    pub(crate) fn join_or<'a>(&'a self, file: &'a ConfigFile) -> &'a [String] {
        if self.has_join_target() { &self.join } else { &file.join }
    }

    pub(crate) fn credentials(&self, file: &ConfigFile) -> Credentials {
        let in_file = file.secret_file.as_ref().filter(|_| in_environment().is_none());
        // A pipe can be read only once.
        let path = self.secret_file.as_ref().or(in_file).filter(|path| path.is_file());
        match path.and_then(|path| std::path::absolute(path).ok()) {
            _ if self.is_insecure(file) => Credentials::Insecure,
            Some(path) => Credentials::SecretFile(path),
            None => Credentials::Default,
        }
    }

    /// These options with an address, and with its credentials unless the command line has its own.
    pub(crate) fn joining(&self, address: String, credentials: &Credentials) -> ConnectionOptions {
        let mut options = ConnectionOptions { join: vec![address], ..self.clone() };
        match credentials {
            _ if self.insecure || self.secret_file.is_some() => {}
            Credentials::Default => {}
            Credentials::Insecure => options.insecure = true,
            Credentials::SecretFile(path) => options.secret_file = Some(path.clone()),
        }
        options
    }

    /// True if the command line names a cluster.
    fn has_join_target(&self) -> bool {
        !self.join.is_empty() || self.scheduler_file.is_some()
    }

    /// The configuration file of a client command. The system-wide file is used if nothing else specifies a cluster.
    pub(crate) fn config_file(&self) -> Result<ConfigFile, ConfigError> {
        let load = if self.has_join_target() { ConfigFile::load } else { ConfigFile::load_or_system };
        load(self.config.as_deref())
    }

    /// How to locate the cluster, for every role but a scheduler. `None` if no option specifies one. A ticket used as
    /// the secret also specifies a cluster.
    pub(crate) fn join_target<'a>(&'a self, file: &'a ConfigFile) -> Result<Option<JoinTarget<'a>>, CliError> {
        let scheduler_file = if self.has_join_target() { &self.scheduler_file } else { &file.scheduler_file };
        Ok(match (self.join_or(file), scheduler_file) {
            ([_, ..], Some(_)) if self.has_join_target() => return Err(CliError::ConflictingJoinTargets),
            (join @ [_, ..], _) => Some(JoinTarget::Addresses(addresses(join)?)),
            ([], Some(path)) => Some(JoinTarget::SchedulerFile(path)),
            ([], None) => self.ticket_for_secret(file).map(|ticket| JoinTarget::Addresses(ticket_addresses(&ticket))),
        })
    }

    /// The ticket in `--join`, or else the ticket in the configuration's `join` unless a secret takes precedence.
    pub(crate) fn ticket_in_join(&self, file: &ConfigFile) -> Result<Option<Ticket>, CliError> {
        match find_ticket(&self.join)? {
            Some(_) if self.insecure => Err(CliError::ConflictingCredentials("--insecure")),
            Some(_) if self.secret_file.is_some() => Err(CliError::ConflictingCredentials("--secret-file")),
            None if self.insecure || is_secret_given(self.secret_file.as_deref()) => Ok(None),
            None => find_ticket(self.join_or(file)),
            ticket => Ok(ticket),
        }
    }

    /// The ticket that this user has instead of a secret. Errors are reported later, by the secret lookup.
    fn ticket_for_secret(&self, file: &ConfigFile) -> Option<Ticket> {
        let secret_path = self.secret_file.as_deref();
        // A pipe can be read only once.
        if self.is_insecure(file) || secret_path.is_some_and(|path| !path.is_file()) {
            return None;
        }
        let (secret, from) = locate_secret(secret_path, file).ok()?;
        secret.ticket().filter(|_| from != SecretSource::Default(MACHINE_PATH.into()))
    }

    fn is_insecure(&self, file: &ConfigFile) -> bool {
        self.insecure || (file.insecure && !is_secret_given(self.secret_file.as_deref()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(join: &[&str], scheduler_file: Option<&str>) -> ConnectionOptions {
        ConnectionOptions {
            join: join.iter().map(|&addr| addr.to_owned()).collect(),
            scheduler_file: scheduler_file.map(PathBuf::from),
            secret_file: None,
            insecure: true,
            config: None,
        }
    }

    fn file(join: &[&str], scheduler_file: Option<&str>) -> ConfigFile {
        ConfigFile {
            join: join.iter().map(|&addr| addr.to_owned()).collect(),
            scheduler_file: scheduler_file.map(PathBuf::from),
            ..ConfigFile::default()
        }
    }

    #[test]
    fn a_scheduler_file_option_overrides_configured_addresses() {
        let (options, file) = (options(&[], Some("here")), file(&["10.12.0.10"], None));
        assert_eq!(options.join_target(&file).unwrap(), Some(JoinTarget::SchedulerFile(Path::new("here"))));
    }

    #[test]
    fn a_join_option_overrides_a_configured_scheduler_file() {
        let (options, file) = (options(&["10.12.0.10"], None), file(&[], Some("there")));
        assert_eq!(options.join_target(&file).unwrap(), Some(JoinTarget::Addresses(vec!["10.12.0.10".to_owned()])));
    }

    #[test]
    fn join_with_a_scheduler_file_is_a_usage_error() {
        let refused = options(&["10.12.0.10"], Some("here")).join_target(&ConfigFile::default()).unwrap_err();
        assert_eq!(refused.exit_code(), crate::error::USAGE);
    }

    #[test]
    fn a_scheduler_with_a_file_of_its_own_does_not_join_the_configured_cluster() {
        let (options, file) = (options(&[], Some("here")), file(&["10.12.0.10"], None));
        assert!(options.join_or(&file).is_empty());
    }

    #[test]
    fn without_options_there_is_no_join_target() {
        assert_eq!(options(&[], None).join_target(&ConfigFile::default()).unwrap(), None);
    }
}
