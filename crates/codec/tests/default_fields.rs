//! A receiver refuses a message of which it would lose a field, unless that field has its default.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]
#![allow(dead_code, reason = "the receivers' fields are only decoded")]

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::net::IpAddr;
use std::time::SystemTime;

use ciborium::{Value, cbor};
use serde::de::{DeserializeOwned, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use starling_codec::DefaultFields;
use starling_codec::cbor::{decode_refusing_unknown, encode};

macro_rules! types {
    ($($item:item)*) => { $(#[derive(Serialize, Deserialize)] $item)* };
}

#[derive(PartialEq, Eq, Hash, Deserialize)]
struct Old {
    cents: u64,
}

#[derive(PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
struct New {
    cents: u64,
    #[serde(default)]
    discount: u64,
}

fn new(discount: u64) -> New {
    New { cents: 100, discount }
}

fn defaults_of<T: Serialize + DeserializeOwned>(message: &T) -> DefaultFields {
    DefaultFields::of::<T>(&encode(message).unwrap())
}

/// The field for which a receiver of type `R` refuses a message. A receiver of the sender's type must accept it.
#[track_caller]
fn refused<R: DeserializeOwned, S: Serialize + DeserializeOwned>(message: S) -> Option<String> {
    /// The same type in another process, which has learned nothing from the sender.
    #[derive(Deserialize)]
    #[serde(transparent)]
    struct Remote<T>(T);

    let encoded = encode(&message).unwrap();
    let stored = postcard::to_stdvec(&DefaultFields::of::<S>(&encoded)).unwrap();
    let defaults = postcard::from_bytes(&stored).unwrap();
    assert_eq!(decode_refusing_unknown::<Remote<S>>(&encoded, &defaults).err(), None);
    let error = decode_refusing_unknown::<R>(&encoded, &defaults).err()?;
    let name = error.strip_prefix("this program does not know its field ").expect(&error);
    Some(name.trim_matches('`').to_owned())
}

#[track_caller]
fn assert_accepted_by_own_type<T: Serialize + DeserializeOwned>(message: T) {
    assert_eq!(refused::<T, T>(message), None);
}

/// Asserts that a discount is refused wherever `wrap` puts it, unless it is zero.
#[track_caller]
fn assert_guarded<R: DeserializeOwned, S: Serialize + DeserializeOwned>(wrap: impl Fn(New) -> S) {
    for _ in 0..2 {
        assert_eq!(refused::<R, S>(wrap(new(5))).as_deref(), Some("discount"));
        assert_eq!(refused::<R, S>(wrap(new(0))), None);
    }
}

types! {
    struct Nested<T> { id: u32, inner: T }
    enum External<T> { Unit, Newtype(T), Tuple(u8, T), Struct { inner: T } }
    struct Flat<T> { id: u32, #[serde(flatten)] inner: T }
    #[serde(tag = "kind")]
    enum Internal<T> { Unit, Newtype(T), Struct { inner: T } }
    #[serde(tag = "kind", content = "content")]
    enum Adjacent<A, B> { Unit, First(A), Second(B) }
    #[serde(untagged)]
    enum Untagged<A, B> { First(A), Second(B) }
    struct Tree<T> { value: T, left: Option<Box<Tree<T>>>, right: Option<Box<Tree<T>>> }
    struct Unread { name: String, #[serde(skip_deserializing)] discount: u64 }
}

#[test]
fn each_kind_of_default_is_accepted_and_each_other_value_is_refused() {
    fn euro() -> String {
        "EUR".to_owned()
    }
    types! {
        struct Bill { cents: u64, note: Option<String>, #[serde(default = "euro")] currency: String }
    }
    let bill =
        |note: Option<&str>, currency: &str| Bill { cents: 1, note: note.map(Into::into), currency: currency.into() };
    assert_eq!(refused::<Old, _>(bill(None, "EUR")), None);
    assert_eq!(refused::<Old, _>(bill(Some(""), "EUR")).as_deref(), Some("note"));
    assert_eq!(refused::<Old, _>(bill(None, "")).as_deref(), Some("currency"));
    assert_guarded::<Old, _>(|new| new);
}

#[test]
fn a_required_field_is_refused_even_if_it_is_zero() {
    types! { struct Bill { cents: u64, tax: u64 } }
    assert_eq!(refused::<Old, _>(Bill { cents: 1, tax: 0 }).as_deref(), Some("tax"));
}

#[test]
fn fields_are_found_at_any_depth() {
    assert_guarded::<Nested<Option<Old>>, _>(|new| Nested { id: 1, inner: Some(new) });
    assert_guarded::<External<Old>, _>(External::Newtype);
    assert_guarded::<External<Old>, _>(|new| External::Tuple(1, new));
    assert_guarded::<External<Old>, _>(|inner| External::Struct { inner });
    assert_guarded::<Vec<Vec<Old>>, _>(|new| vec![vec![], vec![new]]);
    assert_guarded::<HashMap<u32, Old>, _>(|new| HashMap::from([(7u32, new)]));
    assert_guarded::<HashMap<String, Old>, _>(|new| HashMap::from([("discount".to_owned(), new)]));
    assert_guarded::<(New, Old), _>(|second| (new(9), second));
    let others = || (0..9).map(|cents| New { cents, discount: 0 });
    assert_guarded::<HashSet<Old>, HashSet<New>>(|new| others().chain([new]).collect());
}

#[test]
fn fields_are_found_beside_values_of_any_type() {
    type Others = (i8, u128, i128, char, f32, IpAddr, bytes::Bytes, [u8; 32], (), serde_json::Value);
    let others = || -> Others {
        let (address, json) = ("192.0.2.7".parse().unwrap(), serde_json::json!({ "a": [1, null] }));
        (-1, u128::MAX, i128::MIN, 'é', 0.5, address, bytes::Bytes::from("abc"), [7; 32], (), json)
    };
    assert_guarded::<(Others, Old), _>(|new| (others(), new));
}

#[test]
fn fields_are_found_behind_the_buffer_of_serde() {
    assert_guarded::<Flat<Old>, _>(|inner| Flat { id: 1, inner });
    assert_guarded::<Flat<Option<Old>>, _>(|new| Flat { id: 1, inner: Some(new) });
    assert_guarded::<Flat<External<Old>>, _>(|new| Flat { id: 1, inner: External::Newtype(new) });
    assert_guarded::<Flat<Internal<Old>>, _>(|new| Flat { id: 1, inner: Internal::Newtype(new) });
    assert_guarded::<Internal<Old>, _>(Internal::Newtype);
    assert_guarded::<Internal<Vec<Old>>, _>(|new| Internal::Struct { inner: vec![new] });
    assert_guarded::<Internal<(New, Old)>, _>(|second| Internal::Struct { inner: (new(9), second) });
    assert_guarded::<Internal<BTreeMap<String, Old>>, _>(|new| Internal::Struct {
        inner: BTreeMap::from([("key".to_owned(), new)]),
    });
}

#[test]
fn each_variant_of_a_tagged_enum_has_its_own_fields() {
    types! {
        #[serde(tag = "kind")]
        enum Tagged<A, B> { First(A), Second(B) }
    }
    assert_guarded::<Vec<Tagged<New, Old>>, _>(|second| vec![Tagged::First(new(9)), Tagged::Second(second)]);
    let adjacent = |second| [Adjacent::Unit, Adjacent::First(new(9)), Adjacent::Second(second)];
    assert_guarded::<Vec<Adjacent<New, Old>>, _>(|second| Vec::from(adjacent(second)));
    let flat = |second| Vec::from(adjacent(second).map(|inner| Flat { id: 1, inner }));
    assert_guarded::<Vec<Flat<Adjacent<New, Old>>>, _>(flat);
    // Here the first variant that is learned has content.
    assert_guarded::<Option<Vec<Flat<Adjacent<New, Old>>>>, _>(|second| Some(flat(second).split_off(1)));
}

#[test]
fn a_unit_variant_does_not_lose_the_fields_that_it_has_gained() {
    types! {
        enum Before { Stop }
        enum After { Stop { #[serde(default)] discount: u64 } }
    }
    assert_guarded::<Before, _>(|new| After::Stop { discount: new.discount });
}

#[test]
fn one_element_with_a_value_is_refused_among_many_without() {
    for position in [0, 500, 999] {
        let list = Vec::from_iter((0..1000).map(|index| new(u64::from(index == position))));
        assert_eq!(refused::<Vec<Old>, _>(list).as_deref(), Some("discount"));
    }
}

#[test]
fn the_size_does_not_grow_with_lists_maps_or_trees() {
    fn tree(depth: u32) -> Tree<New> {
        let branch = || (depth > 0).then(|| Box::new(tree(depth - 1)));
        Tree { value: new(0), left: branch(), right: branch() }
    }
    let list = |length| defaults_of(&Vec::from_iter((0..length).map(|_| new(0))));
    assert_eq!(list(1), list(5000));
    let map = |length| defaults_of(&HashMap::<_, _>::from_iter((0..length).map(|key: u32| (key.to_string(), new(0)))));
    assert_eq!(map(1), map(5000));
    assert_eq!(defaults_of(&tree(1)), defaults_of(&tree(9)));
    assert_guarded::<Tree<Old>, _>(|value| {
        let leaf = Tree { value, left: None, right: None };
        Tree { right: Some(Box::new(leaf)), ..tree(3) }
    });
}

#[test]
fn the_stored_form_is_stable() {
    types! { struct Stored { #[serde(default)] a: u8, b: Vec<Option<Inner>> } struct Inner { c: Option<u8> } }
    assert_eq!(postcard::to_stdvec(&defaults_of(&new(1))).unwrap(), [0]);
    let defaults = defaults_of(&Stored { a: 0, b: vec![Some(Inner { c: None })] });
    let rules: [&[u8]; 5] = [&[4], &[0, 0, 1, b'a', 0], &[0, 0, 1, b'b', 2, 2], &[2, 3, 2, 3], &[3, 0, 1, b'c', 0]];
    assert_eq!(postcard::to_stdvec(&defaults).unwrap(), rules.concat());
}

#[test]
fn the_entries_of_maps_are_not_fields() {
    let entries = || BTreeMap::from([("cents".to_owned(), Some(1u64)), ("note".to_owned(), None)]);
    assert!(defaults_of(&entries()).is_empty());
    assert!(defaults_of(&Flat { id: 1, inner: entries() }).is_empty());
    assert_eq!(refused::<Old, _>(entries()).as_deref(), Some("note"));
}

#[test]
fn a_default_that_varies_never_counts() {
    thread_local!(static COUNTER: Cell<u64> = const { Cell::new(0) });
    fn next_id() -> u64 {
        COUNTER.replace(COUNTER.get() + 1)
    }
    fn now() -> u64 {
        SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
    }
    fn today() -> String {
        format!("{}-01-01", 1970 + now() / 31_556_952)
    }
    types! {
        struct Numbered { #[serde(default = "next_id")] id: u64 }
        struct Stamped { #[serde(default = "now")] time: u64, #[serde(default = "today")] date: String }
    }
    for id in 0..10 {
        assert!(defaults_of(&Numbered { id }).is_empty());
        assert!(defaults_of(&Numbered { id: COUNTER.get() }).is_empty());
    }
    assert!(defaults_of(&Stamped { time: now(), date: today() }).is_empty());
}

#[test]
fn a_default_stops_counting_once_it_has_changed() {
    thread_local!(static RATE: Cell<u64> = const { Cell::new(7) });
    fn current_rate() -> u64 {
        RATE.get()
    }
    types! { struct Bill { cents: u64, note: Option<u8>, #[serde(default = "current_rate")] rate: u64 } }
    let bill = || Bill { cents: 1, note: None, rate: 7 };
    for _ in 0..100 {
        assert_eq!(refused::<Old, _>(bill()), None);
    }
    RATE.set(8);
    assert_eq!(refused::<Old, _>(bill()).as_deref(), Some("rate"));
}

#[test]
fn a_default_that_depends_on_another_field_does_not_hide_a_value() {
    types! {
        struct Raw { cents: u64, total: Option<u64> }
        #[serde(from = "Raw")]
        struct Bill { cents: u64, total: u64 }
    }
    impl From<Raw> for Bill {
        fn from(raw: Raw) -> Bill {
            Bill { cents: raw.cents, total: raw.total.unwrap_or(raw.cents) }
        }
    }
    assert_eq!(refused::<Old, _>(Bill { cents: 0, total: 0 }), None);
    assert_eq!(refused::<Old, _>(Bill { cents: 5, total: 0 }).as_deref(), Some("total"));
}

#[test]
fn a_field_that_the_sender_ignores_counts_as_default() {
    types! { struct Name { name: String } }
    let unread = || Unread { name: "a".to_owned(), discount: 5 };
    assert_eq!(refused::<Name, _>(unread()), None);
    assert_eq!(refused::<Flat<Name>, _>(Flat { id: 1, inner: unread() }), None);
    assert_eq!(refused::<Internal<Name>, _>(Internal::Newtype(unread())), None);
    assert_accepted_by_own_type(vec![Adjacent::First(new(5)), Adjacent::Second(unread())]);
    assert_accepted_by_own_type(vec![Untagged::First(new(5)), Untagged::Second(unread())]);
    assert_accepted_by_own_type(Flat { id: 1, inner: Some(External::Newtype(unread())) });
}

#[test]
fn flattened_alternatives_are_accepted_in_any_order() {
    let read = || Flat { id: 1, inner: Untagged::<New, Unread>::First(new(5)) };
    let unread = || Flat { id: 1, inner: Untagged::<New, _>::Second(Unread { name: "a".to_owned(), discount: 5 }) };
    // The sender and the receiver first meet `discount` in different variants.
    defaults_of(&read());
    assert_accepted_by_own_type(unread());
    assert_accepted_by_own_type(read());
}

#[test]
fn an_alias_is_a_known_field() {
    types! { struct Renamed { cents: u64, #[serde(alias = "discount")] rebate: u64 } }
    assert_eq!(refused::<Renamed, _>(new(5)), None);
    assert_eq!(refused::<Flat<Renamed>, _>(Flat { id: 1, inner: new(5) }), None);
    assert_eq!(refused::<Internal<Renamed>, _>(Internal::Newtype(new(5))), None);
}

#[test]
fn types_that_take_anything_lose_nothing() {
    let flat = || Flat { id: 1, inner: new(5) };
    assert_eq!(refused::<Value, _>(new(5)), None);
    assert_eq!(refused::<Flat<serde_json::Value>, _>(flat()), None);
    assert_eq!(refused::<Flat<HashMap<String, Value>>, _>(flat()), None);
    let anything = || cbor!({ "a" => { "b" => 1 } }).unwrap();
    assert_accepted_by_own_type(Internal::Struct { inner: anything() });
    assert_accepted_by_own_type(Flat { id: 1, inner: anything() });
    assert_accepted_by_own_type(Flat { id: 1, inner: External::Newtype(0.5) });
}

#[test]
fn a_handwritten_visitor_is_checked_too() {
    #[derive(Serialize)]
    struct Manual {
        cents: f64,
        cached: u64,
    }
    struct ManualVisitor;
    impl<'de> Visitor<'de> for ManualVisitor {
        type Value = Manual;

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("a map")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Manual, A::Error> {
            let mut cents = None;
            while let Some(key) = map.next_key::<String>()? {
                match key.as_str() {
                    "cents" => cents = Some(map.next_value()?),
                    _ => _ = map.next_value::<IgnoredAny>()?,
                }
            }
            Ok(Manual { cents: cents.expect("a panic does not escape"), cached: 0 })
        }
    }
    impl<'de> Deserialize<'de> for Manual {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Manual, D::Error> {
            deserializer.deserialize_map(ManualVisitor)
        }
    }
    types! { struct Later { cents: f64, #[serde(default)] discount: u64 } }
    assert_accepted_by_own_type(Manual { cents: 1.0, cached: 7 });
    assert_accepted_by_own_type(Internal::Newtype(Manual { cents: 1.0, cached: 7 }));
    assert_guarded::<Manual, _>(|new| Later { cents: 1.0, discount: new.discount });
}

#[test]
fn a_type_beyond_the_limits_of_the_model_is_accepted_by_itself() {
    types! {
        struct Open {
            #[serde(skip_serializing_if = "Option::is_none")] late: Option<Unread>,
            #[serde(flatten)] rest: BTreeMap<String, u32>,
        }
    }
    defaults_of(&Open { late: None, rest: (0..300).map(|key| (key.to_string(), key)).collect() });
    assert_accepted_by_own_type(Open {
        late: Some(Unread { name: "a".to_owned(), discount: 5 }),
        rest: BTreeMap::new(),
    });
}

#[test]
fn a_known_type_is_not_decoded_again() {
    thread_local!(static DECODINGS: Cell<u32> = const { Cell::new(0) });
    fn counting<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        DECODINGS.set(DECODINGS.get() + 1);
        u64::deserialize(deserializer)
    }
    types! { struct Counted { #[serde(deserialize_with = "counting")] id: u64, note: Option<u8>, set: BTreeSet<u64> } }
    let deliver = |id| {
        let encoded = encode(&Internal::Newtype(Counted { id, note: None, set: (0..id).collect() })).unwrap();
        let defaults = DefaultFields::of::<Internal<Counted>>(&encoded);
        decode_refusing_unknown::<Internal<Counted>>(&encoded, &defaults).unwrap();
    };
    (0..100).for_each(deliver);
    DECODINGS.set(0);
    deliver(100);
    assert_eq!(DECODINGS.get(), 1);
}

#[test]
fn a_trailer_is_ignored_and_a_truncated_message_is_an_error() {
    let encoded = encode(&new(0)).unwrap();
    let defaults = defaults_of(&new(0));
    let with_trailer = [&encoded[..], b"\xff\x00trailer"].concat();
    assert_eq!(DefaultFields::of::<New>(&with_trailer), defaults);
    assert_eq!(decode_refusing_unknown::<Old>(&with_trailer, &defaults).unwrap().cents, 100);
    for length in 0..encoded.len() {
        let truncated = &encoded[..length];
        assert!(decode_refusing_unknown::<Old>(truncated, &DefaultFields::of::<New>(truncated)).is_err());
    }
}
