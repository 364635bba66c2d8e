//! The *origin* of a call: the job of the client for which it runs.
//!
//! A set-up call that fails concerns only the tasks of its own origin. The origin of a task is its job, except for a
//! subtask, whose job belongs to a node. So set-up calls and subtasks carry their origin in one more buffer, which the
//! pickle ignores. A worker of protocol 15 passes that buffer on like any other.

use starling_core::ids::JobId;
use starling_runtime::executor::current_task;

use crate::trailer::BUFFER_PREFIX as TRAILER_PREFIX;
use crate::value::PyValue;

const PREFIX: &[u8] = b"starling.origin";

/// The call with this origin. A large call, which has no buffers because it is an input, is unchanged.
pub(crate) fn attach(mut call: PyValue, origin: JobId) -> PyValue {
    if let Some(last) = call.pieces().last() {
        // The buffer of a trailer must stay the last one.
        let index = call.pieces().len() - usize::from(last.starts_with(TRAILER_PREFIX));
        call.insert_piece(index, [PREFIX, &origin.0.to_le_bytes()].concat().into());
    }
    call
}

/// Removes the origin from a call that has no trailer, and returns it.
pub(crate) fn detach(call: &mut PyValue) -> Option<JobId> {
    let origin = parse(call.pieces().last()?)?;
    call.split_off_last();
    Some(origin)
}

/// The origin that is attached to a call.
pub(crate) fn of(call: &PyValue) -> Option<JobId> {
    call.pieces().iter().skip(1).rev().take(2).find_map(|piece| parse(piece))
}

/// The origin of the task on this thread, which has this call.
pub(crate) fn of_current_task(call: &PyValue) -> Option<JobId> {
    of(call).or_else(|| Some(current_task()?.task.job))
}

fn parse(piece: &[u8]) -> Option<JobId> {
    Some(JobId(u32::from_le_bytes(piece.strip_prefix(PREFIX)?.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_call_is_unchanged_after_its_origin_is_detached() {
        let plain = PyValue::of(Bytes::from_static(b"call."));
        let mut call = attach(plain.clone(), JobId(7));
        assert_eq!((of(&plain), detach(&mut call)), (None, Some(JobId(7))));
        assert_eq!(call, plain);
    }

    #[test]
    fn the_origin_precedes_the_buffer_of_a_trailer() {
        let mut call = PyValue::of(Bytes::from_static(b"call."));
        call.insert_piece(1, Bytes::from_static(b"starling.trailerkey"));
        let call = attach(call, JobId(7));
        assert_eq!(of(&call), Some(JobId(7)));
        assert!(call.pieces()[2].starts_with(TRAILER_PREFIX));
    }
}
