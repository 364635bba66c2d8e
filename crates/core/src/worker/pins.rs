//! Outputs that stand for state on this worker. Each scheduler is told of them.

use crate::ids::{Attempt, TaskId};
use crate::protocol::{WorkerEffects, WorkerEvent, WorkerMessage};
use crate::wire::PinKind;

use super::{Effect, Worker};

/// The beginning or the end of the state for which an output stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PinChange {
    /// The task, which still runs when its pin begins.
    pub task: TaskId,
    /// The attempt that has made the state.
    pub attempt: Attempt,
    /// `None` if the state is gone.
    pub kind: Option<PinKind>,
}

impl Worker {
    /// Handles a change of a pin. An output whose state is gone is dropped.
    pub fn change_pin(&mut self, change: PinChange, effects: &mut Vec<Effect>) {
        self.apply_released(self.now, WorkerEvent::Pin(change), effects);
    }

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
                    output.is_doomed = true;
                    self.free_if_doomed(task, effects);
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
