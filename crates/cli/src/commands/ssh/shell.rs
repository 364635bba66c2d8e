//! Runs scripts on remote hosts through the user's `ssh`.
//!
//! The remote login shell always gets the same command, which starts `sh` with the first line of standard input as its
//! script. So neither options nor the secret appear on a command line, and the login shell need not be `sh`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::process::Command;

use super::SshError;

/// The command for the remote login shell.
const RUN_FIRST_LINE: &str = r#"exec sh -c 'IFS= read -r script; eval "$script"'"#;

/// Default options. They follow the user's, since `ssh` uses the first value of an option. Without them `ssh` would
/// prompt for a password in the background, and would not notice a dropped connection.
const OPTIONS: [&str; 7] = ["-T", "-o", "BatchMode=yes", "-o", "ServerAliveInterval=15", "-o", "ServerAliveCountMax=3"];

/// The `ssh` command line.
#[derive(Clone, Debug)]
pub(super) struct Ssh {
    pub(super) program: OsString,
    /// The arguments before the host.
    pub(super) args: Vec<OsString>,
}

impl Ssh {
    /// The `ssh` of the user, with further arguments.
    pub(super) fn new(args: &[String]) -> Ssh {
        Ssh { program: "ssh".into(), args: args.iter().map(OsString::from).collect() }
    }

    /// A command that runs the first line of its standard input on a host. Ctrl-C does not reach it, since it would end
    /// the connections before the nodes.
    pub(super) fn command(&self, host: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.args).args(OPTIONS).arg(host).arg(RUN_FIRST_LINE);
        command.stdin(Stdio::piped()).stderr(Stdio::piped()).process_group(0).kill_on_drop(true);
        command
    }

    /// Runs a script of one line on a host, with a file as its standard input. Returns its standard output.
    pub(super) async fn run(&self, host: &str, script: &str, input: Option<&Path>) -> Result<String, SshError> {
        let mut child = self.command(host).stdout(Stdio::piped()).spawn().map_err(SshError::NoSsh)?;
        let stdin = child.stdin.take();
        let write_input = async move {
            let Some(mut stdin) = stdin else { return Ok(()) };
            stdin.write_all(format!("{script}\n").as_bytes()).await?;
            match input {
                Some(path) => copy(path, &mut stdin).await,
                None => Ok(()),
            }
        };
        let (write_result, output) = tokio::join!(write_input, child.wait_with_output());
        let io_error = |source| SshError::Io { host: host.to_owned(), source };
        let output = output.map_err(io_error)?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            let last = errors.lines().rfind(|line| !line.trim().is_empty()).unwrap_or_default();
            return Err(SshError::Failed { host: host.to_owned(), reason: exit_reason(Some(output.status), last) });
        }
        write_result.map_err(io_error)?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

async fn copy(path: &Path, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    let mut file = File::open(path)?;
    let mut bytes = vec![0; 256 << 10];
    loop {
        match file.read(&mut bytes)? {
            0 => return to.flush().await,
            length => to.write_all(&bytes[..length]).await?,
        }
    }
}

/// Describes why a remote command exited, from its status and its last line of standard error.
pub(super) fn exit_reason(status: Option<ExitStatus>, last_line: &str) -> String {
    let last_line = last_line.trim().trim_start_matches("error: ");
    let code = status.and_then(|status| status.code());
    // The shell could not find the program, or the loader could not find a library.
    if matches!(code, Some(126 | 127)) || last_line.contains("GLIBC") {
        return format!(
            "{last_line}: the binary does not run on that machine; build it there, or for its system, and name it \
             with --program PATH"
        );
    }
    match (last_line, status) {
        ("", Some(status)) => format!("it ended with {status}"),
        ("", None) => "its connection ended".to_owned(),
        (last_line, _) => last_line.to_owned(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::text::shell::shell_quote;

    /// A fake `ssh` that runs the command locally, with a separate home directory for each host.
    pub(in super::super) fn fake_ssh(homes: &TempDir) -> Ssh {
        let script = homes.path().join("ssh");
        let text = format!(
            "for argument; do host=$command; command=$argument; done\n\
             HOME={}/$host; export HOME; mkdir -p \"$HOME\"; cd \"$HOME\"; exec sh -c \"$command\"\n",
            shell_quote(homes.path().to_str().unwrap())
        );
        std::fs::write(&script, text).unwrap();
        Ssh { program: "sh".into(), args: vec![script.into()] }
    }

    #[tokio::test]
    async fn quoting_round_trips_through_the_shell() {
        let homes = tempfile::tempdir().unwrap();
        let shell_path = "it's $HOME `id` \"*\" \\ ; | &";
        let printed =
            fake_ssh(&homes).run("alpha", &format!("printf %s {}", shell_quote(shell_path)), None).await.unwrap();
        assert_eq!(printed, shell_path);
    }

    #[tokio::test]
    async fn input_follows_the_script() {
        let homes = tempfile::tempdir().unwrap();
        let file = homes.path().join("input");
        std::fs::write(&file, "one\ntwo").unwrap();
        assert_eq!(fake_ssh(&homes).run("alpha", "cat", Some(&file)).await.unwrap(), "one\ntwo");
    }

    #[tokio::test]
    async fn a_failure_names_the_host_and_the_last_line() {
        let homes = tempfile::tempdir().unwrap();
        let error = fake_ssh(&homes).run("alpha", "echo no room >&2; exit 1", None).await.unwrap_err();
        assert_eq!(error.to_string(), "alpha: no room");
    }

    #[test]
    fn a_missing_library_has_a_remedy() {
        let reason = exit_reason(None, "node: libc.so.6: version `GLIBC_2.38' not found (required by node)");
        assert!(reason.contains("build it there"), "{reason}");
    }
}
