//! Outputs that stand for state on this worker. Each scheduler is told of them.

use crate::ids::{Attempt, TaskId};
use crate::wire::{FromWorker, PinKind};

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
    pub fn change_pin(&mut self, PinChange { task, attempt, kind }: PinChange, effects: &mut Vec<Effect>) {
        let message = match kind {
            Some(kind) => {
                self.pins.insert(task, (attempt, kind));
                FromWorker::pin(task, Some(kind))
            }
            None if self.pins.get(&task).is_none_or(|(pinned, _)| *pinned != attempt) => return,
            None => {
                self.pins.remove(&task);
                if let Some(output) = self.memory.get_mut(&task) {
                    output.is_doomed = true;
                    self.free_if_doomed(task, effects);
                }
                FromWorker::pin(task, None)
            }
        };
        effects.extend(self.is_registered.then_some(Effect::ToScheduler(message)));
    }

    pub(super) fn report_pins(&self, effects: &mut Vec<Effect>) {
        let pinned = self.pins.iter().map(|(&task, &(_, kind))| FromWorker::pin(task, Some(kind)));
        effects.extend(pinned.map(Effect::ToScheduler));
    }
}
