//! Reads the end of a call's trailer, which Python's `_protocol/task_keys.py` describes.

use std::sync::Arc;

use crate::value::PyValue;

/// The beginning of a buffer that was added for the trailer.
pub(crate) const BUFFER_PREFIX: &[u8] = b"starling.trailer";
const HAS_PICKLE: u8 = b'p';
const HAS_TIME_LIMIT: u8 = b't';
const IS_OBSERVED: u8 = b'k';
/// The flags of a task that may be speculated, without and with counted steps.
const SPECULATIVE: [u8; 2] = [2, 3];

/// Identifies the tasks that take about the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SiblingGroup(u32);

/// What a call says about how it may be run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Trailer {
    pub(crate) has_time_limit: bool,
    /// `Some` if a second copy of the task may run.
    pub(crate) siblings: Option<SiblingGroup>,
}

impl Trailer {
    pub(crate) fn of(call: &PyValue, inputs: &[Arc<PyValue>]) -> Trailer {
        // A large call comes as the last input.
        let pieces = inputs.last().filter(|_| call.pieces().is_empty()).map_or(call.pieces(), |call| call.pieces());
        // The other buffers are the user's data, unless one was added for the trailer.
        let own = pieces.last().filter(|piece| piece.starts_with(BUFFER_PREFIX)).or(pieces.first());
        let trailer = match own.map_or(&[][..], |piece| &piece[..]) {
            [inner @ .., _, _, _, _, IS_OBSERVED] => inner,
            trailer => trailer,
        };
        let [body @ .., _, _, _, _, marker @ (HAS_PICKLE | HAS_TIME_LIMIT)] = trailer else {
            return Trailer::default();
        };
        let siblings = match body {
            [.., a, b, c, d, flags] if SPECULATIVE.contains(flags) => {
                Some(SiblingGroup(u32::from_le_bytes([*a, *b, *c, *d])))
            }
            _ => None,
        };
        Trailer { has_time_limit: *marker == HAS_TIME_LIMIT, siblings }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn call(bytes: &'static [u8]) -> PyValue {
        PyValue::of(Bytes::from_static(bytes))
    }

    #[test]
    fn a_time_limit_is_found_in_observed_and_large_calls() {
        let has_limit = |call, inputs: &[Arc<PyValue>]| Trailer::of(&call, inputs).has_time_limit;
        assert!(!has_limit(call(b"call.key\x03\0\0\0s"), &[]));
        assert!(has_limit(call(b"call.key.\x04\0\0\0t\x09\0\0\0k"), &[]));
        assert!(has_limit(PyValue::default(), &[Arc::new(call(b"call.key.\x04\0\0\0t"))]));
    }

    #[test]
    fn only_a_flagged_call_has_siblings() {
        let calls: [&[u8]; 5] = [
            b"call.key.\x07\0\0\0\x02\x09\0\0\0p",
            b"call.key.\x07\0\0\0\x01\x09\0\0\0p",
            b"call.key.\x04\0\0\0p",
            b"call.\x07\0\0\0\x02\x05\0\0\0s",
            b"",
        ];
        let siblings = calls.map(|bytes| Trailer::of(&call(bytes), &[]).siblings);
        assert_eq!(siblings, [Some(SiblingGroup(7)), None, None, None, None]);
    }
}
