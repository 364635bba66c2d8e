//! A program in two builds. The test contains the new build, and the example `previous_build` the old one.

#![cfg_attr(not(test), allow(dead_code, reason = "only the new build is a client"))]

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling::Bag;
use starling::prelude::task;

/// A helper function that differs between the builds. It takes long enough for every worker to get some tasks.
fn with_tax(cents: u64) -> u64 {
    std::thread::sleep(Duration::from_millis(20));
    cents + if cfg!(test) { 21 } else { 19 }
}

#[starling::task(module = "shop")]
pub fn price(cents: u64) -> u64 {
    with_tax(cents)
}

#[cfg(not(test))]
#[starling::task(module = "shop")]
pub fn power(x: u64) -> u64 {
    x * x
}

#[cfg(test)]
#[starling::task(module = "shop")]
pub fn power(x: u64) -> u64 {
    x * x * x
}

#[cfg(not(test))]
#[starling::task(module = "shop")]
pub fn double(x: u64) -> u64 {
    x + x
}

#[cfg(test)]
#[starling::task(module = "shop", compare_body = false)]
pub fn double(x: u64) -> u64 {
    2 * x
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Transfer {
    #[cfg(test)]
    pub to: u32,
    pub from: u32,
    #[cfg(not(test))]
    pub to: u32,
}

pub fn prices(cents: Bag<u64>) -> Bag<u64> {
    cents.map(task!(module = "shop", |cents: u64| with_tax(cents)))
}

pub fn payers(transfers: Bag<Transfer>) -> Bag<u32> {
    transfers.map(task!(module = "shop", |transfer: Transfer| transfer.from))
}

pub fn transfers_to_bank(payers: Bag<u32>) -> Bag<Transfer> {
    payers.map(task!(module = "shop", |from: u32| Transfer { from, to: 0 }))
}
