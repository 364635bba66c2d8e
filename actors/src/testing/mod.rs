//! Tools for the tests of users' programs, which `starling::testing` exports.

mod cluster;
mod error;
mod round_trip;
mod test_node;

pub use self::cluster::TestCluster;
pub use self::error::TestClusterError;
pub use self::round_trip::{RoundTripError, round_trip};
pub use self::test_node::NodeSetup;
