//! Worker plugins: setup calls that apply to all current and future workers until they are unregistered.
//!
//! A client changes the [registry], and then invalidates the workers' cached lists. A worker also invalidates its list
//! whenever it registers at a scheduler, since it may have missed a change. It [resyncs](sync) before its next task.
//!
//! A client may crash between the change and the invalidation. So it also invalidates before the change, while it
//! holds the registry's lock, and a worker that finds the lock held reads the registry again later.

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
    /// True if each call must include its task's key.
    pub(crate) needs_keys: bool,
    /// The call that removes the plugin from a process.
    pub(crate) teardown: PyValue,
}
