//! Decodes a value's CBOR at its sender, and refuses the value if the copy differs from it.
//!
//! For `flatten`, `tag` and `untagged`, serde reads a value into a buffer first. That buffer cannot give back every type,
//! and serde hides the failure: a flattened `Option` becomes `None`, and an `untagged` enum takes another variant. No
//! schema shows what happens behind the buffer, so only a round trip finds this.
//!
//! - `summary`: compares a value with its copy, although their type need not have `PartialEq`.

mod summary;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ciborium::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::summary::{Detail, FieldId, Summary};
use crate::schema::Schema;
use crate::unknown_fields::value_of_no_type;
use crate::{AnyValue, cbor};

/// The largest number of changed fields that are tested for being unread. Each test decodes the value.
const TRIALS_MAX: usize = 64;

/// Decodes CBOR, and lends the value to a function.
type LendDecoded = fn(&[u8], &mut dyn FnMut(&dyn AnyValue)) -> Result<(), String>;

/// The type as which a value will be read, for code that knows it only at run time.
#[derive(Clone, Copy)]
pub struct ReaderType {
    pub(crate) schema: &'static Schema,
    lend_decoded: LendDecoded,
}

/// The ways in which a value fails its round trip.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RoundTripError {
    #[error("it would not load: {0}")]
    Unreadable(String),
    #[error(
        "{part} would arrive changed: within `flatten`, `tag` and `untagged`, serde cannot read types such as \
         `IpAddr`, `u128` and `()`, and takes the first alternative that fits"
    )]
    Changed { part: String },
}

impl ReaderType {
    /// The type `T`.
    #[inline]
    pub fn of<T: Serialize + DeserializeOwned>() -> ReaderType {
        ReaderType {
            schema: Schema::of::<T>(),
            lend_decoded: |cbor, borrower| cbor::decode::<T>(cbor).map(|copy| borrower(&copy)),
        }
    }

    /// The schema of the type.
    pub fn schema(self) -> &'static Schema {
        self.schema
    }

    /// Fails unless `cbor`, the encoding of `value`, is read as that value. Fields that the type never reads may differ.
    pub(crate) fn check_round_trip(self, value: &dyn AnyValue, cbor: &[u8]) -> Result<(), RoundTripError> {
        let mut unread = BTreeSet::new();
        let summarize = |unread: &BTreeSet<FieldId>, detail| -> Result<(Summary, Summary), RoundTripError> {
            Ok((Summary::of(value, unread, detail), self.summarize_copy(cbor, unread, detail)?))
        };
        let (sent, arrived) = summarize(&unread, Detail::DigestOnly)?;
        if sent.digest == arrived.digest {
            return Ok(());
        }
        let mut tried = BTreeSet::new();
        loop {
            let (sent, arrived) = summarize(&unread, Detail::Fields)?;
            if sent.digest == arrived.digest {
                return Ok(());
            }
            let trials_left = TRIALS_MAX - tried.len();
            let mut untried = sent.changed_fields(&arrived).filter(|field| tried.insert(*field)).take(trials_left);
            let Some(field) = untried.find(|field| self.is_unread(*field, sent.count_of(*field), cbor, &unread)) else {
                let name = sent.name_of_difference(&arrived);
                let part = name.map_or_else(|| "it".to_owned(), |name| format!("its field `{name}`"));
                return Err(RoundTripError::Changed { part });
            };
            unread.insert(field);
        }
    }

    fn summarize_copy(
        self,
        cbor: &[u8],
        unread: &BTreeSet<FieldId>,
        detail: Detail,
    ) -> Result<Summary, RoundTripError> {
        let mut summary = Summary::default();
        (self.lend_decoded)(cbor, &mut |copy| summary = Summary::of(copy, unread, detail))
            .map_err(RoundTripError::Unreadable)?;
        Ok(summary)
    }

    /// Returns whether the type skips a field without reading it, as with `skip_deserializing`. The field gets a value
    /// that fits no type. If the field is read, the decoding then fails, or drops the struct around the field.
    fn is_unread(self, field: FieldId, count: usize, cbor: &[u8], unread: &BTreeSet<FieldId>) -> bool {
        let Ok(mut root) = cbor::decode::<Value>(cbor) else { return false };
        if !spoil_field(&mut root, 0, field) {
            return false;
        }
        let Ok(spoiled) = cbor::encode(&root) else { return false };
        // No program has written these bytes, so even a panic only means that they do not fit.
        let copy = catch_unwind(AssertUnwindSafe(|| self.summarize_copy(&spoiled, unread, Detail::Fields)));
        matches!(copy, Ok(Ok(copy)) if copy.count_of(field) == count)
    }
}

/// Replaces each value of a field within `value`, which is at `depth`. Returns whether there was one.
fn spoil_field(value: &mut Value, depth: u32, field: FieldId) -> bool {
    let mut is_found = false;
    match value {
        Value::Array(elements) => {
            for element in elements {
                is_found |= spoil_field(element, depth, field);
            }
        }
        Value::Map(entries) => {
            for (key, entry) in entries {
                if key.as_text().is_some_and(|name| FieldId::named(depth, name) == field) {
                    *entry = value_of_no_type();
                    is_found = true;
                } else {
                    is_found |= spoil_field(entry, depth + 1, field);
                }
            }
        }
        _ => {}
    }
    is_found
}
