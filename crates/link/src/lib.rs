//! Control links, the search for the leader, and questions that any node answers. Both clients and nodes use these.
//!
//! This folder imports only `background`.

mod data_report;
mod directory_link;
mod hello;
mod leader_route;
mod leaders;
mod locating;
mod message_receiver;
mod no_leader;
mod node_log;
mod node_status;
mod outbox;
pub(crate) mod question;
mod worker_vitals;

pub use self::data_report::DataReport;
pub(crate) use self::directory_link::{ActorSpawner, DirectoryLink};
pub(crate) use self::hello::{Hello, LinkRefusal, Welcome, compare_kinds, encode_one};
pub(crate) use self::leader_route::{LeaderRoute, join_any, remote_actors};
pub(crate) use self::leaders::{Leaders, member_may_lead};
pub(crate) use self::locating::{ask_holders, find};
pub(crate) use self::message_receiver::{MessageReceiver, next_messages};
pub(crate) use self::no_leader::why_nobody_leads;
pub use self::node_log::{LogLine, NodeLog};
pub use self::node_status::{MemberStatus, NodeStatus, QuorumStatus};
pub(crate) use self::outbox::{Outbox, frame_with};
pub use self::worker_vitals::WorkerVitals;
