//! The admission handshake, tickets, secrets and the access file.

#![no_main]

use starling_fuzzing::target;
use starling_runtime as _;

libfuzzer_sys::fuzz_target!(init: target::init("handshake"), |input| target::run(input));
