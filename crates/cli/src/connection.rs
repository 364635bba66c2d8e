//! The options that a command needs to reach a cluster, and the cluster's secret.

use std::path::{Path, PathBuf};

use clap::Args;
use starling_runtime::secret::{ClusterSecret, SecretError, in_environment};

use super::config::{ConfigError, ConfigFile};
use super::{CliError, eprint_line, local_secret};

/// The options of every command that joins or queries a cluster.
#[derive(Debug, Args)]
pub(super) struct ConnectionOptions {
    /// The address of any node of the cluster: 10.12.0.10:8786, a host name, or /ip4/10.12.0.10/tcp/8786. May be given
    /// several times; the first node that answers is used.
    #[arg(long, value_name = "ADDRESS")]
    pub(super) join: Vec<String>,

    /// A file on a shared disk, in place of --join: a node with --role scheduler writes its addresses there, and
    /// everybody else joins by it, and waits up to a minute for it.
    #[arg(long, value_name = "FILE")]
    pub(super) scheduler_file: Option<PathBuf>,

    /// The file that holds the cluster's secret.
    #[arg(long, value_name = "FILE")]
    pub(super) secret_file: Option<PathBuf>,

    /// Run without a secret: anybody who can reach the port may run code on this node.
    #[arg(long, conflicts_with = "secret_file")]
    pub(super) insecure: bool,

    /// A configuration file in TOML, which holds options under their names. Options on the command line override it.
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
}

/// The way in which a node or a command finds its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry<'a> {
    /// The addresses of nodes, at least one.
    Addresses(&'a [String]),
    /// A file with the addresses of nodes.
    SchedulerFile(&'a Path),
}

/// Finds the cluster's secret, or creates one for the first node of a cluster. `None` is for a node that runs without a
/// secret. The places are searched in this order: `--secret-file`, [that of a Python program's
/// cluster](local_secret), `STARLING_SECRET`, the configuration file, the default places.
pub(super) fn secret(
    options: &ConnectionOptions,
    file: &ConfigFile,
    is_first: bool,
) -> Result<Option<ClusterSecret>, CliError> {
    if options.insecure || (file.insecure && !is_secret_given(options.secret_file.as_deref())) {
        return Ok(None);
    }
    if !is_first {
        let mut published = options.join.iter().filter_map(|addr| local_secret::find(addr));
        if options.secret_file.is_none()
            && let Some(secret) = published.next()
        {
            return Ok(Some(secret));
        }
        return Ok(Some(find_secret(options.secret_file.as_deref(), file)?));
    }
    let (secret, made) = find_or_make_secret(options.secret_file.as_deref(), file)?;
    if let Some(path) = made {
        eprint_line(format_args!(
            "made a secret for this cluster in {}; copy it to every other machine:\n\n    \
             ssh USER@MACHINE 'install -D -m 600 /dev/stdin ~/.config/starling/secret' < {}\n",
            path.display(),
            path.display()
        ));
    }
    Ok(Some(secret))
}

/// Finds the secret of a new cluster, or makes one in the user's default place. Returns the path of a secret that was
/// made. The machine's secret does not count: everybody who may read it could run code as this user.
pub(super) fn find_or_make_secret(
    named: Option<&Path>,
    file: &ConfigFile,
) -> Result<(ClusterSecret, Option<PathBuf>), SecretError> {
    if is_secret_given(named) || file.secret_file.is_some() || file.secret.is_some() {
        return Ok((find_secret(named, file)?, None));
    }
    let (secret, path, made) = ClusterSecret::create_default()?;
    Ok((secret, made.then_some(path)))
}

fn find_secret(named: Option<&Path>, file: &ConfigFile) -> Result<ClusterSecret, SecretError> {
    let from_file = file.secret_file.as_deref().filter(|_| !is_secret_given(named));
    let (secret, from) = ClusterSecret::find(named.or(from_file), file.secret.as_deref())?;
    tracing::info!(%from, "found the cluster's secret");
    Ok(secret)
}

/// True if the command line or the environment has a secret, which go before the configuration file.
fn is_secret_given(named: Option<&Path>) -> bool {
    named.is_some() || in_environment().is_some()
}

impl ConnectionOptions {
    /// The addresses by which a scheduler joins others: those given by `--join`, or else those of the configuration
    /// file. The latter do not count beside `--scheduler-file`, which begins another cluster.
    pub(super) fn join_or<'a>(&'a self, file: &'a ConfigFile) -> &'a [String] {
        if self.names_cluster() { &self.join } else { &file.join }
    }

    /// True if the command line names a cluster.
    fn names_cluster(&self) -> bool {
        !self.join.is_empty() || self.scheduler_file.is_some()
    }

    /// The configuration file of a command that uses a cluster: the machine's own counts if nothing else names one.
    pub(super) fn config_file(&self) -> Result<ConfigFile, ConfigError> {
        let load = if self.names_cluster() { ConfigFile::load } else { ConfigFile::load_or_machines };
        load(self.config.as_deref())
    }

    /// The entry to the cluster for everybody but a scheduler. `None` if no option names one.
    pub(super) fn entry<'a>(&'a self, file: &'a ConfigFile) -> Result<Option<Entry<'a>>, CliError> {
        match (&self.join[..], self.scheduler_file.as_deref()) {
            ([_, ..], Some(_)) => Err(CliError::TwoEntries),
            ([], Some(path)) => Ok(Some(Entry::SchedulerFile(path))),
            (addrs @ [_, ..], None) => Ok(Some(Entry::Addresses(addrs))),
            ([], None) => Ok(match (&file.join[..], file.scheduler_file.as_deref()) {
                (addrs @ [_, ..], _) => Some(Entry::Addresses(addrs)),
                ([], path) => path.map(Entry::SchedulerFile),
            }),
        }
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
    fn a_scheduler_file_on_the_command_line_goes_before_addresses_in_the_configuration() {
        let (options, file) = (options(&[], Some("here")), file(&["10.12.0.10"], None));
        assert_eq!(options.entry(&file).unwrap(), Some(Entry::SchedulerFile(Path::new("here"))));
    }

    #[test]
    fn an_address_on_the_command_line_goes_before_a_scheduler_file_in_the_configuration() {
        let (options, file) = (options(&["10.12.0.10"], None), file(&[], Some("there")));
        assert_eq!(options.entry(&file).unwrap(), Some(Entry::Addresses(&["10.12.0.10".to_owned()])));
    }

    #[test]
    fn an_address_beside_a_scheduler_file_is_a_wrong_use() {
        let refused = options(&["10.12.0.10"], Some("here")).entry(&ConfigFile::default()).unwrap_err();
        assert_eq!(refused.exit_code(), super::super::USAGE);
    }

    #[test]
    fn a_scheduler_with_a_file_of_its_own_does_not_join_the_configured_cluster() {
        let (options, file) = (options(&[], Some("here")), file(&["10.12.0.10"], None));
        assert!(options.join_or(&file).is_empty());
    }

    #[test]
    fn without_an_option_there_is_no_entry() {
        assert_eq!(options(&[], None).entry(&ConfigFile::default()).unwrap(), None);
    }
}
