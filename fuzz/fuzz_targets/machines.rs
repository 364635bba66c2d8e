//! The messages of the worker, the coordinator, the directory and the registry, and the ledger.

#![no_main]

use starling_core as _;
use starling_fuzzing::target;

libfuzzer_sys::fuzz_target!(init: target::init("machines"), |input| target::run(input));
