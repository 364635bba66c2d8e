//! The messages of the worker, the coordinator, the directory and the registry, and the ledger.

#![no_main]

use starling_core as _;

starling_testing::fuzz_target!("machines");
