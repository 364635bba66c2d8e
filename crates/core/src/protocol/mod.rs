//! The current protocol: envelopes for the messages, ledger entries, and state machine inputs and outputs.
//! "Released" types are those of the previous release's public API, which uses protocol 10.
//!
//! Programs may match the enums of [`wire`](crate::wire), [`ledger`](crate::ledger) and the machines exhaustively, so
//! these cannot grow. The types here wrap them, and `starling` does not export this module: a new message is a new
//! variant at the end of its envelope. They are exhaustive on purpose, so that the compiler finds every place that has
//! to handle it.
//!
//! | between | envelope | released form |
//! |---|---|---|
//! | client and scheduler | [`ClientMessage`], [`ClientReply`] | `FromClient`, `ToClient` |
//! | worker and scheduler | [`WorkerMessage`], [`WorkerOrder`] | `FromWorker`, `ToWorker` |
//! | voters | [`LedgerEntry`], [`LedgerState`] | `Entry`, `Ledger` |
//! | the scheduler and its actor | [`Input`], [`Outputs`] | `scheduler::Event`, `scheduler::Effects` |
//! | the worker and its actor | [`WorkerEvent`], [`WorkerEffect`] | `worker::Event`, `worker::Effect` |
//!
//! The released forms are those of protocol 10. The private module `v10` converts them, by [`Envelope`], where a link
//! or a file is read or written and in the machines' `handle` methods. Nothing else knows how protocol 10 encodes a
//! message.
//!
//! One such encoding is also in the current protocol: [`FailureCause::process_ended`](crate::failure::FailureCause).
//! The released `TaskFailure` is the error of tasks, futures, explanations and task streams, so it has no envelope.

// `starling` does not export this module, and a new message should break every match that lacks it.
#![allow(clippy::exhaustive_enums, clippy::exhaustive_structs)]

mod entities;
mod exchanges;
mod explanation;
mod fingerprints;
mod functions;
mod input_sets;
mod ledger;
mod machines;
mod messages;
#[cfg(test)]
mod tests;
mod trace;
mod v10;

pub use self::entities::{EntityHost, EntityLoad, EntityOverview, EntityTypeOverview};
pub use self::exchanges::{ExchangeEvent, ExchangeStats};
pub use self::explanation::{ObstacleReason, StateReason, TaskExplanation, WorkerObstacle};
pub use self::fingerprints::{
    OutputFingerprint, OutputVersion, StaleAttempts, VersionLog, VersionReport, VersionUpdate,
};
pub use self::functions::{KindDifference, is_built_in, lacks_inner_function, missing_inner_function};
pub(crate) use self::input_sets::expand_assignment;
pub use self::input_sets::{INPUT_SET, INPUT_SET_NAME, SetMember};
pub use self::ledger::{GivenUpActor, LedgerEntry, LedgerState, SnapshotFloor, TableBatch};
pub use self::machines::{Input, InputItem, Outputs, WorkerEffect, WorkerEffects, WorkerEvent};
pub use self::messages::{AllowedCall, ClientMessage, ClientReply, WorkerMessage, WorkerOrder};
pub use self::trace::W3cContext;

/// The first protocol whose links carry envelopes.
pub const V11: u32 = 11;
/// The first protocol with posts between entities, the handover of votes, and limits for each step of a task.
pub const V12: u32 = 12;
/// The protocol of release 0.3. Links do not drop its messages for an older peer, so a sender checks the peer first.
pub const V13: u32 = 13;
/// The first protocol in which unneeded tasks finish their calls. A sender checks the peer first, as for [`V13`].
pub const V14: u32 = 14;
/// The first protocol in which writers finish after a cancellation, Python's slots drop surplus requests for each
/// other, and workers may have different tasks. A sender checks the peer first, as for [`V13`].
pub const V15: u32 = 15;

/// A type of the current protocol that extends a released one.
pub trait Envelope: Sized {
    /// The type of protocol 10.
    type V10;

    /// Converts a value of protocol 10.
    fn from_v10(value: Self::V10) -> Self;

    /// The same in protocol 10, or `None` if that cannot express it. A link to a peer of protocol 10 drops such a
    /// message, so a sender that depends on it checks the peer's protocol first.
    fn into_v10(self) -> Option<Self::V10>;

    /// False for a message that protocol 11 lacks. A link to a peer of that protocol drops it.
    fn is_in_v11(&self) -> bool {
        true
    }
}
