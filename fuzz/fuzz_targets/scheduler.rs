//! The scheduler's messages and records.

#![no_main]

use starling_core as _;

starling_testing::fuzz_target!("scheduler");
