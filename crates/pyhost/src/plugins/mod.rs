//! Plugins: set-up calls that hold for all workers, also for later ones, until they are unregistered.
//!
//! Clients change the [registry], and then tell the workers that their lists are outdated. A worker also assumes that
//! whenever it registers at a scheduler, since it may have missed a change. It [catches up](sync) before its next task.
//!
//! A client may end between these two steps. So it also tells the workers before the change, while it has the registry's
//! lock, and a worker that finds the lock taken reads again later.

#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
pub(crate) mod registry;
pub(crate) mod sync;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::value::PyValue;

/// A registered plugin, without the call that sets it up, which may be large.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plugin {
    pub(crate) name: String,
    /// Differs for each registration of a name.
    pub(crate) id: String,
    /// Environment variables with which processes start.
    pub(crate) environment: BTreeMap<String, String>,
    /// True if calls have to bring the keys of their tasks.
    pub(crate) needs_keys: bool,
    /// The call that removes the plugin from a process.
    pub(crate) teardown: PyValue,
}
