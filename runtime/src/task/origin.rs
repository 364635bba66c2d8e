//! The *origin* of a nested task: the job of the client whose task has submitted it, directly or through other tasks.
//!
//! All tasks of a node submit into one job, so only the origin tells whose work a nested task is. It follows the
//! arguments in the task's payload, where workers of 0.5.0 do not look. A task without one is its own job's work.

use std::cell::Cell;

use starling_core::ids::JobId;

/// The bytes between the arguments and the origin. They are random.
const ORIGIN_MARKER: [u8; 8] = *b"\x6d\xe2\x19\xb7\x40\x8c\xf3\x25";

thread_local!(static CURRENT: Cell<Option<JobId>> = const { Cell::new(None) });

/// The origin of the task that runs on this thread, if one does.
pub fn current_origin() -> Option<JobId> {
    CURRENT.get()
}

/// Sets the thread's origin until it is dropped.
pub(crate) struct OriginScope {
    outer: Option<JobId>,
}

impl OriginScope {
    pub(crate) fn enter(origin: JobId) -> OriginScope {
        OriginScope { outer: CURRENT.replace(Some(origin)) }
    }
}

impl Drop for OriginScope {
    fn drop(&mut self) {
        CURRENT.set(self.outer);
    }
}

/// Appends the current origin, if there is one, to the encoded arguments of a call.
pub(super) fn append_origin(payload: &mut Vec<u8>) {
    if let Some(origin) = current_origin() {
        payload.extend_from_slice(&ORIGIN_MARKER);
        payload.extend_from_slice(&origin.0.to_le_bytes());
    }
}

/// Reads the origin from the bytes behind a task's arguments.
pub(super) fn read_origin(behind_arguments: &[u8]) -> Option<JobId> {
    let job = behind_arguments.strip_prefix(&ORIGIN_MARKER)?.first_chunk()?;
    Some(JobId(u32::from_le_bytes(*job)))
}
