//! Fuzz target for decoding key sets from other workers.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int64Array};
use starling_testing::fuzzing::decoder;

use super::set::KeySet;

decoder!(key_set, "tables", [&[][..], &[1, 5, 200], &[i64::MIN, 0, i64::MAX]].map(|keys| KeySet::of(keys).encode()));

fn key_set(bytes: &[u8]) {
    let Some(set) = KeySet::decode(bytes) else { return };
    let keys: ArrayRef = Arc::new(Int64Array::from(vec![i64::MIN, -1, 0, 5, i64::MAX]));
    assert!(set.contains_each(&keys).is_ok());
    assert_eq!(KeySet::decode(&set.encode()), Some(set));
}
