//! The wire types of coordination: requests ([`Ask`]), replies, and the operations in the replicated log ([`Step`]).
//!
//! In all messages, `of` is a lease's name, and `seen` is a cumulative acknowledgement of replies.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    LEASE_MS_MAX, LEASE_MS_MIN, LEAVES_MAX, METADATA_BYTES_MAX, NAME_BYTES_MAX, PATH_PARTS_MAX, TEXT_BYTES_MAX,
    VALUE_BYTES_MAX, VALUES_BYTES_MAX, metadata,
};

/// A client's identity at the coordinator, a random number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId(pub u128);

/// The identity of a request. The numbers of a session's requests grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestId {
    /// The session that sent the request.
    pub session: SessionId,
    /// The request's number within its session.
    pub number: u64,
}

/// The kind of a lease. Each kind has its own names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LeaseKind {
    /// A lock, which has one lease at a time.
    Lock,
    /// A semaphore.
    Semaphore,
}

/// The name of a lock or a semaphore.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LeaseName {
    /// Lock or semaphore.
    pub kind: LeaseKind,
    /// The name within its kind.
    pub name: String,
}

/// A path in the metadata: the keys from the root object on. Empty for the whole metadata.
pub type Path = Vec<String>;

/// A mutating request. It is appended to the log once it can be applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Takes a lease of a lock or semaphore. Waits for a free one. Answered by [`Outcome::Granted`].
    Acquire {
        /// The lock or semaphore.
        of: LeaseName,
        /// The number of leases that exist at a time. All requests must give the same number while any lease is taken.
        limit: u32,
        /// The time after which the lease of a silent session ends, in milliseconds.
        lease_ms: u32,
    },
    /// Ends a lease. Answered by [`Outcome::Flag`]: true if the lease existed.
    Release {
        /// The lock or semaphore.
        of: LeaseName,
        /// The lease's token.
        token: u64,
    },
    /// Sets an event.
    SetEvent(String),
    /// Clears an event.
    ClearEvent(String),
    /// Adds a value to the end of a queue. Waits until the queue has fewer than `maxsize` values.
    Put {
        /// The queue's name.
        queue: String,
        /// The queue's limit; 0 for none.
        maxsize: u64,
        /// The value.
        value: Bytes,
    },
    /// Returns a value to the front of a queue after a client took it and could not use it.
    PutBack {
        /// The queue's name.
        queue: String,
        /// The value.
        value: Bytes,
    },
    /// Takes a value from the front of a queue. Waits for one. Answered by [`Outcome::Value`].
    Get {
        /// The queue's name.
        queue: String,
    },
    /// Drops all values of a queue. Answered by [`Outcome::Count`].
    ClearQueue(String),
    /// Sets a variable.
    SetVariable {
        /// The variable's name.
        name: String,
        /// The new value.
        value: Bytes,
    },
    /// Deletes a variable. Answered by [`Outcome::Flag`]: true if it had a value.
    DeleteVariable(String),
    /// Replaces everything at a path by these leaves.
    SetMetadata {
        /// The path.
        path: Path,
        /// The leaves' paths, which start with `path`, each with its JSON.
        leaves: Vec<(Path, String)>,
    },
    /// Deletes everything at a path. Answered by [`Outcome::Flag`]: true if there was something.
    DeleteMetadata(Path),
    /// Adds an event to a topic. Answered by [`Outcome::Count`]: the event's number.
    Log {
        /// The topic's name.
        topic: String,
        /// The time in milliseconds since the Unix epoch, which the coordinator fills in.
        at_unix_ms: u64,
        /// The event's JSON.
        value: String,
    },
}

/// A read-only request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Read {
    /// The number of taken leases. Answered by [`Outcome::Count`].
    Leases(LeaseName),
    /// The state of an event. Answered by [`Outcome::Flag`]: true if it is set.
    IsSet(String),
    /// Waits until an event is set.
    WaitSet(String),
    /// The number of values in a queue. Answered by [`Outcome::Count`].
    Len(String),
    /// The value of a variable. Waits until it has one. Answered by [`Outcome::Value`].
    Variable(String),
    /// The metadata at a path. Answered by [`Outcome::Leaves`].
    Metadata(Path),
    /// The events of a topic after a certain one. Waits until there is one. Answered by [`Outcome::Events`].
    Events {
        /// The topic's name.
        topic: String,
        /// The number of the last event that the session knows. Events are numbered from 1.
        after: u64,
    },
    /// The number of a topic's last event, 0 if it has none. Answered by [`Outcome::Count`].
    LastEvent(String),
    /// The names of all topics. Answered by [`Outcome::Names`].
    Topics,
}

/// A request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Changes something.
    Change(Change),
    /// Reads something.
    Read(Read),
    /// Waits until `parties` requests wait at this barrier. Answered by [`Outcome::Passed`].
    Arrive {
        /// The barrier's name.
        barrier: String,
        /// The number of parties. All waiting requests must give the same number.
        parties: u32,
    },
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The request was executed.
    Done,
    /// The request timed out.
    TimedOut,
    /// The request was cancelled in time.
    Cancelled,
    /// The fencing token of a lease. Later leases of the same name have greater tokens.
    Granted(u64),
    /// A boolean.
    Flag(bool),
    /// A number.
    Count(u64),
    /// A value.
    Value(Bytes),
    /// All parties of a barrier have arrived.
    Passed {
        /// The barrier's generation, which increases each time that the barrier opens.
        generation: u64,
        /// The number of this party, counted from 0.
        index: u32,
    },
    /// Metadata: the path of each leaf with its JSON.
    Leaves(Vec<(Path, String)>),
    /// Events, ordered by number.
    Events(Vec<Logged>),
    /// Names, in alphabetical order.
    Names(Vec<String>),
}

/// An event of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logged {
    /// The event's number in its topic, counted from 1.
    pub number: u64,
    /// The time when the event was logged, in milliseconds since the Unix epoch, by the clock of the node that held the
    /// scheduler.
    pub at_unix_ms: u64,
    /// The event's JSON.
    pub value: String,
}

/// The reason why a request was refused. The request has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refused {
    /// The name is empty or too long.
    #[error("a name has 1 to {NAME_BYTES_MAX} bytes, and this one has {nbytes}")]
    BadName {
        /// The name's length, in bytes.
        nbytes: usize,
    },
    /// The value is too large.
    #[error(
        "a value of {nbytes} bytes exceeds the limit of {max} bytes: share a Future of it or a file's name instead"
    )]
    TooLarge {
        /// The value's encoded size, in bytes.
        nbytes: usize,
        /// The limit, in bytes.
        max: usize,
    },
    /// The cluster's storage limit for values is reached.
    #[error(
        "queues, variables, metadata and events hold at most {VALUES_BYTES_MAX} bytes together, \
         {METADATA_BYTES_MAX} of them in metadata: get or delete some first"
    )]
    OutOfRoom,
    /// A number is outside its bounds.
    #[error("{what} must be from {least} to {most}")]
    OutOfBounds {
        /// The number's meaning.
        what: String,
        /// The smallest allowed value.
        least: u64,
        /// The largest allowed value.
        most: u64,
    },
    /// The semaphore is in use with another limit.
    #[error("the semaphore is in use with {limit} leases: pass the same number")]
    LimitDiffers {
        /// The limit in use.
        limit: u32,
    },
    /// Other clients wait at the barrier for another number of parties.
    #[error("the barrier is in use for {parties} parties: pass the same number")]
    PartiesDiffer {
        /// The number that they wait for.
        parties: u32,
    },
    /// The metadata at a path is a value, and has no keys.
    #[error("the metadata at {} is not an object, so nothing can be set below it: delete it first", .path.join("."))]
    NotAnObject {
        /// The path of that value.
        path: Path,
    },
    /// The cluster has as many topics as it may have.
    #[error("the cluster has {} topics already: log to one of them", super::TOPICS_MAX)]
    TooManyTopics,
    /// The cluster knows as many sessions as it may know.
    #[error("the limit of {} coordinating clients in ten minutes is reached: try again later", super::SESSIONS_MAX)]
    TooManySessions,
    /// As many requests wait as may wait.
    #[error("too many requests are waiting: try again later")]
    TooManyWaiting,
    /// The session was silent for too long and is forgotten.
    #[error(
        "the client was unreachable for so long that its leases have ended, and its last requests may or may not have \
         been carried out"
    )]
    Expired,
}

/// A message from a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromSession {
    /// Sends a request. Answered once by [`ToSession::Answer`].
    Request {
        /// The request's number, greater than that of any earlier request.
        number: u64,
        /// The sequence number up to which the session has seen all answers.
        seen: u64,
        /// The time that the request may wait, in milliseconds; `None` for no limit.
        wait_ms: Option<u64>,
        /// The request.
        ask: Ask,
    },
    /// Cancels a waiting request. Answered by [`Outcome::Cancelled`] if that is in time.
    Cancel {
        /// The request's number.
        number: u64,
    },
    /// Shows that the session is alive. Answered by [`ToSession::Pong`].
    Ping {
        /// A number that the answer repeats.
        number: u64,
        /// The sequence number up to which the session has seen all answers.
        seen: u64,
    },
    /// Ends the session and its leases.
    Leave,
}

/// A message from the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToSession {
    /// The session is open. This is the first message on every link.
    Opened,
    /// The session is unknown, or cannot be opened. This is the last message on the link.
    NotOpened(Refused),
    /// The answer to a request.
    Answer {
        /// The request's number.
        number: u64,
        /// The number of this result in the sequence of the session's changes, counted from 1; `None` if the request
        /// has changed nothing, so that its result is not remembered.
        seq: Option<u64>,
        /// The result.
        outcome: Result<Outcome, Refused>,
    },
    /// The answer to a ping.
    Pong {
        /// The ping's number.
        number: u64,
    },
    /// A lease has ended because the session was silent for too long.
    Lost {
        /// The lease's token.
        token: u64,
    },
}

/// An operation in the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Opens a session.
    Open(SessionId),
    /// Closes a session, ends its leases and forgets its results.
    Close(SessionId),
    /// Executes a change for a session.
    Do {
        /// The session's request.
        request: RequestId,
        /// The sequence number up to which the session has seen all answers.
        seen: u64,
        /// The change.
        change: Change,
    },
    /// Lets the parties of a barrier pass.
    Pass(Vec<RequestId>),
    /// Ends a lease because its session was silent for too long.
    Expire {
        /// The lock or semaphore.
        of: LeaseName,
        /// The lease's token.
        token: u64,
    },
    /// Notes which answers a session has seen.
    Seen {
        /// The session.
        session: SessionId,
        /// The sequence number up to which it has seen all answers.
        seen: u64,
    },
}

impl Ask {
    /// Checks the bounds that do not depend on the cluster's state.
    pub fn check(&self) -> Result<(), Refused> {
        match self {
            Ask::Change(change) => change.check(),
            Ask::Read(read) => read.check(),
            Ask::Arrive { barrier, parties } => {
                check_name(barrier)?;
                check_range("the number of parties", u64::from(*parties), 1, super::WAITERS_MAX as u64)
            }
        }
    }
}

impl Change {
    fn check(&self) -> Result<(), Refused> {
        match self {
            Change::Acquire { of, limit, lease_ms } => {
                check_name(&of.name)?;
                check_range("the number of leases", u64::from(*limit), 1, u64::from(u32::MAX))?;
                let [min, max] = [LEASE_MS_MIN, LEASE_MS_MAX].map(u64::from);
                check_range("a lease's milliseconds", u64::from(*lease_ms), min, max)
            }
            Change::Release { of, .. } => check_name(&of.name),
            Change::SetEvent(name)
            | Change::ClearEvent(name)
            | Change::ClearQueue(name)
            | Change::DeleteVariable(name) => check_name(name),
            Change::Get { queue } => check_name(queue),
            Change::Put { queue: name, value, .. }
            | Change::PutBack { queue: name, value }
            | Change::SetVariable { name, value } => {
                check_name(name)?;
                check_size(value.len(), VALUE_BYTES_MAX)
            }
            Change::SetMetadata { path, leaves } => {
                check_path(path)?;
                check_range("the number of values set at once", leaves.len() as u64, 1, LEAVES_MAX as u64)?;
                leaves.iter().try_for_each(|(leaf, text)| {
                    check_path(leaf)?;
                    check_size(text.len(), TEXT_BYTES_MAX)
                })?;
                // All leaves together have the same limit as one value.
                check_size(self.nbytes(), VALUE_BYTES_MAX)?;
                metadata::check_leaves(path, leaves)
            }
            Change::DeleteMetadata(path) => check_path(path),
            Change::Log { topic, value, .. } => {
                check_name(topic)?;
                check_size(value.len(), TEXT_BYTES_MAX)
            }
        }
    }

    /// The approximate size of the change in the log, in bytes.
    pub(super) fn nbytes(&self) -> usize {
        let payload_bytes = match self {
            Change::Put { value, .. } | Change::PutBack { value, .. } | Change::SetVariable { value, .. } => {
                value.len()
            }
            Change::SetMetadata { leaves, .. } => {
                let leaf_bytes =
                    |(path, text): &(Path, String)| path.iter().map(String::len).sum::<usize>() + text.len();
                leaves.iter().map(leaf_bytes).sum()
            }
            Change::Log { value, .. } => value.len(),
            _ => 0,
        };
        payload_bytes + NAME_BYTES_MAX
    }
}

impl Read {
    fn check(&self) -> Result<(), Refused> {
        match self {
            Read::Leases(of) => check_name(&of.name),
            Read::IsSet(name)
            | Read::WaitSet(name)
            | Read::Len(name)
            | Read::Variable(name)
            | Read::LastEvent(name) => check_name(name),
            Read::Events { topic, .. } => check_name(topic),
            Read::Metadata(path) => check_path(path),
            Read::Topics => Ok(()),
        }
    }
}

impl Step {
    /// The approximate size of the step in the log, in bytes.
    pub(super) fn nbytes(&self) -> usize {
        match self {
            Step::Do { change, .. } => change.nbytes(),
            Step::Pass(waiting) => waiting.len() * 32,
            Step::Open(_) | Step::Close(_) | Step::Expire { .. } | Step::Seen { .. } => NAME_BYTES_MAX,
        }
    }
}

fn check_name(name: &str) -> Result<(), Refused> {
    match name.len() {
        1..=NAME_BYTES_MAX => Ok(()),
        nbytes => Err(Refused::BadName { nbytes }),
    }
}

fn check_path(path: &[String]) -> Result<(), Refused> {
    check_range("the number of keys in a metadata path", path.len() as u64, 0, PATH_PARTS_MAX as u64)?;
    path.iter().try_for_each(|part| check_name(part))
}

fn check_size(nbytes: usize, max: usize) -> Result<(), Refused> {
    if nbytes <= max { Ok(()) } else { Err(Refused::TooLarge { nbytes, max }) }
}

fn check_range(what: &str, number: u64, least: u64, most: u64) -> Result<(), Refused> {
    if (least..=most).contains(&number) {
        Ok(())
    } else {
        Err(Refused::OutOfBounds { what: what.to_owned(), least, most })
    }
}
