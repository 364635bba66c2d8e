//! `--nworkers`: supervises several workers, each in its own process.

use std::ffi::OsString;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use starling_runtime::secret::SECRET_ENV;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::sync::broadcast;
use tokio::task::JoinSet;

use crate::error::CliError;
use crate::error::launch::LaunchError;
use crate::node::service_manager::ServiceManager;
use crate::output::print::eprint_line;
use crate::process::runtime::block_on;
use crate::process::signals::{StopSignal, StopSignals, force_stop_hint, forces_stop};

/// The keep-alive interval. A worker exits after a minute without a keep-alive.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The capacity of the channel that forwards signals to the workers.
const SIGNAL_QUEUE_CAPACITY: usize = 4;

/// The options that apply to the supervisor, and are not passed on to workers.
const SUPERVISOR_OPTIONS: [&str; 4] = ["--nworkers", "--name", "--pid-file", "--ports"];

/// A stop request for all workers. It is never sent as SIGINT: a worker may already have received one along with its
/// whole batch job, and would treat another as a second Ctrl-C.
#[derive(Clone, Copy, Debug)]
enum StopRequest {
    AfterTasks,
    Leave,
    Immediate,
}

/// Starts one worker per argument list, and returns when all have exited. Signals are forwarded to all of them. They
/// receive `secret` in their environment.
pub(super) fn serve(workers: Vec<Vec<OsString>>, secret: Option<&str>) -> Result<(), CliError> {
    let program = std::env::current_exe().map_err(LaunchError::StartWorker)?;
    // `program` has its symlinks resolved, so its name may differ from the command's.
    let arg0 = std::env::args_os().next().unwrap_or_default();
    block_on(async move {
        let mut stop_signals = StopSignals::listen()?;
        let manager = ServiceManager::of_process();
        let (stop, _) = broadcast::channel(SIGNAL_QUEUE_CAPACITY);
        let mut running = JoinSet::new();
        let count = workers.len();
        for args in workers {
            let mut command = Command::new(&program);
            // The terminal sends Ctrl-C to this process alone.
            command.arg0(&arg0).args(args).stdin(Stdio::piped()).process_group(0).env_remove("NOTIFY_SOCKET");
            command.envs(secret.map(|secret| (SECRET_ENV, secret)));
            let worker = command.spawn().map_err(LaunchError::StartWorker)?;
            running.spawn(supervise_worker(worker, stop.subscribe()));
        }
        manager.notify_ready(&format!("{count} workers have started"));
        let mut all_exited = pin!(count_failed(&mut running));
        let failed = tokio::select! {
            failed = all_exited.as_mut() => failed,
            mut signal = stop_signals.next_signal() => {
                manager.notify_stopping();
                let leaving = async {
                    let mut strongest_signal = None;
                    loop {
                        let request = if forces_stop(&mut strongest_signal, signal) {
                            StopRequest::Immediate
                        } else if signal == StopSignal::Warning {
                            StopRequest::AfterTasks
                        } else {
                            eprint_line(format_args!("the workers are leaving; {}", force_stop_hint(strongest_signal)));
                            StopRequest::Leave
                        };
                        // An error means that all workers have exited.
                        let _ = stop.send(request);
                        signal = tokio::select! {
                            failed = all_exited.as_mut() => return failed,
                            signal = stop_signals.next_signal() => signal,
                        };
                    }
                };
                manager.extend(leaving).await
            }
        };
        if failed == 0 { Ok(()) } else { Err(LaunchError::WorkersFailed { failed, count }.into()) }
    })
}

/// Waits for all workers to exit, and returns how many failed.
async fn count_failed(running: &mut JoinSet<std::io::Result<ExitStatus>>) -> usize {
    let mut failed = 0;
    while let Some(joined) = running.join_next().await {
        match joined {
            Ok(Ok(status)) if status.success() => {}
            Ok(Ok(status)) => {
                failed += 1;
                eprint_line(format_args!("a worker has ended: {status}"));
            }
            Ok(Err(_)) | Err(_) => failed += 1,
        }
    }
    failed
}

/// Sends keep-alives and forwards signals to a worker until it exits.
async fn supervise_worker(
    mut worker: Child,
    mut stop: broadcast::Receiver<StopRequest>,
) -> std::io::Result<ExitStatus> {
    // The pipe closes when this process exits, which makes the worker exit too.
    let mut keep_alive_pipe = worker.stdin.take();
    loop {
        tokio::select! {
            status = worker.wait() => return status,
            request = stop.recv() => {
                let signal = match request {
                    Ok(StopRequest::AfterTasks) => Signal::USR1,
                    Ok(StopRequest::Leave) | Err(_) => Signal::TERM,
                    Ok(StopRequest::Immediate) => {
                        keep_alive_pipe = None;
                        continue;
                    }
                };
                let pid = worker.id().and_then(|id| Pid::from_raw(id as i32));
                // An error means that the worker has just exited.
                let _ = pid.map(|pid| kill_process(pid, signal));
            }
            () = tokio::time::sleep(KEEP_ALIVE_INTERVAL) => {
                if let Some(keep_alive_pipe) = &mut keep_alive_pipe {
                    let _ = keep_alive_pipe.write_all(b"\n").await;
                }
            }
        }
    }
}

/// The arguments of one worker: this command's arguments, with `--nworkers N` replaced by `overrides`. `None` if that
/// option is absent, which can happen when a program runs the command with arguments other than its own.
pub(super) fn build_worker_args(args: &[OsString], overrides: &[String]) -> Option<Vec<OsString>> {
    let mut worker_args = Vec::new();
    let mut has_nworkers = false;
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let text = arg.to_string_lossy();
        let (name, has_value) = text.split_once('=').map_or((&*text, false), |(name, _)| (name, true));
        if !SUPERVISOR_OPTIONS.contains(&name) {
            worker_args.push(arg.clone());
            continue;
        }
        if !has_value {
            args.next();
        }
        if name == SUPERVISOR_OPTIONS[0] {
            worker_args.extend(overrides.iter().map(OsString::from));
            has_nworkers = true;
        }
    }
    has_nworkers.then_some(worker_args)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker_args(args: &[&str]) -> Option<Vec<OsString>> {
        let args: Vec<OsString> = args.iter().map(OsString::from).collect();
        build_worker_args(&args, &["--name".to_owned(), "a-1".to_owned()])
    }

    #[test]
    fn a_worker_has_its_own_name() {
        let args = worker_args(&["--name", "a", "--join", "b", "--nworkers=2", "--threads", "1"]).unwrap();
        assert_eq!(args, ["--join", "b", "--name", "a-1", "--threads", "1"]);
    }

    #[test]
    fn arguments_of_another_command_make_no_workers() {
        assert_eq!(worker_args(&["--join", "b"]), None);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_worker_exits_on_a_stop_request() {
        let worker = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let (stop, stopped) = broadcast::channel(1);
        stop.send(StopRequest::Leave).unwrap();
        assert!(!supervise_worker(worker, stopped).await.unwrap().success());
    }
}
