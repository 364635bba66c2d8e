//! One build writes a value with its layout, and another one reads it.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]
#![allow(dead_code, reason = "most fields only have to be sent")]

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_codec::{DecodeError, Schema, decode, layout_trailer};

macro_rules! types {
    ($($item:item)*) => { $(#[derive(Debug, Default, Serialize, Deserialize)] $item)* };
}

types! {
    struct Transfer { from: u32, to: u32 }
    struct Swapped { to: u32, from: u32 }
    struct Renamed { payer: u64, #[serde(alias = "to")] payee: u64 }
    struct Longer { from: u32, to: u32, note: String }
    struct Inserted { from: u32, via: u32, to: u32 }
    struct Signed { from: i32, to: u32 }
    struct Account(u32);
    struct Wrapped { from: Account, to: (Account, ()) }
    struct Tree<T> { leaf: Option<T>, children: BTreeMap<String, Tree<T>> }
    enum Status { #[default] Paid, Refunded(Transfer) }
    enum Appended { #[default] #[serde(alias = "Paid")] Settled, Refunded(Transfer), Lost }
    enum Replaced { #[default] Cancelled, Refunded(Transfer) }
    enum Prepended { Draft, #[default] Paid, Refunded(Transfer) }
    enum SwappedInside { #[default] Paid, Refunded(Swapped) }
}

fn with_layout(value: &impl Serialize, layout: &[u8]) -> Vec<u8> {
    let postcard = postcard::to_stdvec(value).unwrap();
    [postcard.clone(), layout_trailer(layout, postcard.len())].concat()
}

/// Why an `R` refuses a `W`, if it does.
fn conflict<W: Default + Serialize + DeserializeOwned, R: DeserializeOwned>() -> Option<String> {
    match decode::<R>(&with_layout(&W::default(), Schema::of::<W>().full_layout().unwrap())) {
        Ok(_) => None,
        Err(DecodeError::Conflict(conflict)) => Some(conflict),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn what_postcard_reads_rightly_is_read() {
    assert_eq!(conflict::<Transfer, Transfer>(), None);
    assert_eq!(conflict::<Transfer, Renamed>(), None);
    assert_eq!(conflict::<Renamed, Transfer>(), None);
    assert_eq!(conflict::<Longer, Transfer>(), None);
    assert_eq!(conflict::<(u8, Option<Longer>), (u8, Option<Transfer>)>(), None);
    assert_eq!(conflict::<Vec<Transfer>, Vec<Wrapped>>(), None);
    assert_eq!(conflict::<Vec<Wrapped>, Vec<Transfer>>(), None);
    assert_eq!(conflict::<Vec<(u8, Transfer)>, BTreeMap<u8, Renamed>>(), None);
    assert_eq!(conflict::<Tree<Status>, Tree<Appended>>(), None);
    assert_eq!(conflict::<Tree<Appended>, Tree<Status>>(), None);
}

#[test]
fn what_postcard_would_misread_is_refused() {
    assert_eq!(conflict::<Transfer, Swapped>().unwrap(), "`from` has moved within Swapped");
    assert_eq!(conflict::<Tree<Status>, Tree<SwappedInside>>().unwrap(), "`from` has moved within Swapped");
    assert_eq!(conflict::<Status, Prepended>().unwrap(), "`Paid` has moved within Prepended");
    assert_eq!(conflict::<Inserted, Transfer>().unwrap(), "`to` has moved within Transfer");
    assert_eq!(conflict::<Swapped, Renamed>().unwrap(), "`payee` or `to` has moved within Renamed");
    assert!(conflict::<Transfer, Longer>().unwrap().contains("the fields of Longer differ"));
    assert!(conflict::<Vec<Longer>, Vec<Transfer>>().unwrap().contains("the fields of Transfer differ"));
    assert!(conflict::<Transfer, Signed>().unwrap().contains("the fields of Signed differ"));
}

#[test]
fn a_replaced_variant_is_refused() {
    let conflict = conflict::<Status, Replaced>().unwrap();
    assert!(conflict.contains("`Cancelled` has replaced another variant of Replaced"), "{conflict}");
    assert!(conflict.contains("#[serde(alias)]"), "{conflict}");
}

#[test]
fn a_plain_value_is_not_read_as_another_type() {
    assert!(conflict::<i32, u32>().unwrap().contains("a signed integer is read as an unsigned integer"));
    assert!(conflict::<f64, f32>().unwrap().contains("an `f64` is read as an `f32`"));
    assert!(conflict::<bool, u8>().unwrap().contains("a `bool` is read as a `u8`"));
    assert!(conflict::<char, String>().unwrap().contains("a `char` is read as a string"));
    assert!(conflict::<String, Vec<u16>>().unwrap().contains("a string is read as a list"));
    assert!(conflict::<Vec<i64>, Vec<u64>>().is_some());
    assert!(conflict::<Option<u32>, u32>().is_some());
    assert!(conflict::<Status, u32>().is_some());
    assert!(conflict::<(u32, u32), u32>().is_some());
    assert!(conflict::<[u32; 3], [u32; 2]>().is_some());
    assert!(conflict::<BTreeMap<String, i8>, BTreeMap<String, u8>>().is_some());

    assert_eq!(conflict::<u32, u64>(), None);
    assert_eq!(conflict::<u32, Account>(), None);
    assert_eq!(conflict::<Vec<String>, std::collections::VecDeque<Box<str>>>(), None);
}

#[test]
fn a_layout_of_the_previous_release_is_compared_only_by_what_it_has() {
    // The root, and one node of the kind `Byte` without names and children. It has no list of subkinds.
    let byte_or_bool = [0, 1, 2, 0, 0];
    assert_eq!(Schema::of::<u8>().full_layout().unwrap(), [&byte_or_bool[..], &[0]].concat());
    assert_eq!(decode::<bool>(&with_layout(&true, &byte_or_bool)), Ok(true));
    assert_eq!(decode::<u8>(&with_layout(&7_u8, &byte_or_bool)), Ok(7));
    assert!(matches!(decode::<i64>(&with_layout(&7_u8, &byte_or_bool)), Err(DecodeError::Conflict(_))));
}

#[test]
fn a_list_that_is_put_together_from_values_has_the_layout_of_a_vector() {
    let bytes = with_layout(&vec![Transfer::default()], Schema::of::<Transfer>().list_layout().unwrap());
    assert!(decode::<Vec<Renamed>>(&bytes).is_ok());
    assert!(matches!(decode::<Vec<Swapped>>(&bytes), Err(DecodeError::Conflict(_))));
}

#[test]
fn only_the_structs_and_enums_of_a_program_have_layouts() {
    assert_eq!(Schema::of::<Result<Vec<(u8, String)>, std::time::Duration>>().layout(), None);
    assert_eq!(Schema::of::<(Account, Result<std::time::Duration, u8>)>().layout(), None);
}

#[test]
fn a_damaged_layout_is_refused_or_changes_nothing() {
    let intact = Schema::of::<Tree<Status>>().layout().unwrap();
    let mut refused = 0;
    for seed in 0..500 {
        let (mut rng, mut layout) = (ChaCha8Rng::seed_from_u64(seed), intact.to_vec());
        for _ in 0..=seed % 3 {
            layout[rng.random_range(0..intact.len())] = rng.random_range(0..16);
        }
        match decode::<Tree<Status>>(&with_layout(&Tree::<Status>::default(), &layout)) {
            Ok(tree) => assert!(tree.leaf.is_none() && tree.children.is_empty(), "seed {seed}"),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > 100, "{refused}");
}
