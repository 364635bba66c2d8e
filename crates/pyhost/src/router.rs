//! The way from the socket of a process that several tasks may share to their threads.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::frame::Frame;
use crate::process::Process;
use crate::session::Session;

/// The number of frames that may wait for the thread that runs a task.
const FRAMES_MAX: usize = 16;
/// The time that a process with several tasks has to answer the cancellation of one.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// Passes on what a process says about its tasks, once a thread of its own reads the socket.
pub(crate) struct Router {
    /// The process as a client of the cluster.
    pub(crate) session: Arc<Session>,
    /// The threads of the tasks that run, by the tasks' numbers. `None` once the process has closed the socket.
    tasks: Mutex<Option<HashMap<u64, mpsc::Sender<Frame>>>>,
    /// True if the process had several tasks when it closed the socket.
    was_shared: AtomicBool,
    /// The tasks that were given up, until the process has answered that.
    unanswered: Mutex<HashSet<u64>>,
}

impl Router {
    pub(crate) fn new(session: Arc<Session>) -> Router {
        Router {
            session,
            tasks: Mutex::new(Some(HashMap::new())),
            was_shared: AtomicBool::new(false),
            unanswered: Mutex::default(),
        }
    }

    /// The frames about the task with this number. They end when the process does.
    pub(crate) fn follow(&self, task: u64) -> mpsc::Receiver<Frame> {
        let (sender, frames) = mpsc::channel(FRAMES_MAX);
        match &mut *self.tasks.lock() {
            Some(tasks) => drop(tasks.insert(task, sender)),
            // The task before this one has ended the process.
            None => self.was_shared.store(true, Ordering::Relaxed),
        }
        frames
    }

    /// True if a task runs or waits in the process.
    pub(crate) fn has_tasks(&self) -> bool {
        self.tasks.lock().as_ref().is_some_and(|tasks| !tasks.is_empty())
    }

    /// Drops what is said about this task from now on. Returns the number of the others.
    pub(crate) fn forget(&self, task: u64) -> usize {
        self.tasks.lock().as_mut().map_or(0, |tasks| {
            tasks.remove(&task);
            tasks.len()
        })
    }

    /// Ends the process unless it soon says something about this task, which is given up. If it cannot, some task does
    /// not let go of the GIL, and would hold up all others.
    pub(crate) fn expect_answer(self: &Arc<Router>, task: u64, process: &Arc<Process>) -> io::Result<()> {
        self.unanswered.lock().insert(task);
        let (router, process) = (Arc::downgrade(self), Arc::downgrade(process));
        let watch = move || {
            std::thread::sleep(ANSWER_MAX);
            let is_silent = router.upgrade().is_some_and(|router| router.unanswered.lock().remove(&task));
            if is_silent && let Some(process) = process.upgrade() {
                // If this fails, the process has ended.
                let _ = process.end();
            }
        };
        std::thread::Builder::new().name("python-cancel".to_owned()).spawn(watch).map(drop)
    }

    /// Hands a frame to its task. Waits while that has many.
    pub(crate) fn pass(&self, frame: Frame) {
        self.unanswered.lock().remove(&frame.number);
        let sender = self.tasks.lock().as_ref().and_then(|tasks| tasks.get(&frame.number).cloned());
        if let Some(sender) = sender {
            // The task may have been given up meanwhile.
            let _ = sender.blocking_send(frame);
        }
    }

    /// Tells all tasks that the process has closed the socket.
    pub(crate) fn close(&self) {
        let tasks = self.tasks.lock().take().unwrap_or_default();
        self.was_shared.fetch_or(tasks.len() > 1, Ordering::Relaxed);
        drop(tasks);
    }

    /// True if the process had several tasks when it ended, each of which may have ended it.
    pub(crate) fn was_shared(&self) -> bool {
        self.was_shared.load(Ordering::Relaxed)
    }
}
