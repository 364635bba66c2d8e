//! The cluster's shared secret: generation, lookup, and file permission checks.
//!
//! Anyone who knows the secret can join the cluster and run code on it. It is therefore stored in a file that only its
//! owner can read, is never logged, and is transmitted only during rotation. Two other kinds of file are accepted: the
//! read-only, world-readable mounts of Docker and Kubernetes, and root-owned, group-readable files, through which a
//! machine's services share a secret with selected users.
//!
//! `mesh::admission` authenticates nodes with the secret. A [`Ticket`] can be used instead, and grants less access.

mod authority;
pub mod defaults;
mod environment;
mod rotation;
mod strength;
mod ticket;

use std::env;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

pub use self::authority::Authority;
pub(crate) use self::authority::{Signature, Signer, hmac};
pub use self::environment::{in_environment, take_from_environment};
pub use self::strength::WeakSecret;
pub(crate) use self::ticket::{Grant, Lineage};
pub use self::ticket::{Ticket, TicketError, TicketId, TicketRole};

use crate::command::command_name;
use crate::whole_file::sync_directory;

/// The prefix of generated secrets, by which a person recognizes the file.
const PREFIX: &str = "starling1-";

/// The fewest characters of a secret. A generated one has 64 hexadecimal digits after its prefix.
pub const SECRET_CHARS_MIN: usize = 32;

/// The largest secret file that is read, in bytes.
const FILE_BYTES_MAX: u64 = 4096;

/// The environment variable that may hold the secret itself.
pub const SECRET_ENV: &str = "STARLING_SECRET";

/// The secret of a whole machine, for its services and for the users in the file's group. It is used where a user has
/// no secret.
pub const MACHINE_PATH: &str = "/etc/starling/secret";

/// A secret that the nodes of one cluster share, or a [`Ticket`] in its place. Its `Debug` output does not reveal it.
///
/// A node whose secret was read from a file replaces it there when the secret is rotated.
#[derive(Clone)]
pub struct ClusterSecret {
    text: String,
    file: Option<PathBuf>,
}

impl PartialEq for ClusterSecret {
    fn eq(&self, other: &ClusterSecret) -> bool {
        self.text == other.text
    }
}

impl Eq for ClusterSecret {}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(..)")
    }
}

/// Errors of finding, reading and creating a secret. Nothing was written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The file cannot be read or written.
    #[error(
        "the secret file {path} cannot be used: {source}; on the scheduler's machine it is made by `{command} --role \
         scheduler`, on others copy it: `scp user@scheduler:~/.config/starling/secret {path}`",
        command = command_name()
    )]
    Io {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The machine has a secret that this user may not read, and the user has none.
    #[error(
        "no cluster secret was found but that of this machine, {path}, which only root and its group may read: join \
         the group (`sudo usermod -aG starling $USER`, then log in again), or pass --secret-file FILE"
    )]
    NotAllowed {
        /// The machine's secret.
        path: PathBuf,
    },
    /// Users other than the owner can read or write the file.
    #[error(
        "the secret file {path} can be {} by others (mode {mode:03o}): run `chmod 600 {path}`, or, to share it with a group, \
         `sudo chown root {path}` and `sudo chmod 640 {path}`",
        exposed_access(.mode)
    )]
    Exposed {
        /// The file.
        path: PathBuf,
        /// The permission bits of the file.
        mode: u32,
    },
    /// The text is too short to be safe.
    #[error(
        "the secret in {from} has {chars} characters, at least {SECRET_CHARS_MIN} are needed: copy the whole line from \
         the scheduler's ~/.config/starling/secret"
    )]
    TooShort {
        /// Where the secret came from.
        from: SecretSource,
        /// The number of characters of the text.
        chars: usize,
    },
    /// The string has the prefix of a generated secret, but is truncated or malformed.
    #[error(
        "the secret in {from} is truncated or mistyped: copy the whole line from the scheduler's \
         ~/.config/starling/secret"
    )]
    Damaged {
        /// Where the secret came from.
        from: SecretSource,
    },
    /// The text begins like a ticket, and cannot be read as one.
    #[error("{from} holds no usable ticket: {source}")]
    Ticket {
        /// Where the ticket came from.
        from: SecretSource,
        /// The parse error.
        source: TicketError,
    },
    /// The input has more than one line or is not text.
    #[error(
        "the secret in {from} is not one line of text: copy the file from the scheduler's ~/.config/starling/secret"
    )]
    NotText {
        /// Where the input came from.
        from: SecretSource,
    },
    /// No secret was found in any location.
    #[error(
        "no cluster secret was found (checked --secret-file, {SECRET_ENV}, the configuration, {} and {MACHINE_PATH}): copy \
         it from the scheduler's machine with `mkdir -p ~/.config/starling && scp user@scheduler:~/.config/starling/secret \
         ~/.config/starling/secret`, or run every node with --insecure",
        .path.as_ref().map_or("no default path, as HOME is not set".to_owned(), |path| path.display().to_string())
    )]
    Missing {
        /// The user's default path; `None` if there is none.
        path: Option<PathBuf>,
    },
    /// Neither `XDG_CONFIG_HOME` nor `HOME` is set, so there is no default path.
    #[error("there is no default path for the secret as HOME is not set: pass --secret-file PATH")]
    NoHome,
}

fn exposed_access(mode: &u32) -> &'static str {
    if mode & 0o022 == 0 { "read" } else { "written" }
}

/// Where a secret was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretSource {
    /// The file that `--secret-file` names.
    File(PathBuf),
    /// The environment variable [`SECRET_ENV`].
    Environment,
    /// The configuration.
    Configuration,
    /// The user's default file, or the machine's.
    Default(PathBuf),
}

impl fmt::Display for SecretSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SecretSource::File(path) | SecretSource::Default(path) => write!(f, "{}", path.display()),
            SecretSource::Environment => f.write_str(SECRET_ENV),
            SecretSource::Configuration => f.write_str("the configuration"),
        }
    }
}

impl ClusterSecret {
    /// Generates a secret of 256 random bits.
    pub fn generate() -> ClusterSecret {
        let bits: [u8; 32] = rand::random();
        let digits = bits.iter().map(|byte| format!("{byte:02x}"));
        ClusterSecret { text: digits.fold(PREFIX.to_owned(), |text, digits| text + &digits), file: None }
    }

    /// Reads a secret or a ticket from a line of text, without surrounding white space. An error names `from`.
    pub fn from_text(text: &str, from: SecretSource) -> Result<ClusterSecret, SecretError> {
        let text = text.trim();
        if text.chars().any(char::is_control) {
            return Err(SecretError::NotText { from });
        }
        if Ticket::is_meant(text) {
            let ticket = text.parse::<Ticket>().map_err(|source| SecretError::Ticket { from, source })?;
            return Ok(ticket.to_secret());
        }
        if let Some(digits) = text.strip_prefix(PREFIX)
            && (digits.len() != 64 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
        {
            return Err(SecretError::Damaged { from });
        }
        let chars = text.chars().count();
        if chars < SECRET_CHARS_MIN {
            return Err(SecretError::TooShort { from, chars });
        }
        Ok(ClusterSecret { text: text.to_owned(), file: None })
    }

    /// The secret as a line of text, for another machine. Show it only to people who may join.
    pub fn to_text(&self) -> &str {
        &self.text
    }

    /// The ticket, if this is one and not the cluster's secret.
    pub fn ticket(&self) -> Option<Ticket> {
        self.text.parse().ok()
    }

    /// The public key of the secret, or of the one that has issued this ticket.
    pub fn authority(&self) -> Authority {
        self.ticket().map_or_else(|| Authority(Signer::of_secret(Some(self)).public()), |ticket| ticket.authority())
    }

    /// The file from which the secret was read.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// This secret, associated with the file of `other`.
    pub(crate) fn with_file_of(self, other: &ClusterSecret) -> ClusterSecret {
        ClusterSecret { file: other.file.clone(), ..self }
    }

    fn with_file(self, path: &Path) -> ClusterSecret {
        ClusterSecret { file: std::path::absolute(path).ok(), ..self }
    }

    /// Reads the secret from a file. Only its owner may be able to read the file, unless it is mounted read-only, or
    /// belongs to root and its group may read it.
    pub fn read(path: &Path) -> Result<ClusterSecret, SecretError> {
        ClusterSecret::read_as(path, SecretSource::File(path.to_owned()))
    }

    fn read_as(path: &Path, from: SecretSource) -> Result<ClusterSecret, SecretError> {
        let failed = |source| SecretError::Io { path: path.to_owned(), source };
        let file = File::open(path).map_err(failed)?;
        check_mode(path, &file.metadata().map_err(failed)?)?;
        let mut bytes = Vec::new();
        file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(failed)?;
        match String::from_utf8(bytes) {
            Ok(text) if text.len() as u64 <= FILE_BYTES_MAX => {
                Ok(ClusterSecret::from_text(&text, from)?.with_file(path))
            }
            _ => Err(SecretError::NotText { from }),
        }
    }

    /// Finds the secret. In order of precedence: the given file, `STARLING_SECRET`, the configuration, the user's
    /// default file, the machine's file.
    ///
    /// A secret that is present but unusable is an error; later locations are not tried.
    pub fn find(
        explicit_file: Option<&Path>,
        config_value: Option<&str>,
    ) -> Result<(ClusterSecret, SecretSource), SecretError> {
        find_in(
            explicit_file,
            in_environment().as_deref(),
            config_value,
            default_path().as_deref(),
            Path::new(MACHINE_PATH),
        )
    }

    /// Reads the secret at the default path, or generates one there. Also returns the path, and true if it is new.
    pub fn create_default() -> Result<(ClusterSecret, PathBuf, bool), SecretError> {
        let path = default_path().ok_or(SecretError::NoHome)?;
        let (secret, created) = ClusterSecret::create(&path)?;
        Ok((secret, path, created))
    }

    /// Reads the secret in this file, or generates one in a new file with mode 0600. Also returns true if it is new.
    /// Concurrent callers all get the same secret, and none reads a partial file.
    pub fn create(path: &Path) -> Result<(ClusterSecret, bool), SecretError> {
        let failed = |source| SecretError::Io { path: path.to_owned(), source };
        let existing = || ClusterSecret::read_as(path, SecretSource::Default(path.to_owned()));
        if path.try_exists().map_err(failed)? {
            return Ok((existing()?, false));
        }
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        create_private_dir(dir).map_err(failed)?;
        let secret = ClusterSecret::generate();
        // Write a temporary file and hard-link it into place. Unlike a rename, linking never replaces an existing file.
        let temp_path = dir.join(format!(".secret-{:016x}", rand::random::<u64>()));
        let linked = write_private(&temp_path, secret.to_text()).and_then(|()| fs::hard_link(&temp_path, path));
        drop(fs::remove_file(&temp_path));
        match linked.and_then(|()| sync_directory(dir)) {
            Ok(()) => Ok((secret.with_file(path), true)),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok((existing()?, false)),
            Err(error) => Err(failed(error)),
        }
    }
}

/// The user's default secret path: `$XDG_CONFIG_HOME/starling/secret`, or `~/.config/starling/secret`. `None` without a
/// home directory.
pub fn default_path() -> Option<PathBuf> {
    let env_path = |name| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let config = env_path("XDG_CONFIG_HOME").or_else(|| env_path("HOME").map(|home| home.join(".config")))?;
    Some(config.join("starling").join("secret"))
}

fn find_in(
    explicit_file: Option<&Path>,
    environment: Option<&str>,
    config_value: Option<&str>,
    default: Option<&Path>,
    machine_path: &Path,
) -> Result<(ClusterSecret, SecretSource), SecretError> {
    let (secret, from) = if let Some(path) = explicit_file {
        let from = SecretSource::File(path.to_owned());
        (ClusterSecret::read_as(path, from.clone()), from)
    } else if let Some(text) = environment {
        (ClusterSecret::from_text(text, SecretSource::Environment), SecretSource::Environment)
    } else if let Some(text) = config_value {
        (ClusterSecret::from_text(text, SecretSource::Configuration), SecretSource::Configuration)
    } else {
        return find_default(default, machine_path);
    };
    Ok((secret?, from))
}

/// Finds the user's secret, or else that of the machine.
fn find_default(default: Option<&Path>, machine_path: &Path) -> Result<(ClusterSecret, SecretSource), SecretError> {
    let read = |path: &Path| {
        let from = SecretSource::Default(path.to_owned());
        ClusterSecret::read_as(path, from.clone()).map(|secret| (secret, from))
    };
    let has_kind = |error: &SecretError, kind: io::ErrorKind| matches!(error, SecretError::Io { source, .. } if source.kind() == kind);
    match default.map(read) {
        Some(Err(error)) if has_kind(&error, io::ErrorKind::NotFound) => {}
        None => {}
        Some(found) => return found,
    }
    match read(machine_path) {
        Err(error) if has_kind(&error, io::ErrorKind::NotFound) => {
            Err(SecretError::Missing { path: default.map(Path::to_owned) })
        }
        Err(error) if has_kind(&error, io::ErrorKind::PermissionDenied) => {
            Err(SecretError::NotAllowed { path: machine_path.to_owned() })
        }
        found => found,
    }
}

fn check_mode(path: &Path, metadata: &fs::Metadata) -> Result<(), SecretError> {
    match exposure(path, metadata) {
        Exposure::None => Ok(()),
        Exposure::Mounted { mode } => {
            tracing::warn!(
                path = %path.display(),
                mode = format!("{mode:03o}"),
                "others on this machine can read the secret; using it anyway, as its mode cannot be changed"
            );
            Ok(())
        }
        Exposure::Open { mode } => Err(SecretError::Exposed { path: path.to_owned(), mode }),
    }
}

/// The access that users other than the owner have to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposure {
    /// Others have no access, or only the group to which root gives it.
    None,
    /// Others can read the file, and its owner cannot change that: it is mounted read-only, or it belongs to root and
    /// nobody may write it, as with Docker and Kubernetes.
    Mounted {
        /// The permission bits of the file.
        mode: u32,
    },
    /// Others can read or write the file.
    Open {
        /// The permission bits of the file.
        mode: u32,
    },
}

/// The access that others have to the file at `path`. Follows links.
#[cfg(unix)]
pub fn exposure(path: &Path, metadata: &fs::Metadata) -> Exposure {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    exposure_of(metadata.permissions().mode() & 0o777, metadata.uid() == 0, || is_mounted_read_only(path))
}

#[cfg(unix)]
fn exposure_of(mode: u32, is_root_owned: bool, is_mounted_read_only: impl FnOnce() -> bool) -> Exposure {
    let is_immutable = || (is_root_owned && mode & 0o222 == 0) || is_mounted_read_only();
    if mode & 0o077 == 0 || (is_root_owned && mode & 0o037 == 0) {
        Exposure::None
    } else if mode & 0o022 == 0 && is_immutable() {
        Exposure::Mounted { mode }
    } else {
        Exposure::Open { mode }
    }
}

/// The access that others have to the file at `path`. Follows links.
#[cfg(not(unix))]
pub fn exposure(_: &Path, _: &fs::Metadata) -> Exposure {
    Exposure::None
}

#[cfg(unix)]
fn is_mounted_read_only(path: &Path) -> bool {
    use rustix::fs::{StatVfsMountFlags, statvfs};
    statvfs(path).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY))
}

fn create_private_dir(dir: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(dir)
}

fn write_private(path: &Path, text: &str) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.open(path)?;
    writeln!(file, "{text}")?;
    file.sync_all()
}

#[cfg(test)]
mod tests;
