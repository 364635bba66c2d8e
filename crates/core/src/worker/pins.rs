//! Pinned outputs: handles to state that lives on this worker. They are reported to each new scheduler.

use crate::ids::{Attempt, TaskId};
use crate::protocol::{WorkerEffects, WorkerMessage};
use crate::wire::PinKind;

use super::Worker;

/// The creation or loss of the state that a pinned output refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PinChange {
    /// The task, which still runs when its pin starts.
    pub task: TaskId,
    /// The attempt that created the state.
    pub attempt: Attempt,
    /// `None` if the state is gone.
    pub kind: Option<PinKind>,
}

impl Worker {
    /// Handles a change of a pin. An output whose state is gone is dropped.
    pub(super) fn on_pin_change(&mut self, PinChange { task, attempt, kind }: PinChange, effects: &mut WorkerEffects) {
        let message = match kind {
            Some(kind) => {
                self.pins.insert(task, (attempt, kind));
                WorkerMessage::Pin { task, kind: Some(kind) }
            }
            None if self.pins.get(&task).is_none_or(|(pinned, _)| *pinned != attempt) => return,
            None => {
                self.pins.remove(&task);
                if let Some(output) = self.memory.get_mut(&task) {
                    output.is_released = true;
                    self.free_if_released(task, effects);
                }
                WorkerMessage::Pin { task, kind: None }
            }
        };
        effects.extend(self.is_registered.then_some(message));
    }

    pub(super) fn report_pins(&self, effects: &mut WorkerEffects) {
        let pinned = self.pins.iter().map(|(&task, &(_, kind))| WorkerMessage::Pin { task, kind: Some(kind) });
        effects.extend(pinned);
    }
}
