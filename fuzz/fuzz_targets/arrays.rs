//! The metadata of npy files and Zarr arrays.

#![no_main]

use starling_arrays as _;

starling_testing::fuzz_target!("arrays");
