//! The scheduler's messages and records.

#![no_main]

use starling_core as _;
use starling_fuzzing::target;

libfuzzer_sys::fuzz_target!(init: target::init("scheduler"), |input| target::run(input));
