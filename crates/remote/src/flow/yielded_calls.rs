//! The calls that have only yielded to tokio's scheduler, because their tasks had used up their budgets.
//!
//! Such a call must stay ahead of later calls of its own task, but not of other tasks. Under load some sender has nearly
//! always yielded, so a place in the [queue](super::call_queue) would take all senders off the path without a lock. A
//! yielded call therefore moves to the queue only if its task begins another call.

use std::hash::BuildHasher;
use std::task::Waker;

use rustc_hash::{FxBuildHasher, FxHashMap};

use crate::flow::call_queue::{Sender, Ticket};

/// The yielded calls, of which each task has at most one.
pub(super) struct YieldedCalls {
    calls: FxHashMap<Sender, (Ticket, Waker)>,
    /// The number of calls for each bit of `mask`.
    counts: [u32; u64::BITS as usize],
    mask: u64,
}

impl Default for YieldedCalls {
    fn default() -> YieldedCalls {
        YieldedCalls { calls: FxHashMap::default(), counts: [0; _], mask: 0 }
    }
}

impl YieldedCalls {
    /// A summary of the senders, for [`may_include`].
    pub(super) fn mask(&self) -> u64 {
        self.mask
    }

    /// The sender must have no other call here.
    pub(super) fn insert(&mut self, sender: Sender, ticket: Ticket, waker: Waker) {
        self.calls.insert(sender, (ticket, waker));
        let bit = bit_of(sender);
        self.counts[bit] += 1;
        self.mask |= 1 << bit;
    }

    pub(super) fn ticket_of(&self, sender: Sender) -> Option<Ticket> {
        self.calls.get(&sender).map(|(ticket, _)| *ticket)
    }

    pub(super) fn remove(&mut self, sender: Sender) -> Option<(Ticket, Waker)> {
        let call = self.calls.remove(&sender)?;
        let bit = bit_of(sender);
        self.counts[bit] -= 1;
        if self.counts[bit] == 0 {
            self.mask &= !(1 << bit);
        }
        Some(call)
    }
}

/// Returns false if the sender is certain to have none of the calls that `mask` summarizes.
#[inline]
pub(super) fn may_include(mask: u64, sender: Sender) -> bool {
    mask & (1 << bit_of(sender)) != 0
}

#[inline]
fn bit_of(sender: Sender) -> usize {
    (FxBuildHasher.hash_one(sender) % u64::from(u64::BITS)) as usize
}
