//! Link frames, gossip, relay headers, blocks and encrypted frames.

#![no_main]

use starling_runtime as _;

starling_testing::fuzz_target!("mesh");
