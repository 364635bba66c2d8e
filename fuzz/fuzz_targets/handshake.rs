//! The admission handshake, tickets, secrets and the access file.

#![no_main]

use starling_runtime as _;

starling_testing::fuzz_target!("handshake");
