//! Handling of the stop signals that users, service managers and batch systems send.

use std::future::poll_fn;
use std::task::Poll;

use rustix::process::Signal;
use starling_runtime::os::signals::{is_ignored, survive};
use tokio::signal::unix::{self, SignalKind};

use crate::error::CliError;

/// The signals with which batch systems warn that a job's time limit is near.
const WARNINGS: [Signal; 3] = [Signal::USR1, Signal::USR2, Signal::XCPU];

/// A signal that asks a program to stop, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StopSignal {
    /// SIGUSR1, SIGUSR2 or SIGXCPU. The job will be killed later.
    Warning,
    /// SIGTERM or SIGHUP. Service managers and batch systems send them, some of them several times.
    Terminate,
    /// SIGINT, usually from a user.
    CtrlC,
}

/// The signals that stop a command.
pub(crate) struct StopSignals(Vec<(unix::Signal, StopSignal)>);

impl StopSignals {
    /// Installs the handlers, which replace the signals' default action of terminating the process.
    pub(crate) fn listen() -> Result<StopSignals, CliError> {
        let interrupt = if is_unattended_lsf_job() { StopSignal::Terminate } else { StopSignal::CtrlC };
        let optional = WARNINGS.map(|signal| (signal, StopSignal::Warning)).into_iter();
        let optional =
            optional.chain([(Signal::HUP, StopSignal::Terminate)]).filter(|(signal, _)| !is_ignored(*signal));
        let all = [(Signal::INT, interrupt), (Signal::TERM, StopSignal::Terminate)].into_iter().chain(optional);
        let handlers = all.map(|(signal, kind)| Ok((unix::signal(SignalKind::from_raw(signal.as_raw()))?, kind)));
        handlers.collect::<Result<_, _>>().map(StopSignals).map_err(CliError::Signals)
    }

    pub(crate) async fn next(&mut self) {
        self.next_signal().await;
    }

    pub(crate) async fn next_signal(&mut self) -> StopSignal {
        poll_fn(|context| {
            let mut signals = self.0.iter_mut();
            let received = signals.find_map(|(signal, kind)| signal.poll_recv(context).is_ready().then_some(*kind));
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// LSF stops a job by sending SIGINT to all its processes, and a wrapper such as `timeout` sends it again.
fn is_unattended_lsf_job() -> bool {
    std::env::var_os("LSB_JOBID").is_some() && std::fs::File::open("/dev/tty").is_err()
}

/// Ignores interrupts and warnings sent to the whole job. For a process that exits with its parent.
pub(crate) fn ignore_group_signals() {
    WARNINGS.into_iter().chain([Signal::INT, Signal::HUP]).for_each(survive);
}

/// True if a signal turns a graceful shutdown into an immediate stop. Only a second Ctrl-C does: the sender of a first
/// one, or of SIGTERM, may not know that the node is already stopping. `strongest` tracks the strongest signal so far.
pub(crate) fn forces_stop(strongest: &mut Option<StopSignal>, signal: StopSignal) -> bool {
    let was_pressed = *strongest == Some(StopSignal::CtrlC);
    *strongest = (*strongest).max(Some(signal));
    was_pressed && signal == StopSignal::CtrlC
}

/// The hint that tells the user how to force an immediate stop, given the strongest signal so far.
pub(crate) fn force_stop_hint(strongest: Option<StopSignal>) -> &'static str {
    if strongest == Some(StopSignal::CtrlC) {
        "press Ctrl-C again to stop at once"
    } else {
        "press Ctrl-C twice to stop at once"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_second_ctrl_c_forces_a_stop() {
        use StopSignal::{CtrlC, Terminate, Warning};
        let mut strongest = None;
        let forced = [Terminate, Terminate, CtrlC, Warning, CtrlC].map(|signal| forces_stop(&mut strongest, signal));
        assert_eq!(forced, [false, false, false, false, true]);
    }
}
