//! Values, parts, items, arguments and spill files.

#![no_main]

use starling_runtime as _;

starling_testing::fuzz_target!("values");
