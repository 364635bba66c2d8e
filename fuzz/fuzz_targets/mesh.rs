//! Link frames, gossip, relay headers, blocks and encrypted frames.

#![no_main]

use starling_fuzzing::target;
use starling_runtime as _;

libfuzzer_sys::fuzz_target!(init: target::init("mesh"), |input| target::run(input));
