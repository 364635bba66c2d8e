//! Describes this program's build, so that the scheduler can run a client's tasks with the client's code.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use starling_core::ids::KindId;
use starling_core::protocol::{BuildId, BuildInfo};

use super::{FNV_OFFSET, TaskDef, fnv1a};
use crate::os::executable;

/// Marks a function as the user's, in contrast to Starling's built-in ones. Written by the macros.
pub struct UserFunction {
    /// The function.
    pub def: &'static TaskDef,
    /// The hash of the function's parameters and body. `None` if bodies are not compared.
    pub body: Option<u64>,
}

inventory::collect!(UserFunction);

static BUILD: OnceLock<BuildInfo> = OnceLock::new();

/// The build of this program. `None` if the program has only built-in tasks, for which builds do not matter.
///
/// The first call reads the executable's headers, on a thread that may block.
pub async fn this_build() -> Option<&'static BuildInfo> {
    inventory::iter::<UserFunction>().next()?;
    if BUILD.get().is_none() {
        // An error means that the runtime is shutting down. The build is then described below.
        let _ = tokio::task::spawn_blocking(|| BUILD.get_or_init(describe)).await;
    }
    Some(BUILD.get_or_init(describe))
}

fn describe() -> BuildInfo {
    let functions = inventory::iter::<UserFunction>().map(|function| (function.def.kind(), function.body)).collect();
    let executable = executable::identity().unwrap_or_else(|error| {
        tracing::warn!(%error, "the executable cannot be read, so builds are told apart only by their tasks");
        Vec::new()
    });
    BuildInfo { id: build_id(&executable, &functions), functions }
}

/// The functions are part of the id, because they may come from a shared library rather than from the executable.
fn build_id(executable: &[u8], functions: &BTreeMap<KindId, Option<u64>>) -> BuildId {
    let mut hash = fnv1a(FNV_OFFSET, executable);
    for (kind, body) in functions {
        hash = fnv1a(hash, &kind.0.to_le_bytes());
        hash = fnv1a(hash, &body.unwrap_or_default().to_le_bytes());
    }
    BuildId(hash)
}
