//! CSV, lines, gzip members, JSON arrays, XML rows, AWS profiles, configuration files and scheduler files.

#![no_main]

use starling_bag as _;
use starling_cli as _;
use starling_files as _;

starling_testing::fuzz_target!("text");
