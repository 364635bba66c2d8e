//! Control links, leader discovery, and RPCs that any node serves. Used by both clients and nodes.

pub mod background;
mod dashboard_address;
mod data_report;
mod directory_lease;
mod directory_link;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod hello;
mod leader_route;
mod leaders;
mod locating;
mod message_receiver;
mod no_leader;
mod no_outputs;
mod node_log;
mod node_status;
mod outbox;
pub mod printed_address;
pub mod question;
mod viewers;

pub use self::dashboard_address::{DashboardAddress, ServedDashboard, socket_addr};
pub use self::data_report::DataReport;
pub use self::directory_link::{ActorSpawner, DirectoryLink};
pub use self::hello::{Hello, LinkRefusal, VoteRelease, Welcome, encode_one};
pub use self::leader_route::{LeaderRoute, join_any, remote_actors};
pub use self::leaders::{Leaders, member_may_lead};
pub use self::locating::{ask_holders, find};
pub use self::message_receiver::{MessageReceiver, next_messages};
pub use self::no_leader::no_leader_reason;
pub use self::no_outputs::NoOutputs;
pub use self::node_log::{LogLine, NodeLog};
pub use self::node_status::{MemberStatus, NodeStatus, QuorumStatus};
pub use self::outbox::{Outbox, frame_with};
pub use self::viewers::forbidden_to_viewers;
pub use starling_core::vitals::WorkerVitals;

/// The suffix of a worker's error message when it refuses a value for a transient reason.
pub const TRY_AGAIN: &str = "try again in a moment";
