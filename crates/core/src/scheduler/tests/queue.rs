//! Property test of the ready queue.

use std::collections::BTreeSet;

use proptest::prelude::*;

use crate::ids::{JobId, TaskId};
use crate::scheduler::queue::ReadyQueue;
use crate::wire::Priority;

fn entry(order: u32) -> (Priority, TaskId) {
    (Priority { user: (order % 3) as i32, submission: 0, order }, TaskId::new(JobId(0), order))
}

proptest! {
    /// Compares random additions and removals with an ordered set.
    #[test]
    fn pop_returns_the_first_task_that_is_still_queued(steps in prop::collection::vec((0..3u8, 0..200u32), 1..600)) {
        let mut queue = ReadyQueue::default();
        let mut model: BTreeSet<(Priority, TaskId)> = BTreeSet::new();
        for (operation, order) in steps {
            let entry = entry(order);
            match operation {
                0 if !model.contains(&entry) => {
                    model.insert(entry);
                    queue.push(entry.0, entry.1);
                }
                1 if model.remove(&entry) => {
                    queue.mark_removed(|task| model.iter().any(|entry| entry.1 == task));
                }
                2 => {
                    let first = model.iter().next().copied();
                    prop_assert_eq!(queue.peek(|task| model.iter().any(|entry| entry.1 == task)), first);
                    prop_assert_eq!(queue.pop(|task| model.iter().any(|entry| entry.1 == task)), first);
                    first.map(|first| model.remove(&first));
                }
                _ => {}
            }
            prop_assert_eq!(queue.len(), model.len());
        }
        let rest = queue.drain(|task| model.iter().any(|entry| entry.1 == task));
        prop_assert_eq!(rest, model.iter().map(|entry| entry.1).collect::<Vec<_>>());
    }
}
