//! Parquet pages, JSON records, the types of CSV fields, sets of keys, streams of batches, Hive partitions, queries
//! from Python, and the schemas and deletion vectors of lake tables.

#![no_main]

use starling_frame as _;
use starling_frame_common as _;
use starling_lake as _;

starling_testing::fuzz_target!("tables");
