//! The metadata of npy files and Zarr arrays.

#![no_main]

use starling_arrays as _;
use starling_fuzzing::target;

libfuzzer_sys::fuzz_target!(init: target::init("arrays"), |input| target::run(input));
