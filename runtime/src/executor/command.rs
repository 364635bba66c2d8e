//! Subprocesses that are killed when their task is cancelled.
//!
//! A thread cannot be killed, but a process can. A task that waits for a subprocess therefore stops as soon as it is
//! cancelled, and leaves no orphans. Each command runs in its own process group, which includes its descendants.

use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::panic::resume_unwind;
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus, Output, Stdio};
use std::sync::Arc;
use std::thread;

use parking_lot::{Mutex, MutexGuard};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};

use super::claim::Cancellation;

/// A command's process group, identified by its leader. `None` once the leader is reaped, since the pid may be reused.
#[derive(Debug)]
pub(super) struct CommandGroup(Mutex<Option<Pid>>);

// Unwind safety is part of the public API, and the locks of `parking_lot` lack it.
impl std::panic::RefUnwindSafe for CommandGroup {}

impl CommandGroup {
    fn lock(&self) -> MutexGuard<'_, Option<Pid>> {
        self.0.lock()
    }

    /// Kills all processes of the group.
    pub(super) fn kill(&self) {
        let leader = self.lock();
        if let Some(leader) = *leader {
            // An error means that the whole group has just exited.
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

/// A running subprocess that is killed when its task is cancelled, times out or finishes.
///
/// Its descendants are killed too, unless they have left its process group, as daemons do. If the node is killed, they
/// all keep running. A subprocess spawned outside the task's own thread is killed only when this value is dropped.
#[derive(Debug)]
pub struct TaskChild {
    child: Child,
    group: Arc<CommandGroup>,
    task: Cancellation,
}

impl TaskChild {
    /// Spawns a command. As with [`Command::spawn`], it inherits stdin, stdout and stderr by default.
    pub fn spawn(command: &mut Command) -> io::Result<TaskChild> {
        let child = command.process_group(0).spawn()?;
        let group = Arc::new(CommandGroup(Mutex::new(Some(Pid::from_child(&child)))));
        let task = Cancellation::current();
        task.register_command(&group);
        Ok(TaskChild { child, group, task })
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Takes the command's stdin, if it is piped.
    pub fn take_stdin(&mut self) -> Option<ChildStdin> {
        self.child.stdin.take()
    }

    /// Takes the command's stdout, if it is piped.
    pub fn take_stdout(&mut self) -> Option<ChildStdout> {
        self.child.stdout.take()
    }

    /// Takes the command's stderr, if it is piped.
    pub fn take_stderr(&mut self) -> Option<ChildStderr> {
        self.child.stderr.take()
    }

    /// Closes stdin and waits for the command to exit. If the task is cancelled meanwhile, this does not return: the
    /// task's stack is unwound, as in [`block_on`](super::block_on).
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.wait_for_exit();
        self.task.stop_if_cancelled();
        status
    }

    /// Waits like [`wait`](Self::wait), and returns what the command has written into pipes that were not taken.
    pub fn wait_with_output(mut self) -> io::Result<Output> {
        drop(self.take_stdin());
        let (stdout, stderr) = (self.take_stdout(), self.take_stderr());
        // Read both pipes concurrently: a command that has filled one of them blocks.
        let (stdout, stderr) = thread::scope(|scope| {
            let stderr_reader = thread::Builder::new().spawn_scoped(scope, || read_to_end(stderr))?;
            let stdout = read_to_end(stdout);
            match stderr_reader.join() {
                Ok(stderr) => io::Result::Ok((stdout, stderr)),
                Err(panic) => resume_unwind(panic),
            }
        })?;
        let status = self.wait()?;
        Ok(Output { status, stdout: stdout?, stderr: stderr? })
    }

    fn wait_for_exit(&mut self) -> io::Result<ExitStatus> {
        drop(self.take_stdin());
        let leader = *self.group.lock();
        if let Some(leader) = leader {
            // Do not reap the process yet, so that its pid stays valid for killing the group. Errors recur below.
            let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            let _ = retry_on_intr(|| waitid(WaitId::Pid(leader), options));
        }
        let mut leader = self.group.lock();
        *leader = None;
        self.child.wait()
    }
}

impl Drop for TaskChild {
    fn drop(&mut self) {
        self.group.kill();
        // An error means that there is no process to wait for.
        let _ = self.wait_for_exit();
        self.task.release(&self.group);
    }
}

/// Reads a pipe to its end, if there is one.
fn read_to_end(pipe: Option<impl Read>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        pipe.read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

/// Runs a command without stdin to completion, and returns its output. Unlike with [`Command::output`], the command is
/// killed when its task is cancelled. To supply input, use [`TaskChild`].
///
/// ```
/// # use std::process::Command;
/// # use starling_runtime::executor::run_command;
/// # fn main() -> std::io::Result<()> {
/// let output = run_command(Command::new("echo").arg("hello"))?;
/// assert_eq!(output.stdout, b"hello\n");
/// # Ok(())
/// # }
/// ```
pub fn run_command(command: &mut Command) -> io::Result<Output> {
    let command = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    TaskChild::spawn(command)?.wait_with_output()
}

#[cfg(test)]
mod tests {
    use rustix::process::test_kill_process;

    use super::*;

    #[test]
    fn a_command_reports_its_exit_status() {
        let output = run_command(Command::new("sh").args(["-c", "exit 3"])).unwrap();
        assert_eq!(output.status.code(), Some(3));
    }

    #[test]
    fn a_dropped_command_is_killed() {
        let child = TaskChild::spawn(Command::new("sleep").arg("600")).unwrap();
        let process = Pid::from_child(&child.child);
        drop(child);
        assert!(test_kill_process(process).is_err());
    }
}
