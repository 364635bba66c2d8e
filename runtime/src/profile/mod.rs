//! An on-demand sampling profiler for the tasks running on a node.
//!
//! A thread samples each running task at 100 Hz. In-process tasks are sampled from their threads' stacks, and tasks
//! that run in other processes through [`ForeignTasks`].
//!
//! **Deferred unwinding.** Unwinding inside a signal handler can crash or deadlock if it interrupts the allocator or
//! code with bad unwind tables, and profiling must never endanger a worker. So the handler only copies the registers
//! and the used part of the stack. The sampler unwinds the copy on its own thread, with bounds-checked reads, and
//! symbolizes the addresses after the last sample.
//!
//! **Only running threads are signalled.** A signal makes some system calls, such as `poll`, fail with `EINTR` in user
//! code. A blocked thread therefore gets no signal, and its sample records only that it is waiting. A thread that
//! blocks just before the signal arrives may still be interrupted, but most calls then restart (`SA_RESTART`). A
//! process-wide timer would also interrupt the threads of tokio and actix, and would never see blocked tasks.
//!
//! **The signal** is SIGURG, which is otherwise unused and ignored by default, so a late one is harmless. If the
//! program has its own handler for it, the profile reports that and has no stacks.

mod report;
#[cfg_attr(not(all(target_os = "linux", target_arch = "x86_64")), path = "no_sampler.rs")]
mod sampler;
mod symbols;
mod threads;

use std::collections::HashMap;
use std::thread;
use std::time::{Duration, Instant};

use starling_core::ids::{KindId, NodeId};

pub use self::report::{Profile, ProfileStack, ProfileTable};
use self::sampler::StackSampler;
use self::symbols::SymbolCache;
pub use self::threads::TaskThreads;
pub(crate) use self::threads::in_task;
use crate::task::{TaskDef, Tasks};

/// The longest time for which tasks are sampled.
pub const DURATION_MAX: Duration = Duration::from_secs(30);
/// The maximum number of frames per stack. A deeper stack is truncated to its innermost frames.
pub const FRAMES_MAX: usize = 64;
/// The maximum number of distinct stacks in a profile. Further samples are counted without their frames.
pub const STACKS_MAX: usize = 10_000;

/// The sampling interval.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
/// The placeholder frame of a blocked task, for example one that waits for a disk or for other tasks.
const WAITING_FRAME: &str = "(waits)";
/// The reason why profiles have no stacks on other systems.
const NO_SAMPLER: &str = "stacks are sampled on x86-64 Linux only";

/// A kind of task whose code runs in other processes. The crate that has such tasks submits this to `inventory`.
pub struct ForeignTasks {
    /// The proxy task, which only waits for its process and is not sampled here.
    pub task: &'static TaskDef,
    /// Samples a node's tasks for a duration. Blocks until done.
    pub sample: fn(NodeId, Duration) -> Vec<ProfileStack>,
}

inventory::collect!(ForeignTasks);

/// The kinds of all [`ForeignTasks`].
#[doc(hidden)]
pub fn foreign_kinds() -> Vec<KindId> {
    inventory::iter::<ForeignTasks>().map(|tasks| tasks.task.kind()).collect()
}

/// Samples a node's tasks for `duration`, capped at [`DURATION_MAX`], and blocks until done. `threads` are the threads
/// of its executor.
pub fn sample(node: NodeId, threads: Option<&TaskThreads>, duration: Duration) -> Profile {
    let duration = duration.min(DURATION_MAX);
    let foreign: Vec<&'static ForeignTasks> = inventory::iter::<ForeignTasks>().collect();
    let kinds = foreign_kinds();
    thread::scope(|scope| {
        let handles: Vec<_> = foreign.iter().map(|tasks| scope.spawn(move || (tasks.sample)(node, duration))).collect();
        let mut stacks = threads.map_or_else(Vec::new, |threads| sample_threads(threads, &kinds, duration));
        for handle in handles {
            // A panic in a foreign sampler is printed, and loses only that sampler's stacks.
            stacks.extend(handle.join().unwrap_or_default());
        }
        Profile::of(stacks)
    })
}

/// The activity of a task in one sample.
#[derive(PartialEq, Eq, Hash)]
enum TaskActivity {
    Waiting,
    /// The addresses of the calls on the task's stack, the innermost first. Empty if they are not known.
    Running(Vec<u64>),
}

/// Samples the tasks on these threads, except those of the `foreign` kinds.
fn sample_threads(threads: &TaskThreads, foreign: &[KindId], duration: Duration) -> Vec<ProfileStack> {
    let mut sampler =
        if symbols::has_symbols() { StackSampler::start() } else { Err("the binary has no symbols".to_owned()) };
    let mut counts: HashMap<(KindId, TaskActivity), u64> = HashMap::new();
    let mut next = Instant::now();
    let deadline = next + duration;
    while next < deadline {
        for thread in threads.all() {
            // The thread cannot end while this is locked.
            let is_alive = thread.lock();
            let task = thread.task().filter(|(kind, _)| *is_alive && !foreign.contains(kind));
            let Some((kind, stack)) = task else { continue };
            let activity = match &mut sampler {
                _ if !thread.is_runnable() => TaskActivity::Waiting,
                Ok(sampler) => TaskActivity::Running(sampler.calls(thread.id(), stack)),
                Err(_) => TaskActivity::Running(Vec::new()),
            };
            let mut key = (kind, activity);
            if counts.len() >= STACKS_MAX && !counts.contains_key(&key) {
                key.1 = TaskActivity::Running(Vec::new());
            }
            *counts.entry(key).or_default() += 1;
        }
        next = (next + SAMPLE_INTERVAL).max(Instant::now());
        thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    let mut symbol_cache = SymbolCache::default();
    let stacks = counts.into_iter().map(|((kind, activity), samples)| {
        let frames = match (activity, &sampler) {
            (TaskActivity::Waiting, _) => vec![WAITING_FRAME.to_owned()],
            (TaskActivity::Running(_), Err(reason)) => vec![format!("({reason})")],
            (TaskActivity::Running(calls), Ok(_)) => symbol_cache.frames(&calls),
        };
        let function = Tasks::linked().get(kind).map_or("(unknown)", |task| task.def.name).to_owned();
        ProfileStack { function, frames, samples }
    });
    stacks.collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// Computes until it is told to stop.
    #[inline(never)]
    fn spin_until_stopped(should_stop: &AtomicBool) {
        while !should_stop.load(Ordering::Relaxed) {
            std::hint::spin_loop();
        }
    }

    /// Samples a thread on which `task` runs until it is told to stop. Returns the first stacks that are found.
    fn stacks_of(task: fn(&AtomicBool)) -> Vec<ProfileStack> {
        let (threads, should_stop) = (Arc::new(TaskThreads::default()), AtomicBool::new(false));
        thread::scope(|scope| {
            scope.spawn(|| {
                let _entered = threads.enter();
                in_task(KindId(1), || task(&should_stop));
            });
            let deadline = Instant::now() + Duration::from_secs(60);
            let stacks = loop {
                let stacks = sample_threads(&threads, &[], Duration::from_millis(50));
                if !stacks.is_empty() || Instant::now() > deadline {
                    break stacks;
                }
            };
            should_stop.store(true, Ordering::Relaxed);
            stacks
        })
    }

    #[test]
    fn a_running_function_appears_as_a_frame() {
        let stacks = stacks_of(spin_until_stopped);
        let is_named = |stack: &ProfileStack| stack.frames.iter().any(|frame| frame.ends_with("spin_until_stopped"));
        assert!(stacks.iter().any(is_named), "{stacks:?}");
    }

    #[test]
    fn the_frames_of_the_thread_itself_are_left_out() {
        let stacks = stacks_of(spin_until_stopped);
        let is_outside = |frame: &String| frame.contains("in_task") || frame.contains("std::thread");
        assert!(!stacks.iter().any(|stack| stack.frames.iter().any(is_outside)), "{stacks:?}");
    }

    #[test]
    fn a_sleeping_task_is_sampled_as_waiting() {
        let stacks = stacks_of(|should_stop| {
            while !should_stop.load(Ordering::Relaxed) {
                thread::sleep(Duration::from_millis(200));
            }
        });
        assert!(stacks.iter().any(|stack| stack.frames == [WAITING_FRAME]), "{stacks:?}");
    }

    #[test]
    fn foreign_tasks_are_not_sampled_here() {
        let threads = Arc::new(TaskThreads::default());
        let sampled = thread::scope(|scope| {
            let (started, started_rx) = std::sync::mpsc::sync_channel(0);
            let (stop, should_stop) = std::sync::mpsc::sync_channel::<()>(0);
            let threads = &threads;
            scope.spawn(move || {
                let _entered = threads.enter();
                in_task(KindId(1), || {
                    started.send(()).unwrap();
                    // It ends when the sender is dropped.
                    let _ = should_stop.recv();
                });
            });
            started_rx.recv().unwrap();
            let sampled = sample_threads(threads, &[KindId(1)], Duration::from_millis(20));
            drop(stop);
            sampled
        });
        assert_eq!(sampled, []);
    }
}
