//! Demultiplexes the frames of a shared Python process to the threads of its tasks.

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
/// The time that a process with several tasks has to acknowledge the cancellation of one.
const CANCEL_ACK_TIMEOUT: Duration = Duration::from_secs(3);

/// Routes a process's frames to their tasks, once a dedicated thread reads the socket.
pub(crate) struct Router {
    /// The process as a client of the cluster.
    pub(crate) session: Arc<Session>,
    /// The threads of the tasks that run, by the tasks' numbers. `None` once the process has closed the socket.
    tasks: Mutex<Option<HashMap<u64, mpsc::Sender<Frame>>>>,
    /// True if the process had several tasks when it closed the socket.
    was_shared: AtomicBool,
    /// True once the node has killed a task of the process. The calls of its subtasks must not finish either.
    pub(crate) has_aborted_task: AtomicBool,
    /// The cancelled tasks that the process has not acknowledged yet.
    unacknowledged: Mutex<HashSet<u64>>,
}

impl Router {
    pub(crate) fn new(session: Arc<Session>) -> Router {
        Router {
            session,
            tasks: Mutex::new(Some(HashMap::new())),
            was_shared: AtomicBool::new(false),
            has_aborted_task: AtomicBool::new(false),
            unacknowledged: Mutex::default(),
        }
    }

    /// Subscribes to the frames of this task. The channel closes when the process exits.
    pub(crate) fn subscribe(&self, task: u64) -> mpsc::Receiver<Frame> {
        let (sender, frames) = mpsc::channel(FRAMES_MAX);
        match &mut *self.tasks.lock() {
            Some(tasks) => drop(tasks.insert(task, sender)),
            // The previous task has killed the process.
            None => self.was_shared.store(true, Ordering::Relaxed),
        }
        frames
    }

    /// True if a task runs or waits in the process.
    pub(crate) fn has_tasks(&self) -> bool {
        self.tasks.lock().as_ref().is_some_and(|tasks| !tasks.is_empty())
    }

    /// Discards further frames of this task. Returns the number of remaining tasks.
    pub(crate) fn unsubscribe(&self, task: u64) -> usize {
        self.tasks.lock().as_mut().map_or(0, |tasks| {
            tasks.remove(&task);
            tasks.len()
        })
    }

    /// Kills the process unless it soon acknowledges the cancellation of this task. No acknowledgement means that some
    /// task is holding the GIL, and would block all others.
    pub(crate) fn expect_cancel_ack(self: &Arc<Router>, task: u64, process: &Arc<Process>) -> io::Result<()> {
        self.unacknowledged.lock().insert(task);
        let (router, process) = (Arc::downgrade(self), Arc::downgrade(process));
        let watchdog = move || {
            std::thread::sleep(CANCEL_ACK_TIMEOUT);
            let is_unacknowledged = router.upgrade().is_some_and(|router| router.unacknowledged.lock().remove(&task));
            if is_unacknowledged && let Some(process) = process.upgrade() {
                // If this fails, the process has exited.
                let _ = process.kill();
            }
        };
        std::thread::Builder::new().name("python-cancel".to_owned()).spawn(watchdog).map(drop)
    }

    /// Delivers a frame to its task. Blocks while the task's queue is full.
    pub(crate) fn deliver(&self, frame: Frame) {
        self.unacknowledged.lock().remove(&frame.number);
        let sender = self.tasks.lock().as_ref().and_then(|tasks| tasks.get(&frame.number).cloned());
        if let Some(sender) = sender {
            // The task may have been cancelled meanwhile.
            let _ = sender.blocking_send(frame);
        }
    }

    /// Notifies all tasks that the process has closed the socket.
    pub(crate) fn close(&self) {
        let tasks = self.tasks.lock().take().unwrap_or_default();
        self.was_shared.fetch_or(tasks.len() > 1, Ordering::Relaxed);
        drop(tasks);
    }

    /// True if the process had several tasks when it exited, any of which may have crashed it.
    pub(crate) fn was_shared(&self) -> bool {
        self.was_shared.load(Ordering::Relaxed)
    }
}
