//! Decides which held arrays are split before a stage reads them.
//!
//! A task gets whole blocks. If it needs little of each, as when rows become columns or when a stencil looks over the
//! edge of its block, most of what it fetches is of no use. Then each block is first cut into pieces by the tasks that
//! need them. M blocks for N tasks make M + N values, and not M * N.

use std::collections::BTreeMap;

use starling_kernels::Dims;

use crate::source::{BlockKey, Slot};
use crate::stage::{Stage, position_of};
use crate::tasks::Splitting;

/// The blocks of a slot to split; `None` for those that no task needs.
pub(super) type SplitBlocks = Vec<Option<Splitting>>;

/// Decides for each slot of a stage, and prepares the stage for it. Tasks must save `saved_bytes` on average. Returns
/// the numbers of the slots to split, with their blocks.
pub(super) fn planned(stage: &mut Stage, saved_bytes: usize) -> Vec<(usize, SplitBlocks)> {
    for slot in wasteful(stage, saved_bytes) {
        stage.slots[slot].is_split = true;
    }
    if !stage.slots.iter().any(|slot| slot.is_split) {
        return Vec::new();
    }
    let counts = stage.counts();
    let mut needed: BTreeMap<BlockKey, (Dims, Dims)> = BTreeMap::new();
    for task in 0..stage.tasks() {
        let position = position_of(&counts, task);
        for key in stage.needs(task).into_iter().filter(|key| stage.is_split(key.0)) {
            let (first, last) = needed.entry(key).or_insert_with(|| (position.clone(), position.clone()));
            first.iter_mut().zip(&position).for_each(|(first, at)| *first = (*first).min(*at));
            last.iter_mut().zip(&position).for_each(|(last, at)| *last = (*last).max(*at));
        }
    }
    stage.sides = Dims::from_elem(1, counts.len());
    for (first, last) in needed.values() {
        let sides = first.iter().zip(last).map(|(first, last)| last - first + 1);
        stage.sides.iter_mut().zip(sides).for_each(|(side, own)| *side = (*side).max(own));
    }
    let split = stage.slots.iter().enumerate().filter(|(_, slot)| slot.is_split);
    let blocks = split.map(|(slot, Slot { grid, .. })| {
        let block = |block: usize| {
            let key = (slot as u32, block);
            needed.remove(&key).map(|(first, last)| Splitting { key, first, last })
        };
        (slot, (0..grid.count()).map(block).collect())
    });
    blocks.collect()
}

/// The slots of which tasks would fetch much more than they need.
fn wasteful(stage: &Stage, saved_bytes: usize) -> Vec<usize> {
    let sample = if stage.slots.is_empty() { Vec::new() } else { stage.sample() };
    let mut fetched = vec![(0, 0); stage.slots.len()];
    for task in &sample {
        let mut largest = vec![(0, 0); stage.slots.len()];
        for ((slot, _), taken) in stage.taken(*task) {
            let slot = slot as usize;
            fetched[slot].0 += taken.whole;
            fetched[slot].1 += taken.wanted;
            if taken.wanted > largest[slot].1 {
                largest[slot] = (taken.whole, taken.wanted);
            }
        }
        // The task runs where it finds most, and fetches the rest.
        for (fetched, largest) in fetched.iter_mut().zip(largest) {
            *fetched = (fetched.0 - largest.0, fetched.1 - largest.1);
        }
    }
    let is_wasteful = |(whole, wanted): (usize, usize)| {
        whole > wanted / 2 * 3 && whole.saturating_sub(wanted) > saved_bytes.saturating_mul(sample.len())
    };
    (0..fetched.len()).filter(|slot| is_wasteful(fetched[*slot])).collect()
}
