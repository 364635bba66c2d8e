//! The fork server: a Python process that imports packages once, and from which the processes of tasks are forked.
//!
//! It runs no task. Once it has imported the packages, it sends one byte, or exits if a fork would not be safe. Each
//! request is one byte with the socket of a new slot, and then one with a status socket. On that it sends the child's
//! process id, and later its wait status, each in 4 bytes. It reaps the child only when the node closes the status
//! socket, so until then the id is not reused. It refuses a request by closing the status socket, which ends the
//! forking. `python/starling/_worker/fork_server.py` is the other side.

use std::io::{self, ErrorKind, Read};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use starling_runtime::os::{self, sockets};

use crate::interpreter::{Interpreter, START_TIMEOUT};

/// The environment variable that names the packages. Without it, each process starts by itself.
const IMPORTS_VARIABLE: &str = "STARLING_IMPORTS";
const FORK_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct ForkServer {
    /// `None` once it is stopped. Requests are sent under this lock.
    process: Mutex<Option<Child>>,
    socket: UnixStream,
    is_ready: OnceLock<bool>,
}

impl ForkServer {
    /// `None` if no packages are named, or the server cannot start.
    pub(crate) fn start(interpreter: &Interpreter) -> Option<ForkServer> {
        let has_packages = std::env::var_os(IMPORTS_VARIABLE).is_some_and(|packages| !packages.is_empty());
        if !has_packages || os::is_portable() || interpreter.threads.is_some() {
            return None;
        }
        let (socket, child_end) = sockets::stream_pair().ok()?;
        socket.set_read_timeout(Some(START_TIMEOUT)).ok()?;
        let mut command = interpreter.command();
        command.args(["--fd", "0", "--fork-server"]).stdin(Stdio::from(OwnedFd::from(child_end))).process_group(0);
        Some(ForkServer { process: Mutex::new(Some(command.spawn().ok()?)), socket, is_ready: OnceLock::new() })
    }

    /// Waits for its imports, which a new process would otherwise repeat.
    pub(crate) fn wait_until_ready(&self) {
        if !self.is_ready.get_or_init(|| (&self.socket).read_exact(&mut [0]).is_ok()) {
            self.stop();
        }
    }

    /// True unless it is stopped.
    pub(crate) fn is_forking(&self) -> bool {
        self.process.lock().is_some()
    }

    /// A new process in its own group, which serves this socket. `None` if the server is not ready, or has failed.
    pub(crate) fn fork(&self, slot_socket: &OwnedFd) -> Option<SlotProcess> {
        let request = || {
            let (mut status, child_end) = sockets::stream_pair()?;
            sockets::send_with_descriptor(&self.socket, &[0], slot_socket)?;
            sockets::send_with_descriptor(&self.socket, &[0], &child_end.into())?;
            status.set_read_timeout(Some(FORK_TIMEOUT))?;
            let id = read_number(&mut status)?;
            Ok::<_, io::Error>(SlotProcess::Forked { id: id as u32, socket: status, status: None })
        };
        let process = self.process.lock();
        let forked = (process.is_some() && self.is_ready.get() == Some(&true)).then(request)?;
        drop(process);
        forked.inspect_err(|_| self.stop()).ok()
    }

    /// Ends the forking. A server that is ready exits after its last child.
    pub(crate) fn stop(&self) {
        let Some(mut process) = self.process.lock().take() else { return };
        // Either call fails only if the server has exited.
        let _ = self.socket.shutdown(Shutdown::Both);
        if self.is_ready.get() != Some(&true) {
            let _ = process.kill();
        }
        // Without a thread, the server stays a zombie.
        let _ = std::thread::Builder::new().name("python-fork-server".to_owned()).spawn(move || process.wait());
    }
}

/// Decides whether a forked process gives way to one that imports its packages itself.
#[derive(Default)]
pub(crate) struct ForkState {
    is_outdated: AtomicBool,
    is_used: AtomicBool,
}

impl ForkState {
    /// Records that a setup call has changed the environment or the packages since the server's imports.
    pub(crate) fn mark_outdated(&self) {
        self.is_outdated.store(true, Ordering::Relaxed);
    }

    /// Records that the process runs a task, or a call that its successor would not repeat.
    pub(crate) fn mark_used(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// A process that is used stays: it may hold the state of those calls, and would have their libraries without a
    /// fork too.
    pub(crate) fn needs_replacement(&self) -> bool {
        self.is_outdated.load(Ordering::Relaxed) && !self.is_used.load(Ordering::Relaxed)
    }
}

/// A process that leads its group, with the methods of [`Child`].
pub(crate) enum SlotProcess {
    Spawned(Child),
    Forked { id: u32, socket: UnixStream, status: Option<ExitStatus> },
}

impl SlotProcess {
    pub(crate) fn id(&self) -> u32 {
        match self {
            SlotProcess::Spawned(child) => child.id(),
            SlotProcess::Forked { id, .. } => *id,
        }
    }

    /// `None` once it has exited, since its id may then be reused.
    pub(crate) fn live_pid(&mut self) -> Option<Pid> {
        matches!(self.try_wait(), Ok(None)).then(|| Pid::from_raw(self.id() as i32))?
    }

    pub(crate) fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.poll(false)
    }

    /// Kills it unless it has exited, and waits for that.
    pub(crate) fn kill_and_wait(&mut self) -> io::Result<ExitStatus> {
        if let Some(pid) = self.live_pid() {
            // It may be exiting right now.
            let _ = kill_process(pid, Signal::KILL);
        }
        self.poll(true)?.ok_or_else(|| ErrorKind::TimedOut.into())
    }

    fn poll(&mut self, waits: bool) -> io::Result<Option<ExitStatus>> {
        match self {
            SlotProcess::Spawned(child) if waits => child.wait().map(Some),
            SlotProcess::Spawned(child) => child.try_wait(),
            SlotProcess::Forked { status: Some(status), .. } => Ok(Some(*status)),
            SlotProcess::Forked { socket, status, .. } => {
                socket.set_nonblocking(!waits)?;
                *status = match read_number(socket) {
                    Ok(number) => Some(ExitStatus::from_raw(number)),
                    Err(error) if error.kind() == ErrorKind::WouldBlock => None,
                    // Nobody reports on a child whose server has died. Its keep-alive pipe kills it when it is dropped.
                    Err(_) => Some(ExitStatus::from_raw(Signal::KILL.as_raw())),
                };
                Ok(*status)
            }
        }
    }
}

fn read_number(socket: &mut UnixStream) -> io::Result<i32> {
    let mut bytes = [0; 4];
    socket.read_exact(&mut bytes).map(|()| i32::from_le_bytes(bytes))
}
