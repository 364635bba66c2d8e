//! The stored form of a job's weight: a sentinel label after the labels of its tasks.
//!
//! Every snapshot of the ledger has this form. So do the entries of a log that has none of protocol 11 or later yet.

use std::sync::Arc;

use serde::de::DeserializeOwned;

use crate::ids::KindId;
use crate::label::Label;
use crate::ledger::KeptLabels;
use crate::share::Weight;

/// A sentinel that no real function is expected to have: function ids are hashes.
const RESERVED_KIND: KindId = KindId(u64::MAX);

/// Appends a sentinel label that encodes the job's weight.
pub(super) fn with_weight(mut labels: Arc<KeptLabels>, weight: Weight) -> Arc<KeptLabels> {
    // Postcard encodes every integer.
    let text = postcard::to_stdvec(&weight).unwrap_or_default().into_iter().map(char::from).collect();
    Arc::make_mut(&mut labels).labels.push(Label { function: RESERVED_KIND, text });
    labels
}

/// The inverse of [`with_weight`].
pub(crate) fn split_weight(mut labels: Arc<KeptLabels>) -> (Arc<KeptLabels>, Option<Weight>) {
    let weight = labels.labels.last().filter(|last| last.function == RESERVED_KIND).and_then(|last| unpack(&last.text));
    if weight.is_some() {
        Arc::make_mut(&mut labels).labels.pop();
    }
    (labels, weight)
}

/// Decodes a value that postcard has encoded, from a string with one character per byte.
pub(crate) fn unpack<T: DeserializeOwned>(packed: &str) -> Option<T> {
    let bytes: Vec<u8> = packed.chars().map(u8::try_from).collect::<Result<_, _>>().ok()?;
    postcard::from_bytes(&bytes).ok()
}
