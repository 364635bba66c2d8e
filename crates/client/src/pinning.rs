//! Output pinning: lets a task declare that its output refers to state that lives on this node.

use std::sync::Arc;

use starling_core::ids::TaskId;
use starling_core::wire::PinKind;
use starling_core::worker::PinChange;
use starling_runtime::executor::current_task;

use crate::node_client::CurrentNode;

/// Forwards pin changes to a worker, ordered with its task completions. It does not block.
pub(crate) type PinListener = Arc<dyn Fn(PinChange) + Send + Sync>;

/// Pins an output to its worker. Dropping the pin signals that the state is gone: if the output is still needed, its
/// task is recomputed.
pub struct OutputPin {
    change: PinChange,
    listener: PinListener,
}

impl OutputPin {
    /// Pins the output of the task that runs on this thread. `None` outside of tasks.
    pub fn of_current_task(kind: PinKind) -> Option<OutputPin> {
        let (context, node) = current_task().zip(CurrentNode::get())?;
        let listener = Arc::clone(node.0.pin_listener.get()?);
        let change = PinChange { task: context.task, attempt: context.attempt, kind: Some(kind) };
        listener(change);
        Some(OutputPin { change, listener })
    }

    /// The task whose output is pinned.
    pub fn task(&self) -> TaskId {
        self.change.task
    }
}

impl Drop for OutputPin {
    fn drop(&mut self) {
        (self.listener)(PinChange { kind: None, ..self.change });
    }
}
