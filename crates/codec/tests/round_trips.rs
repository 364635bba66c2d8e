//! A value that CBOR or serde's buffer would change is refused by its sender, and all others pass.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use starling_codec::cbor::{encode, encode_checked};
use starling_codec::{EncodeError, Names, append};

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));

macro_rules! types {
    ($($item:item)*) => { $(#[derive(Debug, Serialize, Deserialize)] $item)* };
}

types! {
    struct Login<T> { user: String, #[serde(flatten)] origin: Option<Origin<T>> }
    struct Origin<T> { place: T }
    #[serde(untagged)]
    enum Peer { Address(IpAddr), Other(serde_json::Value) }
    #[serde(untagged)]
    enum Amount { Small(u32), Large(u64) }
    #[serde(tag = "kind")]
    enum Event { Joined { ip: IpAddr }, Left { user: String } }
    #[serde(tag = "kind", content = "content")]
    enum Adjacent { Text(String), Numbers(HashSet<u32>) }
    struct Cached { name: String, #[serde(skip_deserializing)] hits: u64, #[serde(flatten)] rest: Origin<u8> }
    struct Patch<T> { coupon: Option<T> }
    struct Coupon(Option<String>);
}

fn login<T>(place: T) -> Login<T> {
    Login { user: "ada".to_owned(), origin: Some(Origin { place }) }
}

/// The reason why a value is refused, which is the same for entities and for other values by name.
fn refusal<T: Serialize + DeserializeOwned>(value: &T) -> Option<String> {
    let reason = encode_checked(value, &[]).err();
    assert_eq!(append(value, Names::IfNeeded, &mut Vec::new()).err(), reason.clone().map(EncodeError::ByName));
    reason
}

#[test]
fn a_flattened_option_that_would_arrive_as_none_is_refused() {
    for reason in [refusal(&login(ADDRESS)), refusal(&login(7_u128)), refusal(&vec![login(ADDRESS)])] {
        assert!(reason.as_ref().unwrap().contains("its field `place` would arrive changed"), "{reason:?}");
    }
    assert_eq!(refusal(&Login::<IpAddr> { user: "ada".to_owned(), origin: None }), None);
    assert_eq!(refusal(&login(ADDRESS.to_string())), None);
}

#[test]
fn a_variant_that_would_arrive_as_another_or_not_at_all_is_refused() {
    assert!(refusal(&Peer::Address(ADDRESS)).unwrap().contains("would arrive changed"));
    assert!(refusal(&Amount::Large(7)).unwrap().contains("would arrive changed"));
    assert!(refusal(&Event::Joined { ip: ADDRESS }).unwrap().contains("it would not load"));
    assert_eq!(refusal(&Amount::Large(u64::MAX)), None);
    assert_eq!(refusal(&Event::Left { user: "ada".to_owned() }), None);
}

#[test]
fn the_order_of_hash_tables_and_unread_fields_and_nan_are_no_changes() {
    assert_eq!(refusal(&login(HashMap::<String, u32>::from_iter((0..100).map(|n| (n.to_string(), n))))), None);
    assert_eq!(refusal(&Adjacent::Numbers(HashSet::from_iter(0..100))), None);
    assert_eq!(refusal(&login([f64::NAN, -0.0, 0.1])), None);
    assert_eq!(refusal(&login(0.1_f32)), None);
    assert_eq!(refusal(&Cached { name: "ada".to_owned(), hits: 3, rest: Origin { place: 1 } }), None);
}

#[test]
fn some_around_null_is_refused_although_it_has_the_bytes_of_the_previous_value() {
    fn assert_refused<T: Serialize + DeserializeOwned>(content: T) {
        let previous = encode(&Patch::<T> { coupon: None }).unwrap();
        let reason = encode_checked(&Patch { coupon: Some(content) }, &previous).unwrap_err();
        assert!(reason.contains("Some(None)"), "{reason}");
    }
    assert_refused(None::<String>);
    assert_refused(());
    assert_refused(Coupon(None));
    assert_refused(Box::new(None::<u8>));
    assert_refused(serde_json::Value::Null);
    assert!(encode_checked(&Patch { coupon: Some(Some(1)) }, &[]).is_ok());
}

#[test]
fn a_type_that_reads_null_as_some_none_passes() {
    fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<u8>>, D::Error> {
        Option::deserialize(deserializer).map(Some)
    }
    #[derive(Serialize, Deserialize)]
    struct Update {
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
        limit: Option<Option<u8>>,
    }
    for limit in [None, Some(None), Some(Some(1))] {
        assert!(encode_checked(&Update { limit }, &[]).is_ok(), "{limit:?}");
    }
}

#[test]
fn only_types_that_serde_buffers_make_a_round_trip() {
    thread_local!(static READS: Cell<u32> = const { Cell::new(0) });
    #[derive(Serialize)]
    struct Counted(u8);
    impl<'de> Deserialize<'de> for Counted {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Counted, D::Error> {
            READS.set(READS.get() + 1);
            u8::deserialize(deserializer).map(Counted)
        }
    }
    fn reads_of<T: Serialize + DeserializeOwned>(value: &T) -> u32 {
        // The first use of a type reads its schema.
        encode_checked(value, &[]).unwrap();
        READS.set(0);
        encode_checked(value, &[]).unwrap();
        READS.get()
    }
    assert_eq!(reads_of(&Patch { coupon: Some(Counted(1)) }), 0);
    assert_eq!(reads_of(&Origin { place: (Counted(1), serde_json::json!([1])) }), 0);
    assert_eq!(reads_of(&login(Counted(1))), 1);
}

#[test]
fn a_text_whose_formatting_fails_is_refused_and_not_truncated() {
    #[derive(Deserialize)]
    struct Date(String);

    impl Serialize for Date {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_str(&std::fmt::from_fn(|f| f.write_str(&self.0).and(Err(std::fmt::Error))))
        }
    }

    let written = append(&Date("2027-".to_owned()), Names::IfNeeded, &mut Vec::new());
    assert!(matches!(written, Err(EncodeError::Postcard(_))), "{written:?}");
}
