//! The envelopes of messages, the ledger's entries, and the inputs and outputs of the state machines.
//!
//! | between | envelope | its variant `Base` holds |
//! |---|---|---|
//! | client and scheduler | [`ClientMessage`], [`ClientReply`] | `FromClient`, `ToClient` |
//! | worker and scheduler | [`WorkerMessage`], [`WorkerOrder`] | `FromWorker`, `ToWorker` |
//! | voters | [`LedgerEntry`], [`LedgerState`] | |
//! | the scheduler and its actor | [`Input`], [`Outputs`] | |
//! | the worker and its actor | [`WorkerEvent`], [`WorkerEffect`] | `worker::Event`, `worker::Effect` |
//!
//! Only the wire and stored data constrain these types and those of [`wire`](crate::wire). Postcard writes the position
//! of a variant, so a variant is never removed or moved, and `Base` is never flattened. A new message is a new variant
//! at the end of its enum, and is sent only to a peer whose protocol has it. The enums are exhaustive, so that the
//! compiler finds every place that has to handle a new variant.

mod builds;
mod entities;
mod exchanges;
mod explanation;
mod fingerprints;
mod functions;
mod input_sets;
mod ledger;
mod machines;
mod messages;
pub(crate) mod stored_weight;
#[cfg(test)]
mod tests;
mod trace;

pub use self::builds::{BuildId, BuildInfo, append_callees, callees_of};
pub use self::entities::{EntityHost, EntityLoad, EntityOverview, EntityTypeOverview};
pub use self::exchanges::{ExchangeEvent, ExchangeStats};
pub use self::explanation::{ObstacleReason, StateReason, TaskExplanation, WorkerObstacle};
pub use self::fingerprints::{
    OutputFingerprint, OutputVersion, StaleAttempts, VersionLog, VersionReport, VersionUpdate,
};
pub use self::functions::{KindDifference, is_built_in, lacks_inner_function, missing_inner_function, other_item_type};
pub(crate) use self::input_sets::expand_assignment;
pub use self::input_sets::{INPUT_SET, INPUT_SET_NAME, SetMember};
pub use self::ledger::{GivenUpActor, LedgerEntry, LedgerState, SnapshotFloor, TableBatch};
pub use self::machines::{Input, InputItem, Outputs, WorkerEffect, WorkerEffects, WorkerEvent};
pub use self::messages::{AllowedCall, ClientMessage, ClientReply, WorkerMessage, WorkerOrder};
pub use self::trace::W3cContext;

/// The first protocol whose links carry envelopes. Recordings and voters' files of earlier protocols are still read.
pub const V11: u32 = 11;
/// The first protocol in which unneeded tasks finish their calls.
pub const V14: u32 = 14;
/// The first protocol in which writers finish after a cancellation, Python's slots drop surplus requests for each
/// other, and workers may have different tasks.
pub const V15: u32 = 15;
/// The protocol of release 0.6.0.
pub const V16: u32 = 16;
