//! Compatibility of built-in tasks, which may differ between releases during a rolling upgrade.
//!
//! A scheduler refuses a worker whose task functions differ from its own. Across protocol versions, only user-defined
//! tasks must match. The older node compares complete lists, so the newer node substitutes the peer's built-in tasks
//! for its own. A task fails on a worker that lacks it, with
//! [`UnknownKind`](starling_core::failure::FailureCause::UnknownKind).

use starling_core::wire::{KindInfo, PROTOCOL_VERSION};

/// The task list to compare with a peer's, on a link of this protocol. It is sorted by id if `ours` is.
pub fn kinds_to_compare(local_kinds: Vec<KindInfo>, peer_kinds: &[KindInfo], protocol: u32) -> Vec<KindInfo> {
    if protocol >= PROTOCOL_VERSION {
        return local_kinds;
    }
    let user_defined = local_kinds.into_iter().filter(|kind| !is_built_in(kind));
    let mut kinds: Vec<_> = user_defined.chain(peer_kinds.iter().filter(|kind| is_built_in(kind)).cloned()).collect();
    kinds.sort_by_key(|kind| kind.kind);
    kinds
}

fn is_built_in(kind: &KindInfo) -> bool {
    kind.name.starts_with("starling::") || kind.name.starts_with("starling_")
}

#[cfg(test)]
mod tests {
    use starling_runtime::task::kind_id;

    use super::*;
    use crate::{LinkRefusal, compare_kinds};

    /// The answer of a scheduler to a worker.
    fn compare(worker: &[&str], scheduler: &[&str], protocol: u32) -> Result<(), LinkRefusal> {
        let kind = |name: &&str| KindInfo { kind: kind_id(name, "", 0), name: (*name).into(), signature: "()".into() };
        let worker: Vec<_> = worker.iter().map(kind).collect();
        compare_kinds(&worker, &kinds_to_compare(scheduler.iter().map(kind).collect(), &worker, protocol))
    }

    #[test]
    fn built_in_tasks_may_differ_only_between_protocols() {
        let (worker, scheduler) = (["app::load", "starling::old"], ["app::load", "starling_arrays::new"]);
        assert_eq!(compare(&worker, &scheduler, PROTOCOL_VERSION - 1), Ok(()));
        assert!(compare(&worker, &scheduler, PROTOCOL_VERSION).is_err());
    }

    #[test]
    fn the_tasks_of_the_program_must_be_the_same_between_protocols_too() {
        let refusal = compare(&["app::load", "starling::old"], &["starlings::count"], PROTOCOL_VERSION - 1);
        let (only_worker, only_scheduler) = (vec!["app::load ()".into()], vec!["starlings::count ()".into()]);
        assert_eq!(refusal, Err(LinkRefusal::TasksDiffer { only_worker, only_scheduler }));
    }
}
