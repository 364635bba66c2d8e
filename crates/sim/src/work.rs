//! The simulated task kinds. A task hashes its payload and inputs into a number that the oracle can predict.

use std::sync::Arc;

use bytes::Bytes;
use starling_core::failure::FailureCause;
use starling_core::ids::KindId;
use starling_core::protocol::{BuildId, BuildInfo};
use starling_core::splitmix::mix;
use starling_core::wire::KindInfo;

/// Mixes its payload and inputs.
pub const MIX: KindId = KindId(1);
/// Always fails.
pub const FAIL: KindId = KindId(2);
/// Fails as often as its payload says, then mixes its payload and inputs.
pub const FLAKY: KindId = KindId(3);
/// Never ends, or ends long after its time limit of [`HANG_TIMEOUT_MS`].
pub const HANG: KindId = KindId(4);
/// A kind that no node has registered.
pub const UNKNOWN: KindId = KindId(99);

/// The time limit of tasks of the kind [`HANG`], in milliseconds.
pub const HANG_TIMEOUT_MS: u32 = 3;

/// The kinds that every node has registered.
pub fn kinds() -> Vec<KindInfo> {
    [(MIX, "mix"), (FAIL, "fail"), (FLAKY, "flaky"), (HANG, "hang")]
        .map(|(kind, name)| KindInfo { kind, name: name.to_owned(), signature: "fn(..) -> u64".to_owned() })
        .to_vec()
}

/// The build with this number. All builds have the same bodies, so they differ only in helper functions.
pub fn build(number: u64) -> Arc<BuildInfo> {
    let functions = kinds().into_iter().map(|info| (info.kind, Some(info.kind.0))).collect();
    Arc::new(BuildInfo { id: BuildId(number), functions })
}

/// The parameters of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Payload {
    /// Makes the result differ from that of every other task.
    pub salt: u64,
    /// The number of executions that fail before one succeeds, if the kind is [`FLAKY`].
    pub failures: u8,
    /// True if the completion message may carry the result.
    pub is_small: bool,
    /// True if the task has its client submit a nested task and waits for it.
    pub nests: bool,
    /// For a partial read: the part number, and the index of the first input to which it applies.
    pub input_part: Option<(u32, u32)>,
}

impl Payload {
    /// The encoded payload.
    pub fn encode(self) -> Bytes {
        let mut bytes = self.salt.to_le_bytes().to_vec();
        bytes.extend([self.failures, u8::from(self.is_small), u8::from(self.nests)]);
        for number in self.input_part.into_iter().flat_map(|(index, from)| [index, from]) {
            bytes.extend(number.to_le_bytes());
        }
        Bytes::from(bytes)
    }

    /// Decodes the payload of an assignment; `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Payload> {
        let (salt, rest) = bytes.split_first_chunk::<8>()?;
        let ([failures, is_small, nests], input_part) = rest.split_first_chunk::<3>()?;
        let input_part = match input_part.as_chunks::<4>() {
            ([], []) => None,
            // The arguments for the members of input sets may follow.
            ([index, from, ..], _) => Some((u32::from_le_bytes(*index), u32::from_le_bytes(*from))),
            _ => return None,
        };
        let salt = u64::from_le_bytes(*salt);
        Some(Payload { salt, failures: *failures, is_small: *is_small != 0, nests: *nests != 0, input_part })
    }

    /// The part number that the task reads of this input; `None` if it reads the entire value.
    pub fn part_at(self, input_index: usize) -> Option<u32> {
        self.input_part.filter(|(_, from)| input_index >= *from as usize).map(|(index, _)| index)
    }

    /// The value that the task reads of this input, given the input's entire value.
    pub fn take(self, input_index: usize, full_value: u64) -> u64 {
        self.part_at(input_index).map_or(full_value, |number| part(full_value, number))
    }
}

/// Part `number` of a value.
pub fn part(full_value: u64, number: u32) -> u64 {
    mix(full_value ^ u64::from(number).rotate_right(9))
}

/// The result of a successful task with these input values.
pub fn result(payload: Payload, inputs: &[u64]) -> u64 {
    inputs.iter().fold(mix(payload.salt), |sum, input| mix(sum.rotate_left(7) ^ input))
}

/// The size that the simulation assigns to a value, in bytes.
pub fn nbytes(value: u64) -> u64 {
    match value % 10 {
        0 => 0,
        1..=5 => value / 10 % 1_000,
        _ => value / 10 % 10_000_000,
    }
}

/// The error of a task that the plan makes fail.
pub fn failure() -> FailureCause {
    FailureCause::Error { message: "the task was made to fail".to_owned(), sources: vec!["by the plan".to_owned()] }
}

/// The error message of a full store.
pub fn store_full_message() -> String {
    "the store is full".to_owned()
}
