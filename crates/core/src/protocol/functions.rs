//! The functions of nodes that run different builds.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::failure::FailureCause;
use crate::ids::KindId;
use crate::wire::KindInfo;

/// How the functions of a worker differ from those of the scheduler's binary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KindDifference {
    /// The functions that only the scheduler has.
    pub missing: Vec<KindId>,
    /// The functions that only the worker has.
    pub extra: Vec<KindInfo>,
}

impl KindDifference {
    /// Compares two lists of functions.
    pub fn between(mut worker_kinds: Vec<KindInfo>, scheduler_kinds: &[KindInfo]) -> KindDifference {
        let ids = |kinds: &[KindInfo]| kinds.iter().map(|info| info.kind).collect::<BTreeSet<KindId>>();
        let (worker_ids, scheduler_ids) = (ids(&worker_kinds), ids(scheduler_kinds));
        worker_kinds.retain(|info| !scheduler_ids.contains(&info.kind));
        KindDifference { missing: scheduler_ids.difference(&worker_ids).copied().collect(), extra: worker_kinds }
    }

    /// True if both have the same functions.
    pub fn is_empty(&self) -> bool {
        self.missing.is_empty() && self.extra.is_empty()
    }
}

/// True if the function of this name is one of Starling's own.
pub fn is_built_in(name: &str) -> bool {
    name.starts_with("starling::") || name.starts_with("starling_")
}

/// The words in the error of a built-in task that calls a function which its worker lacks. The released
/// [`FailureCause`] cannot grow, and workers of protocol 14 report a missing closure with these words too.
const NOT_IN_BINARY: &str = "is not in the worker's binary";

/// True for the failure of [`missing_inner_function`], and for its equivalents in protocol 14.
pub fn lacks_inner_function(cause: &FailureCause) -> bool {
    matches!(cause, FailureCause::Error { message, .. } if message.contains(NOT_IN_BINARY))
}

/// The failure of a built-in task that calls this function or closure, which its worker lacks. The client replaces the
/// id by the name.
pub fn missing_inner_function(kind: KindId) -> FailureCause {
    let message = format!("the function {kind:?} {NOT_IN_BINARY}: start a worker from the program that submits it");
    FailureCause::Error { message, sources: Vec::new() }
}

/// The failure of a built-in task whose closure has another type of items on its worker than in its client. Like
/// [`missing_inner_function`], it makes the scheduler try another build.
pub fn other_item_type(closure: &str, type_name: &str, conflict: &str) -> FailureCause {
    let message = format!(
        "the client's layout of {type_name}, the items of {closure}, {NOT_IN_BINARY} ({conflict}): restart the workers \
         with the client's build"
    );
    FailureCause::Error { message, sources: Vec::new() }
}
