//! Groupings and joins treat keys as one if their `Eq` does, however they are encoded and partitioned.

use std::hash::{Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use starling_client::Cluster;

use crate::Bag;

macro_rules! task {
    ($($tokens:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($tokens)*) };
}

const FOLDERS: u64 = 7;
const ITEMS: u64 = 63;

/// The path of folder `number % FOLDERS`, in one of three spellings.
fn folder(number: u64) -> PathBuf {
    let (before, after) = [("/", ""), ("/", "/"), ("//", "")][(number % 3) as usize];
    format!("logs{before}{}{after}", number % FOLDERS).into()
}

fn numbers_in(folder_number: u64) -> Vec<u64> {
    (0..ITEMS).filter(|number| number % FOLDERS == folder_number).collect()
}

fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort();
    items
}

/// The numbers of input partitions and of parts. Ten partitions need two levels of merging.
const SHAPES: [(usize, u32); 4] = [(1, 1), (1, 3), (10, 1), (4, 3)];

#[tokio::test(flavor = "multi_thread")]
async fn equal_items_are_one_item_with_and_without_a_closure() {
    let cluster = Cluster::local(2).await.unwrap();
    let expected = Vec::from_iter((0..FOLDERS).map(|number| (folder(number), ITEMS / FOLDERS)));
    for (partitions, parts) in SHAPES {
        let numbers = Bag::from_sequence(&cluster, Vec::from_iter(0..ITEMS), partitions).unwrap();
        let bags = [
            Bag::from_sequence(&cluster, Vec::from_iter((0..ITEMS).map(folder)), partitions).unwrap(),
            numbers.clone().map(task!(|number: u64| folder(number))),
            numbers.flat_map(task!(|number: u64| [folder(number)])),
        ];
        for bag in bags {
            let (distinct, frequencies) = (bag.clone().parts(parts).distinct(), bag.parts(parts).frequencies());
            assert_eq!(distinct.count().await.unwrap(), FOLDERS);
            assert_eq!(distinct.to_futures().await.unwrap().len(), parts as usize);
            assert_eq!(sorted(frequencies.collect().await.unwrap()), expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_keys_are_one_group_whose_items_keep_their_order() {
    let cluster = Cluster::local(2).await.unwrap();
    let groups = Vec::from_iter((0..FOLDERS).map(|number| (folder(number), numbers_in(number))));
    for (partitions, parts) in SHAPES {
        let numbers = || Bag::from_sequence(&cluster, Vec::from_iter(0..ITEMS), partitions).unwrap().parts(parts);
        let key = || task!(|number: &u64| folder(*number));
        assert_eq!(sorted(numbers().groupby(key()).collect().await.unwrap()), groups);
        assert_eq!(sorted(numbers().distinct_by(key()).collect().await.unwrap()), Vec::from_iter(0..FOLDERS));

        let push = task!(|list: Vec<u64>, number: u64| [list, vec![number]].concat());
        let chain = task!(|first: Vec<u64>, second: Vec<u64>| [first, second].concat());
        assert_eq!(sorted(numbers().foldby(key(), Vec::new(), push, chain).collect().await.unwrap()), groups);

        let folders = Bag::from_sequence(&cluster, Vec::from_iter((0..FOLDERS).map(folder)), 2).unwrap();
        let pairs = numbers().join(folders, key(), task!(|path: &Path| -> &Path { path }));
        assert_eq!(sorted(pairs.collect().await.unwrap()), Vec::from_iter((0..ITEMS).map(|n| (n, folder(n)))));
    }
}

/// A key whose hash is different each time, as an address is in each process.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Interned(u64);

impl PartialEq for Interned {
    fn eq(&self, other: &Interned) -> bool {
        self.0 == other.0
    }
}

impl Eq for Interned {}

impl Hash for Interned {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        NEXT.fetch_add(1, Ordering::Relaxed).hash(hasher);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_whose_hash_is_not_stable_is_refused_by_its_type() {
    let cluster = Cluster::local(1).await.unwrap();
    let numbers = Bag::from_sequence(&cluster, Vec::from_iter(0..ITEMS), 2).unwrap();
    let error = numbers.parts(4).groupby(task!(|number: &u64| Interned(*number))).count().await.unwrap_err();
    assert!(error.to_string().contains("Interned differs between workers"), "{error}");
}
