//! Scheduling rules that depend on the protocol version, so that a recording replays under the rules that produced it.

use crate::wire::PROTOCOL_VERSION;

/// The rules of one protocol.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    /// True if a task with only common inputs is a root.
    pub(super) has_common_inputs: bool,
    /// True if a task's only input may be common even if it is large.
    pub(super) has_large_common_inputs: bool,
    /// True if submissions are ordered for shared outputs too, and chains across submissions are followed.
    pub(super) orders_for_memory: bool,
    /// True if a label that has not run yet counts as unknown, and not as an average task of its function.
    pub(super) estimates_labels_separately: bool,
    /// True if a task whose process has ended runs again.
    pub(super) retries_after_process_exit: bool,
    /// True if jobs of equal priority share the threads. Otherwise the earlier submission goes first.
    pub(super) uses_fair_share: bool,
    /// True if the task limit is waived for a client that has too few tasks to use its fair share.
    pub(super) admits_by_share: bool,
    /// True if the cancellation of a job keeps the cancellations of its client's other tasks in the backlog.
    pub(super) keeps_cancellations: bool,
    /// True if an exact worker name takes precedence over a matching prefix of another worker's id.
    pub(super) prefers_exact_names: bool,
    /// True if retries avoid the workers on which they have failed, and workers that keep failing are quarantined.
    pub(super) retries_elsewhere: bool,
    /// True if placement ignores a small input that very many workers hold.
    pub(super) ignores_widespread_inputs: bool,
    /// True if a short number in a worker restriction is only a name, and never a prefix of an id.
    pub(super) takes_numbers_as_names: bool,
    /// True if a task from the ledger whose function this binary lacks waits for a worker that has it.
    pub(super) waits_for_missing_functions: bool,
    /// True if workers are told to [finish the calls](super::finishing) of unneeded tasks. The orders of earlier
    /// protocols, which did so for some tasks, influenced no decision and are not reproduced.
    pub(super) finishes_unneeded_calls: bool,
    /// True if the task of an actor fails once its [pinned](super::pins) state is lost, unless it has a name.
    pub(super) fails_lost_actors: bool,
}

impl Rules {
    pub(super) fn for_protocol(version: u32) -> Rules {
        Rules {
            has_common_inputs: version >= 7,
            has_large_common_inputs: version >= 10,
            orders_for_memory: version >= 10,
            estimates_labels_separately: version >= 10,
            retries_after_process_exit: version >= 10,
            uses_fair_share: version >= 10,
            admits_by_share: version >= 10,
            keeps_cancellations: version >= 10,
            prefers_exact_names: version >= 10,
            retries_elsewhere: version >= 11,
            ignores_widespread_inputs: version >= 11,
            takes_numbers_as_names: version >= 14,
            waits_for_missing_functions: version >= 15,
            finishes_unneeded_calls: version >= 16,
            fails_lost_actors: version >= 16,
        }
    }
}

impl Default for Rules {
    fn default() -> Rules {
        Rules::for_protocol(PROTOCOL_VERSION)
    }
}
