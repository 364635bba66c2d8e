//! Values with serde's attributes, nested at random, arrive as they were sent.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_codec::{Check, EncodeError, Form, Names, Place, append, decode, try_by_position};

const SEEDS: u64 = 3_000;

/// A number that is written and not read, so it takes no part in comparisons.
#[derive(Clone, Debug, Default, Serialize)]
struct Unread(u64);

impl PartialEq for Unread {
    fn eq(&self, _: &Unread) -> bool {
        true
    }
}

/// Postcard carries the variants up to `Aliased`, if it carries what is inside them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Tree {
    Number(i64),
    Text(String),
    List(Vec<Tree>),
    Map(BTreeMap<String, Tree>),
    Pair(Box<Tree>, u8),
    Optional(Option<Box<Tree>>),
    Renamed(Box<Renamed>),
    Skipped(Box<Skipped>),
    #[serde(alias = "Alias", alias = "Other")]
    Aliased {
        #[serde(alias = "a", alias = "z")]
        inner: Box<Tree>,
        after: u8,
    },
    Omitted(Box<Omitted>),
    Shifted(Box<Shifted>),
    Status(Status),
    Internal(Box<Internal>),
    Adjacent(Box<Adjacent>),
    Untagged(Box<Untagged>),
    Flattened(Box<Flattened>),
    Json(serde_json::Value),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Renamed {
    #[serde(default)]
    first_field: u32,
    #[serde(rename = "2")]
    inner: Tree,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Skipped {
    #[serde(skip)]
    cache: Unread,
    inner: Tree,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Omitted {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    discount: Option<u8>,
    inner: Tree,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Shifted {
    #[serde(skip_deserializing)]
    id: Unread,
    account: u64,
    inner: Tree,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Status {
    Open,
    #[serde(skip)]
    #[allow(dead_code, reason = "it only takes a position")]
    Draft,
    Paid,
    Refunded,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Internal {
    Cash,
    Card { inner: Tree },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", content = "content")]
enum Adjacent {
    Empty,
    Full(Tree),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(u64),
    Wrapped { inner: Tree },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flattened {
    limit: u32,
    #[serde(flatten)]
    rest: Skipped,
}

struct Generator {
    rng: ChaCha8Rng,
    /// Set once it has made something that postcard does not carry.
    needs_names: bool,
}

impl Generator {
    fn tree(&mut self, depth: u32) -> Tree {
        let choice = self.rng.random_range(0..if depth == 0 { 2 } else { 17 });
        let (number, is_heads): (u8, bool) = (self.rng.random(), self.rng.random());
        self.needs_names |= match choice {
            9 => !is_heads,
            11 => number % 3 > 0,
            _ => choice > 8,
        };
        let mut inner = || self.tree(depth - 1);
        match choice {
            0 => Tree::Number(i64::from(number) - 100),
            1 => Tree::Text("é".repeat(usize::from(number % 4))),
            2 => Tree::List((0..number % 3).map(|_| inner()).collect()),
            3 => Tree::Map((0..number % 3).map(|key| (key.to_string(), inner())).collect()),
            4 => Tree::Pair(inner().into(), number),
            5 => Tree::Optional(is_heads.then(|| inner().into())),
            6 => Tree::Renamed(Renamed { first_field: number.into(), inner: inner() }.into()),
            7 => Tree::Skipped(Skipped { cache: Unread(7), inner: inner() }.into()),
            8 => Tree::Aliased { inner: inner().into(), after: number },
            9 => Tree::Omitted(Omitted { discount: is_heads.then_some(number), inner: inner() }.into()),
            10 => Tree::Shifted(Shifted { id: Unread(7), account: number.into(), inner: inner() }.into()),
            11 => Tree::Status([Status::Open, Status::Paid, Status::Refunded][usize::from(number % 3)].clone()),
            12 => Tree::Internal(if is_heads { Internal::Cash } else { Internal::Card { inner: inner() } }.into()),
            13 => Tree::Adjacent(if is_heads { Adjacent::Empty } else { Adjacent::Full(inner()) }.into()),
            14 if is_heads => Tree::Untagged(Untagged::Number(number.into()).into()),
            14 => Tree::Untagged(Untagged::Wrapped { inner: inner() }.into()),
            15 => Tree::Flattened(Flattened { limit: 1, rest: Skipped { cache: Unread(7), inner: inner() } }.into()),
            _ => Tree::Json(serde_json::json!({ "list": [number, null, "text"] })),
        }
    }
}

fn encode<T: Serialize + DeserializeOwned>(value: &T, names: Names) -> Result<Vec<u8>, EncodeError> {
    let mut bytes = Vec::new();
    append(value, names, &mut bytes).map(|()| bytes)
}

fn assert_keeps_its_bytes<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) {
    let bytes = encode(value, Names::Never).unwrap();
    assert_eq!(bytes, postcard::to_stdvec(value).unwrap());
    assert_eq!(&decode::<T>(&bytes).unwrap(), value);
}

/// The bytes of an item of a bag. `None` if it is refused.
fn encode_item<T: Serialize + DeserializeOwned>(item: &T) -> Option<Vec<u8>> {
    let write = |check: &mut Check| check.write(item, postcard::ser_flavors::ExtendFlavor::new(Vec::new()));
    try_by_position::<T, _>(item, Place::Item, write).unwrap()
}

#[test]
fn each_value_arrives_and_keeps_its_bytes_if_postcard_carries_it() {
    let mut by_name = 0;
    for seed in 0..SEEDS {
        let mut generator = Generator { rng: ChaCha8Rng::seed_from_u64(seed), needs_names: false };
        let tree = generator.tree(1 + (seed % 5) as u32);
        for names in [Names::IfNeeded, Names::Always] {
            assert_eq!(decode::<Tree>(&encode(&tree, names).unwrap()).as_ref(), Ok(&tree), "seed {seed}");
        }
        let expected =
            if generator.needs_names { Err(EncodeError::NeedsNames) } else { Ok(postcard::to_stdvec(&tree).unwrap()) };
        assert_eq!(encode(&tree, Names::Never), expected, "seed {seed}: {tree:?}");
        if let Some(Ok(item)) = encode_item(&tree).map(|bytes| postcard::from_bytes::<Tree>(&bytes)) {
            assert_eq!(item, tree, "seed {seed}");
        }
        by_name += u64::from(generator.needs_names);
    }
    assert!((SEEDS / 4..SEEDS * 3 / 4).contains(&by_name), "{by_name} values went by name");
}

#[test]
fn split_renames_keep_their_bytes() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all(serialize = "UPPERCASE"), rename_all_fields(serialize = "UPPERCASE"))]
    enum Colour {
        Red,
        Grey { level: u8 },
    }
    let colour = |level| if level % 2 == 0 { Colour::Red } else { Colour::Grey { level } };
    assert_keeps_its_bytes(&(0..20).map(|level| (level, colour(level))).collect::<HashMap<_, _>>());
    assert_keeps_its_bytes(&vec![Colour::Grey { level: 3 }, Colour::Red]);
}

#[test]
fn a_split_rename_never_goes_by_name() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all(serialize = "camelCase"))]
    struct Invoice {
        status: Status,
        due_date: Option<u32>,
    }
    let open = Invoice { status: Status::Open, due_date: Some(3) };
    let opted_in = encode(&open, Names::Always).unwrap();
    assert!(matches!(Form::of(&opted_in), Form::ByPosition { layout: Some(_), .. }));
    assert_eq!(decode(&opted_in), Ok(open));
    let error = encode(&Invoice { status: Status::Paid, due_date: Some(3) }, Names::IfNeeded).unwrap_err();
    assert!(error.to_string().contains("does not read"), "{error}");
}

#[test]
fn an_unread_field_does_not_stand_in_for_an_omitted_one() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Line {
        #[serde(skip_deserializing)]
        id: Unread,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        discount: Option<u8>,
        quantity: u8,
    }
    let line = Line { id: Unread(1), discount: None, quantity: 5 };
    assert_eq!(decode(&encode(&line, Names::IfNeeded).unwrap()), Ok(line));
}

#[test]
fn a_variant_whose_only_field_is_skipped_in_one_direction_is_refused() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Event {
        Unit(()),
        Unread(#[serde(skip_deserializing)] u64),
        Unwritten(#[serde(skip_serializing)] u64),
    }
    assert_keeps_its_bytes(&(Event::Unit(()), 42_u64));
    for event in [Event::Unread(7), Event::Unwritten(7)] {
        assert!(encode(&(event, 42_u64), Names::IfNeeded).unwrap_err().to_string().contains("name its fields"));
    }
}

#[test]
fn a_variant_that_is_never_read_is_not_taken_for_another() {
    #[derive(Debug, Serialize, Deserialize)]
    enum State {
        #[serde(skip_deserializing)]
        Draft,
        Paid,
    }
    let error = encode(&State::Draft, Names::IfNeeded).unwrap_err();
    assert!(error.to_string().contains("does not read"), "{error}");
    assert!(matches!(decode(&encode(&State::Paid, Names::IfNeeded).unwrap()), Ok(State::Paid)));
}

#[test]
fn a_variant_is_checked_behind_an_element_that_rejects_placeholders() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(try_from = "String")]
    struct Email(String);

    impl TryFrom<String> for Email {
        type Error = &'static str;

        fn try_from(text: String) -> Result<Email, &'static str> {
            if text.contains('@') { Ok(Email(text)) } else { Err("not an address") }
        }
    }
    assert_keeps_its_bytes(&(Email("a@b".into()), Status::Open));
    let paid = (Email("a@b".into()), Status::Paid);
    assert_eq!(decode(&encode(&paid, Names::IfNeeded).unwrap()), Ok(paid));
}

#[test]
fn a_last_field_that_is_never_read_matters_only_if_something_follows() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Row {
        count: u8,
        #[serde(skip_deserializing)]
        total: Unread,
    }
    let row = Row { count: 1, total: Unread(9) };
    assert_keeps_its_bytes(&(5_u8, Some(row.clone())));
    let rows = vec![row.clone(); 2];
    assert_eq!(decode(&encode(&rows, Names::IfNeeded).unwrap()), Ok(rows));
    assert_eq!(encode_item(&(row, 7_u8)), Some(vec![1, 7]));
}

#[test]
fn what_cbor_would_change_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct Point(#[serde(skip_deserializing)] Unread, u8, u8);

    let reason = |outcome: Result<Vec<u8>, EncodeError>| outcome.unwrap_err().to_string();
    assert_keeps_its_bytes(&(Status::Open, Some(None::<u8>)));
    assert!(reason(encode(&(Status::Paid, Some(None::<u8>)), Names::IfNeeded)).contains("would arrive as `None`"));
    assert!(reason(encode(&Point(Unread(1), 2, 3), Names::IfNeeded)).contains("name its fields"));
    let nested = |depth| (0..depth).fold(Tree::Status(Status::Paid), |tree, _| Tree::Pair(tree.into(), 0));
    assert_eq!(decode(&encode(&nested(100), Names::IfNeeded).unwrap()), Ok(nested(100)));
    assert!(reason(encode(&nested(130), Names::IfNeeded)).contains("too deeply"));
}

#[test]
fn bytes_that_look_like_a_marked_value_arrive() {
    let marked = encode(&Status::Paid, Names::IfNeeded).unwrap();
    let lookalike: ([u8; 32], u8) = (marked[..32].try_into().unwrap(), 0);
    assert_eq!(decode(&encode(&lookalike, Names::IfNeeded).unwrap()), Ok(lookalike));
    assert_keeps_its_bytes(&([0xff_u8; 32], 0_u8));
    let with_layout = [&[7][..], &starling_codec::layout_trailer(&[1, 2], 1)].concat();
    assert_eq!(Form::of(&with_layout), Form::ByPosition { postcard: &[7], layout: Some(&[1, 2]) });
    assert_keeps_its_bytes(&with_layout);
}
