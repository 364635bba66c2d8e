//! The quorum's messages and files, those of links and remote actors, the file of peers, and the dashboard's headers.

#![no_main]

use starling_actors as _;
use starling_fuzzing::target;
use starling_link as _;
use starling_observe as _;
use starling_quorum as _;
use starling_remote as _;

libfuzzer_sys::fuzz_target!(init: target::init("nodes"), |input| target::run(input));
