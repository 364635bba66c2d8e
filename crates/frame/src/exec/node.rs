//! Per-node query state (memory pool, spill disk, object stores), and a Tokio runtime for each task thread.

use std::cell::RefCell;
use std::sync::Arc;

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::runtime_env::RuntimeEnv;
use starling_client::CurrentNode;

use super::memory::FrameNode;

/// Calls `read` with the shared state of the node on which the current task runs.
pub(crate) fn with_node_state<T>(read: impl FnOnce(&FrameNode) -> Result<T>) -> Result<T> {
    let node =
        CurrentNode::get().ok_or_else(|| DataFusionError::Internal("a stage runs outside of a node".to_owned()))?;
    let state = node.extension(|| FrameNode::new(node.memory(), node.store()));
    read(Result::as_ref(&state).map_err(|error| DataFusionError::Execution(error.to_string()))?)
}

/// The runtime environment of the current task's node, with its stores of files.
pub(crate) fn node_runtime_env() -> Result<Arc<RuntimeEnv>> {
    with_node_state(|state| Ok(Arc::clone(&state.runtime)))
}

thread_local! {
    /// The runtime of the operators on this thread. It has no thread of its own, so that all work runs on the task's.
    static RUNTIME: RefCell<Option<tokio::runtime::Runtime>> = const { RefCell::new(None) };
}

/// Calls `run` with this thread's runtime. No Tokio task that `run` spawns outlives the call.
pub(crate) fn with_runtime<T>(run: impl FnOnce(&tokio::runtime::Runtime) -> T) -> Result<T> {
    let runtime = match RUNTIME.take() {
        Some(runtime) => runtime,
        None => tokio::runtime::Builder::new_current_thread().enable_all().build()?,
    };
    let outcome = run(&runtime);
    // Dropped operators abort their Tokio tasks, but these hold their resources until the runtime is polled or shut
    // down. A write waits for those resources before it finishes, so keeping the runtime could deadlock.
    if runtime.metrics().num_alive_tasks() == 0 {
        RUNTIME.set(Some(runtime));
    } else {
        // This drops the tasks at once, and does not wait for reads from a disk.
        runtime.shutdown_background();
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[test]
    fn an_aborted_task_holds_nothing_after_the_call() {
        let resource = Arc::new(());
        let task_resource = Arc::clone(&resource);
        let outcome = with_runtime(|runtime| {
            runtime.block_on(async {
                let spawned = tokio::spawn(async move {
                    pending::<()>().await;
                    drop(task_resource);
                });
                tokio::task::yield_now().await;
                spawned.abort();
            });
        });
        outcome.unwrap();
        assert_eq!(Arc::strong_count(&resource), 1);
    }
}
