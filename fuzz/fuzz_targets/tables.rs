//! Parquet pages, JSON records, the types of CSV fields, sets of keys and deletion vectors.

#![no_main]

use starling_frame as _;
use starling_fuzzing::target;
use starling_lake as _;

libfuzzer_sys::fuzz_target!(init: target::init("tables"), |input| target::run(input));
