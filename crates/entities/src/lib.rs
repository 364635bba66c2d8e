//! Entities: an actor for each key, with durable state. `docs/entities.md` is the manual, and
//! `docs/internals/entities.md` explains why an acknowledged change survives.
//!
//! ```text
//! EntityRef -> router ==link==> host -> activation -> committer ==session==> coordinator -> Raft log -> redb
//!                ^                                        |                       |
//!                +------- the answer, once committed -----+                       |
//!                +--------------------------- the owner of each shard ------------+
//! ```
//!
//! - `entity`, `context`, `entity_ref`, `post`, `topics`, `error`, `testing`: what programs use. `admin`: what
//!   operators use. `registry`: entity types, type-erased.
//! - `router`: a node's unanswered calls, which it resends when a shard moves. `host`: a node's active entities.
//! - `session`: a node's link to the `coordinator`, which runs on the leader, assigns shards and writes the table.
//!   `linger`: the size of its batches. `clock`, `roster`: what it says about the time and about other nodes.
//! - `record`, `receipts`, `suspicions`, `retries`, `mail`, `idempotency`, `storage`: the stored form.
//! - `wire`, `outbox`, `codec`, `envelope`: the messages. `gate`: those that need protocol 16.
//! - `node`: the parts of one node. `leaving`: its shutdown. `metrics`: what it measures.
//! - `environment`: the network, the clock and the executors, which the node or the simulator provides.

mod admin;
mod clock;
mod codec;
mod context;
mod coordinator;
mod entity;
mod entity_ref;
mod envelope;
mod environment;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod gate;
mod host;
mod idempotency;
mod ids;
#[cfg(test)]
mod layout_tests;
mod leaving;
mod linger;
mod mail;
mod metrics;
mod node;
mod outbox;
mod post;
mod receipts;
mod record;
mod registry;
mod retries;
mod roster;
mod router;
mod session;
mod storage;
mod suspicions;
mod testing;
mod topics;
mod wire;

pub use admin::feeds::{ChangeBatch, ChangeFeed, FeedInfo};
pub use admin::scan::{KeyRange, Scan};
pub use admin::{AdminError, Backlog, DeadLetter, Encoded, EntityAdmin, RetriedLetters, StoredEntity};
pub use context::Context;
pub use entity::{Accepts, Durable, Entity, Handler, Registered, StoredState};
pub use entity_ref::{EntityRef, Idempotent};
pub use error::EntityError;
pub use ids::{Epoch, MessageId};
pub use node::{Entities, EntityStats};
pub use post::{PostBuilder, PostFailure, PostOutcome, PostReply};
pub use starling_core::protocol::{EntityHost, EntityLoad, EntityOverview, EntityTypeOverview};
pub use testing::TestEntities;
pub use topics::{Subscription, Topic};

/// What a node or the simulator needs to run entities.
#[doc(hidden)]
pub mod embed {
    pub use crate::admin::backup::BackupStream;
    pub use crate::clock::ClockSkew;
    pub use crate::codec::encode_message;
    pub use crate::envelope::EncodedMessage;
    pub use crate::environment::{ConnectError, Connection, Environment, Presence};
    pub use crate::host::runs::polled_handler;
    pub use crate::metrics::{Latencies, NodeTypeMetrics};
    pub use crate::node::{EntityService, ServiceConfig};
    pub use crate::registry::{EntityType, HandlerDef, Persistence, Registration};
    pub use crate::storage::RedbStorage;
    pub use inventory;
    pub use serde::Serialize;
}
