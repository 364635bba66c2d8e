//! `--lifetime`: a node leaves gracefully after a set time, for example just before a batch system would kill it.

use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use starling_runtime::secret::{ClusterSecret, SECRET_ENV, in_environment};

use crate::cluster::ticket_text::extract_ticket;
use crate::error::launch::LaunchError;

/// Adds a jitter of up to `stagger`, in either direction, to a lifetime. `random` is a random number from 0 to 1.
pub(crate) fn add_jitter(lifetime: Duration, stagger: Duration, random: f64) -> Duration {
    lifetime.saturating_add(stagger.mul_f64(2.0 * random)).saturating_sub(stagger)
}

/// Re-executes this process with the same arguments. Returns only on failure. `current_secret` is the node's secret or
/// ticket, which a rotation may have changed.
pub(super) fn restart(current_secret: Option<ClusterSecret>) -> LaunchError {
    // After an upgrade, `current_exe` may name a deleted file, while the original command still works.
    let current_exe = std::env::current_exe().ok().filter(|program| program.exists()).map(PathBuf::into_os_string);
    match current_exe.or_else(|| std::env::args_os().next()) {
        Some(program) => {
            let (args, ticket) = extract_ticket(std::env::args_os().skip(1));
            let unsaved =
                current_secret.filter(|secret| secret.file().is_none()).map(|secret| secret.to_text().to_owned());
            let secret = unsaved.or(ticket.map(|ticket| ticket.to_text())).or_else(in_environment);
            let mut command = Command::new(program);
            // `program` has its symlinks resolved, so its name may differ from the command's.
            command.arg0(std::env::args_os().next().unwrap_or_default());
            LaunchError::Restart(command.args(args).envs(secret.map(|text| (SECRET_ENV, text))).exec())
        }
        None => LaunchError::Restart(ErrorKind::NotFound.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_is_bounded_in_both_directions() {
        let times = [0.0, 0.5, 1.0].map(|random| add_jitter(Duration::from_secs(60), Duration::from_secs(10), random));
        assert_eq!(times, [50, 60, 70].map(Duration::from_secs));
    }

    #[test]
    fn a_lifetime_is_never_negative() {
        assert_eq!(add_jitter(Duration::from_secs(1), Duration::from_secs(10), 0.0), Duration::ZERO);
    }
}
