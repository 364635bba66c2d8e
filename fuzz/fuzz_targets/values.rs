//! Values, parts, items, arguments and spill files.

#![no_main]

use starling_fuzzing::target;
use starling_runtime as _;

libfuzzer_sys::fuzz_target!(init: target::init("values"), |input| target::run(input));
