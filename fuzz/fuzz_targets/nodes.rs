//! The quorum's messages and files, those of links, remote actors and entities, the file of peers, and the dashboard's
//! headers.

#![no_main]

use starling_actors as _;
use starling_entities as _;
use starling_link as _;
use starling_observe as _;
use starling_quorum as _;
use starling_remote as _;

starling_testing::fuzz_target!("nodes");
