//! Two messages match if they differ only in the order of maps and in fields that have their defaults.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::collections::{BTreeMap, HashMap, HashSet};

use ciborium::cbor;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use starling_codec::cbor::encode;
use starling_codec::{DefaultFields, MessageDigest};

macro_rules! types {
    ($($item:item)*) => { $(#[derive(PartialEq, Eq, Hash, Serialize, Deserialize)] $item)* };
}

types! {
    struct Old { cents: u64, note: Option<u8> }
    struct New { #[serde(default)] discount: u64, note: Option<u8>, cents: u64 }
    struct Flat<T> { id: u32, #[serde(flatten)] inner: T }
}

fn digest<T: Serialize + DeserializeOwned>(message: T) -> MessageDigest {
    let encoded = encode(&message).unwrap();
    MessageDigest::of("Pay", &encoded, &DefaultFields::of::<T>(&encoded))
}

#[test]
fn an_added_field_counts_only_if_it_does_not_have_its_default() {
    let old = digest(vec![Old { cents: 5, note: None }, Old { cents: 5, note: Some(1) }]);
    let new =
        |discount| digest(vec![New { discount: 0, note: None, cents: 5 }, New { discount, note: Some(1), cents: 5 }]);
    assert!(old.matches(&new(0)) && new(0).matches(&old));
    assert!(!old.matches(&new(1)));
    assert!(!new(0).matches(&new(1)));
}

#[test]
fn a_field_may_gain_a_default_or_move_into_a_flattened_struct() {
    types! { struct Required { id: u32, cents: u64, note: Option<u8>, discount: u64 } }
    let required = digest(Required { id: 1, cents: 5, note: None, discount: 0 });
    assert!(required.matches(&digest(Flat { id: 1, inner: New { discount: 0, note: None, cents: 5 } })));
}

#[test]
fn the_order_of_maps_and_hash_sets_is_ignored() {
    let map = || HashMap::<_, _>::from_iter((0..50u32).map(|key| (key, HashSet::<_>::from_iter(0..key))));
    assert!(digest(map()).matches(&digest(map())));
    assert!(!digest(HashSet::from([1, 2])).matches(&digest(HashSet::from([1, 3]))));
    for length in [1, 20] {
        let old = HashSet::<_>::from_iter((0..length).map(|cents| Old { cents, note: Some(1) }));
        let new = HashSet::<_>::from_iter((0..length).map(|cents| New { discount: 0, note: Some(1), cents }));
        assert!(digest(old).matches(&digest(new)));
    }
}

#[test]
fn other_differences_count() {
    assert!(!digest(vec![1, 2]).matches(&digest(vec![2, 1])));
    assert!(!digest(vec![vec![1], vec![]]).matches(&digest(vec![vec![], vec![1]])));
    assert!(!digest(BTreeMap::from([(1, 2), (3, 4)])).matches(&digest(BTreeMap::from([(1, 4), (3, 2)]))));
    assert!(!digest(BTreeMap::from([("a".to_owned(), None::<u8>)])).matches(&digest(BTreeMap::<String, u8>::new())));
    let anything = |number: u32| digest(Flat { id: 1, inner: cbor!({ "a" => number }).unwrap() });
    assert!(!anything(1).matches(&anything(2)));
    let raw = |name, bytes| MessageDigest::of(name, bytes, &DefaultFields::default());
    assert!(!raw("Pay", b"\x01").matches(&raw("Refund", b"\x01")));
    assert!(!raw("Pay", b"\x82\x01").matches(&raw("Pay", b"\x82\x02")));
    assert!(raw("Pay", b"\x01").matches(&raw("Pay", b"\x01trailer")));
}

#[test]
fn a_default_of_one_variant_does_not_hide_a_value_of_another() {
    types! {
        #[serde(tag = "kind")]
        enum Line { Optional { #[serde(default)] count: u32 }, Required { count: u32 } }
    }
    let lines = |count| digest(vec![Line::Optional { count: 0 }, Line::Required { count }]);
    assert!(!lines(0).matches(&lines(1)));
}

#[test]
fn the_stored_form_is_stable() {
    let hash = |canonical: &[u8]| Sha256::digest([b"\0\0\0\0\0\0\0\x03Pay", canonical].concat())[..16].to_vec();
    let all_fields = hash(b"\xbb\0\0\0\0\0\0\0\x02\x64note\xf6\x65cents\x05");
    let without_defaults = hash(b"\xbb\0\0\0\0\0\0\0\x01\x65cents\x05");
    let stored = postcard::to_stdvec(&digest(Old { cents: 5, note: None })).unwrap();
    assert_eq!(stored, [all_fields, without_defaults].concat());
}
