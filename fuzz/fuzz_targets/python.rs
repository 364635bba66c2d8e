//! The frames and requests of Python processes, the results of actors, and the list of plugins.

#![no_main]

use starling_fuzzing::target;
use starling_pyhost as _;

libfuzzer_sys::fuzz_target!(init: target::init("python"), |input| target::run(input));
