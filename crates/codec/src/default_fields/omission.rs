//! Learns when one field could be left out of a message: it removes the field, and sees what the type puts there.

use std::panic::catch_unwind;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bytes::Bytes;
use ciborium::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::clock_values::may_show_current_time;
use crate::cbor;
use crate::field_model::{MARKER, Role, Witness};

/// The largest default that is remembered, in bytes.
const CONSTANT_BYTES_MAX: usize = 4 * 1024;
/// The number of messages that must confirm an empty default before it is trusted.
const CONFIRMATIONS_MIN: u32 = 64;
/// The CBOR of `None`, `false`, 0, 0.0, and an empty string, byte string, list and map.
const EMPTY_VALUES: [&[u8]; 8] = [b"\xf6", b"\xf4", b"\x00", b"\xf9\x00\x00", b"\x60", b"\x40", b"\x80", b"\xa0"];

/// When the type decodes the same value without a field.
pub(crate) enum Omission {
    /// The field is required, or its default varies.
    Never,
    /// The type ignores the field.
    Always,
    /// Whenever the field has this value.
    Constant(Constant),
    /// Experiments cannot tell whether the type reads the field.
    Unknown,
}

/// A default that has been the same so far. It may yet depend on the time or on other fields, so messages confirm it.
pub(crate) struct Constant {
    encoded: Box<[u8]>,
    /// True for one of the [`EMPTY_VALUES`]. Any other default is confirmed by every message that has it.
    is_empty: bool,
    confirmations: AtomicU32,
    is_refuted: AtomicBool,
}

/// [`reencode`] for one type.
pub(super) type ReencodeFn = fn(&[u8]) -> Option<Bytes>;

/// Decodes an altered message, and encodes the value again.
pub(super) fn reencode<T: Serialize + DeserializeOwned>(message: &[u8]) -> Option<Bytes> {
    // No program has written these bytes, so even a panic only means that they do not fit.
    catch_unwind(|| cbor::encode(&cbor::decode::<T>(message).ok()?).ok()).ok()?
}

impl Omission {
    /// Learns about the field whose value is the witness's target.
    pub(super) fn learn(witness: Witness, role: Role, reencode: ReencodeFn) -> Omission {
        if witness.has_varying_role() {
            Omission::Unknown
        } else if role != Role::Ignored {
            Constant::learn(&witness.isolate(), reencode).map_or(Omission::Never, Omission::Constant)
        } else if drops_marker(&witness, reencode) == Some(true) {
            Omission::Always
        } else {
            Omission::Unknown
        }
    }
}

/// A flattened value that takes anything looks as if it ignored its fields. Only its encoding shows that it keeps them.
fn drops_marker(witness: &Witness, reencode: ReencodeFn) -> Option<bool> {
    let marker = cbor::encode(&MARKER).ok()?;
    let copy = reencode(&witness.replace(Value::Float(MARKER)).encode()?)?;
    Some(!copy.windows(marker.len()).any(|window| marker == window))
}

impl Constant {
    fn learn(witness: &Witness, reencode: ReencodeFn) -> Option<Constant> {
        let without_field = witness.edit_entries(|entries, index| _ = entries.remove(index)).encode()?;
        let sample = || witness.find_target_in(&reencode(&without_field)?).map(Box::<[u8]>::from);
        let encoded = sample().filter(|encoded| encoded.len() <= CONSTANT_BYTES_MAX)?;
        if sample()? != encoded || may_show_current_time(&cbor::decode(&encoded).ok()?) {
            return None;
        }
        let is_empty = EMPTY_VALUES.contains(&&*encoded);
        Some(Constant { encoded, is_empty, confirmations: AtomicU32::new(0), is_refuted: AtomicBool::new(false) })
    }

    pub(super) fn matches(&self, value: &[u8]) -> bool {
        *self.encoded == *value && !self.is_refuted.load(Ordering::Relaxed)
    }

    pub(super) fn needs_confirmation(&self) -> bool {
        !self.is_empty || self.confirmations.load(Ordering::Relaxed) < CONFIRMATIONS_MIN
    }

    /// Notes that the type has filled in this value again.
    pub(super) fn confirm(&self) {
        if self.confirmations.load(Ordering::Relaxed) < CONFIRMATIONS_MIN {
            self.confirmations.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Notes that the type has refused a message without its default fields, of which this was one.
    pub(super) fn doubt(&self) {
        self.confirmations.store(0, Ordering::Relaxed);
    }

    /// Notes that the type has filled in another value. The field never counts as default again.
    pub(super) fn refute(&self) {
        self.is_refuted.store(true, Ordering::Relaxed);
    }
}
