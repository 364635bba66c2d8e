//! The actix system that a program's own actors see as `System::current()`.
//!
//! `System::stop` is actix's usual way to end a program, and it stops all arbiters of the system at once. So this system
//! has none of the node's threads, and only runs the program's system services. Its end asks the node to shut down, which
//! lets the actors finish their messages first.

use std::io;
use std::thread::JoinHandle;

use actix::{Arbiter, ArbiterHandle, System};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::node_has_stopped;

/// The system starts with the program's first actor.
#[derive(Default)]
pub(super) struct ProgramSystem {
    running: Mutex<Option<RunningSystem>>,
    /// Set when the node is dropped, which ends the dedicated threads.
    is_closed: watch::Sender<bool>,
    /// The exit code, once the system has ended.
    exit_code: watch::Sender<Option<i32>>,
}

struct RunningSystem {
    systems: Systems,
    thread: JoinHandle<()>,
}

/// What a new thread for the program's actors needs.
#[derive(Clone)]
pub(super) struct Systems {
    pub(super) program: System,
    /// A system that does not run. An arbiter must register with one, and deregisters with the one that is current at its
    /// end. A running system would therefore keep the arbiter's handle for ever.
    detached: System,
    is_closed: watch::Receiver<bool>,
}

impl ProgramSystem {
    /// Starts the system at the first call.
    pub(super) fn systems(&self) -> io::Result<Systems> {
        let mut running = self.running.lock();
        if *self.is_closed.borrow() {
            return Err(node_has_stopped());
        }
        if let Some(running) = &*running {
            return Ok(running.systems.clone());
        }
        Ok(running.insert(self.start()?).systems.clone())
    }

    fn start(&self) -> io::Result<RunningSystem> {
        let (ready, started) = std::sync::mpsc::sync_channel(1);
        let (is_closed, exit_code) = (self.is_closed.subscribe(), self.exit_code.clone());
        let thread = std::thread::Builder::new().name("actors-system".into()).spawn(move || {
            drop(System::new());
            let detached = System::current();
            let runner = System::new();
            if ready.send(Systems { program: System::current(), detached, is_closed }).is_ok() {
                exit_code.send_replace(Some(runner.run_with_code().unwrap_or(1)));
            }
        })?;
        let systems =
            started.recv().map_err(|_| io::Error::other("the actix system of the actors cannot be started"))?;
        Ok(RunningSystem { systems, thread })
    }

    /// Waits until the system has ended, and returns its exit code.
    pub(super) async fn wait_for_exit(&self) -> i32 {
        let mut exit_code = self.exit_code.subscribe();
        // The sender lives as long as `self`.
        exit_code.wait_for(Option::is_some).await.ok().and_then(|code| *code).unwrap_or_default()
    }

    /// Ends the dedicated threads, and waits for the end of the system services.
    pub(super) fn close(&self) {
        self.is_closed.send_replace(true);
        let running = self.running.lock().take();
        let Some(RunningSystem { systems, thread }) = running else { return };
        systems.program.stop();
        // A system service may drop the node, and would wait for itself.
        if thread.thread().id() != std::thread::current().id() {
            // The panic hook has reported a panic.
            let _ = thread.join();
        }
    }
}

impl Systems {
    /// Starts an arbiter that sees the program's system, but ends only with the node. This thread must have a system.
    pub(super) fn start_arbiter(self, create: impl FnOnce() -> io::Result<Arbiter>) -> io::Result<ArbiterHandle> {
        let Systems { program, detached, mut is_closed } = self;
        let own_system = System::current();
        System::set_current(detached);
        let arbiter = create();
        System::set_current(own_system);
        let arbiter = arbiter?.handle();
        arbiter.spawn(async move {
            System::set_current(program);
            // An error means that the node is gone, too.
            let _ = is_closed.wait_for(|is_closed| *is_closed).await;
            Arbiter::current().stop();
        });
        Ok(arbiter)
    }
}
