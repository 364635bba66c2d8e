//! Provides the executable on remote hosts: either one that is installed there, or an uploaded copy of this one.
//!
//! Each release has its own copy, so old copies are deleted when a new one is uploaded. A copy's mtime records its last
//! use: `node ssh` touches it when starting a node, and the node touches it periodically. So a copy in use is never
//! deleted, even from another host that shares the home directory.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Command;

use sha2::{Digest, Sha256};

use super::SshError;
use super::shell::Ssh;
use crate::output::print::eprint_line;
use crate::process::cached_copy::PREFIX;
use crate::text::shell::shell_quote;

/// The cache directory for copies, in each host's home directory.
const CACHE_DIR: &str = "\"$HOME\"/.cache/starling";
/// The time after which an unused copy is deleted, in minutes: 30 days.
const MAX_IDLE_MINUTES: u32 = 30 * 24 * 60;
/// The total size of the copies, in bytes, above which old ones are deleted sooner.
const CACHE_BYTES_MAX: u64 = 2_000_000_000;
/// The time after which an unused copy is deleted if there are too many, in minutes: a day.
const MAX_IDLE_MINUTES_IF_FULL: u32 = 24 * 60;
/// The prefix of the line that reports a host's platform. A login shell may print other lines.
const PLATFORM_PREFIX: &str = "starling-system ";
/// The line that a host prints if it already has the copy.
const HAS_COPY_MARKER: &str = "starling-program";

/// The executable to run on the remote hosts.
#[derive(Debug)]
pub(super) enum RemoteProgram {
    /// The path of an executable that is installed on the hosts.
    Installed(String),
    /// A local executable, which is uploaded.
    Copy(ProgramCopy),
}

/// A local executable to upload to the hosts.
#[derive(Debug)]
pub(super) struct ProgramCopy {
    path: PathBuf,
    size: u64,
    /// The file's name on the other machines, with a hash of its content.
    name: String,
    /// The executable's platform, as `uname` prints it. `None` if unknown.
    platform: Option<String>,
}

impl RemoteProgram {
    /// The installed executable if one is given, or else the current one.
    pub(super) fn find(installed: Option<&str>) -> Result<RemoteProgram, SshError> {
        if let Some(installed) = installed {
            return Ok(RemoteProgram::Installed(installed.to_owned()));
        }
        let executable = std::env::current_exe().and_then(|path| ProgramCopy::of(&path));
        executable.map(RemoteProgram::Copy).map_err(SshError::ReadExecutable)
    }

    /// The program's path, quoted for a shell script.
    pub(super) fn shell_path(&self) -> String {
        match self {
            RemoteProgram::Installed(installed) => shell_quote(installed),
            RemoteProgram::Copy(copy) => format!("{CACHE_DIR}/{}", copy.name),
        }
    }

    /// Makes sure that a host has the program, if it is a copy.
    pub(super) async fn ensure_program(&self, ssh: &Ssh, host: &str) -> Result<(), SshError> {
        match self {
            RemoteProgram::Installed(_) => Ok(()),
            RemoteProgram::Copy(copy) => copy.ensure_program(ssh, host).await,
        }
    }
}

impl ProgramCopy {
    fn of(path: &Path) -> io::Result<ProgramCopy> {
        let mut file = File::open(path)?;
        let (mut hash, mut bytes, mut size) = (Sha256::new(), vec![0; 256 << 10], 0);
        loop {
            match file.read(&mut bytes)? {
                0 => break,
                length => {
                    hash.update(&bytes[..length]);
                    size += length as u64;
                }
            }
        }
        let mut name = PREFIX.to_owned();
        for byte in hash.finalize().iter().take(8) {
            // Writing to a string does not fail.
            let _ = write!(name, "{byte:02x}");
        }
        Ok(ProgramCopy { path: path.to_owned(), size, name, platform: local_platform() })
    }

    async fn ensure_program(&self, ssh: &Ssh, host: &str) -> Result<(), SshError> {
        let ProgramCopy { path, size, name, platform } = self;
        let probe_script = format!(
            "echo {PLATFORM_PREFIX}$(uname -s) $(uname -m); if [ -x {CACHE_DIR}/{name} ]; then touch {CACHE_DIR}/{name}; echo {HAS_COPY_MARKER}; fi"
        );
        let found = ssh.run(host, &probe_script, None).await?;
        let remote = found.lines().find_map(|line| line.strip_prefix(PLATFORM_PREFIX)).unwrap_or_default().trim();
        if let Some(local) = platform.as_deref().filter(|local| *local != remote) {
            return Err(SshError::PlatformMismatch {
                host: host.to_owned(),
                remote: remote.to_owned(),
                local: local.to_owned(),
            });
        }
        if found.lines().any(|line| line == HAS_COPY_MARKER) {
            return Ok(());
        }
        eprint_line(format_args!("{host}: copying the binary, {} MB", size.div_ceil(1_000_000)));
        // A truncated upload has the wrong size, and is never renamed. Hosts may share the home directory.
        let upload_script = format!(
            "umask 077; part={CACHE_DIR}/.{name}.$(uname -n).$$; mkdir -p {CACHE_DIR} && cat > \"$part\" && \
             [ $(wc -c < \"$part\") -eq {size} ] && chmod 700 \"$part\" && mv \"$part\" {CACHE_DIR}/{name} || \
             {{ rm -f \"$part\"; echo 'the program could not be copied to ~/.cache/starling' >&2; exit 1; }}; \
             ({}) > /dev/null 2>&1; true",
            cleanup_script()
        );
        ssh.run(host, &upload_script, Some(path)).await.map(drop)
    }
}

/// The script fragment that deletes old copies and leftovers of interrupted uploads.
fn cleanup_script() -> String {
    format!(
        "cd {CACHE_DIR} && find . -name '.{PREFIX}*' -mmin +{MAX_IDLE_MINUTES_IF_FULL} -exec rm -f {{}} + ; total=0; \
         for copy in $(ls -t | grep '^{PREFIX}'); do total=$((total + $(wc -c < $copy))); unused={MAX_IDLE_MINUTES}; \
         if [ $total -gt {CACHE_BYTES_MAX} ]; then unused={MAX_IDLE_MINUTES_IF_FULL}; fi; \
         find $copy -mmin +$unused -exec rm -f {{}} + ; done"
    )
}

/// This machine's platform, as `uname` prints it.
fn local_platform() -> Option<String> {
    let output = Command::new("uname").args(["-s", "-m"]).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::super::shell::tests::fake_ssh;
    use super::*;

    /// Creates a one-line script in the directory that contains the hosts' home directories.
    fn program(homes: &tempfile::TempDir) -> ProgramCopy {
        let path = homes.path().join("program");
        std::fs::write(&path, "#!/bin/sh\necho ran\n").unwrap();
        ProgramCopy::of(&path).unwrap()
    }

    #[tokio::test]
    async fn a_host_without_the_program_gets_it() {
        let homes = tempfile::tempdir().unwrap();
        let (ssh, program) = (fake_ssh(&homes), RemoteProgram::Copy(program(&homes)));
        program.ensure_program(&ssh, "alpha").await.unwrap();
        assert_eq!(ssh.run("alpha", &program.shell_path(), None).await.unwrap(), "ran\n");
    }

    #[tokio::test]
    async fn a_host_with_the_program_keeps_its_own() {
        let homes = tempfile::tempdir().unwrap();
        let (ssh, copy) = (fake_ssh(&homes), program(&homes));
        copy.ensure_program(&ssh, "alpha").await.unwrap();
        // Another copy would fail.
        std::fs::remove_file(&copy.path).unwrap();
        assert!(copy.ensure_program(&ssh, "alpha").await.is_ok());
    }

    #[tokio::test]
    async fn a_truncated_upload_is_discarded() {
        let homes = tempfile::tempdir().unwrap();
        let (ssh, copy) = (fake_ssh(&homes), program(&homes));
        let longer = ProgramCopy { size: copy.size + 1, ..copy };
        longer.ensure_program(&ssh, "alpha").await.unwrap_err();
        assert_eq!(std::fs::read_dir(homes.path().join("alpha/.cache/starling")).unwrap().count(), 0);
    }

    /// True if a copy of this size, which was last used some days ago, is still there after another one was made.
    async fn survives_cleanup(size: u64, days: u64) -> bool {
        let homes = tempfile::tempdir().unwrap();
        let dir = homes.path().join("alpha/.cache/starling");
        std::fs::create_dir_all(&dir).unwrap();
        let old = File::create(dir.join("node-old")).unwrap();
        old.set_len(size).unwrap();
        old.set_modified(SystemTime::now() - Duration::from_secs(days * 24 * 3_600)).unwrap();
        program(&homes).ensure_program(&fake_ssh(&homes), "alpha").await.unwrap();
        dir.join("node-old").exists()
    }

    #[tokio::test]
    async fn a_long_unused_copy_is_deleted() {
        assert_eq!([survives_cleanup(1, 29).await, survives_cleanup(1, 31).await], [true, false]);
    }

    #[tokio::test]
    async fn cleanup_keeps_copies_that_may_be_in_use() {
        assert_eq!(
            [survives_cleanup(CACHE_BYTES_MAX, 0).await, survives_cleanup(CACHE_BYTES_MAX, 2).await],
            [true, false]
        );
    }

    #[tokio::test]
    async fn a_platform_mismatch_names_the_host() {
        let homes = tempfile::tempdir().unwrap();
        let copy = ProgramCopy { platform: Some("Linux other".to_owned()), ..program(&homes) };
        let error = copy.ensure_program(&fake_ssh(&homes), "alpha").await.unwrap_err();
        assert!(error.to_string().starts_with("alpha has a different platform"), "{error}");
    }
}
