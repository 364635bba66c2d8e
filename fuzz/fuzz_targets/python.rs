//! The frames and requests of Python processes, the results of actors, and the list of plugins.

#![no_main]

use starling_pyhost as _;

starling_testing::fuzz_target!("python");
