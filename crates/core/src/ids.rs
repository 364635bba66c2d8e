//! Newtypes for ids, terms and time, so that the compiler rejects a mix-up.

use std::fmt;
use std::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

/// A moment, in microseconds since an origin that the caller chose. Only differences between two times have a meaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Time(pub u64);

impl Time {
    /// Microseconds from `earlier` to `self`; 0 if `earlier` is later.
    pub fn micros_since(self, earlier: Time) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// A node of the mesh: its ed25519 public key, which the transport has authenticated.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub [u8; 32]);

impl NodeId {
    /// The whole key in hexadecimal digits.
    pub fn hex(&self) -> String {
        self.0.iter().fold(String::with_capacity(64), |text, byte| text + &format!("{byte:02x}"))
    }

    /// True if a user may mean a prefix of an id by this string. A number of fewer than 8 digits is only a name, since
    /// clusters number their workers, and an absent worker's number must not select another worker.
    pub fn may_be_prefix(name: &str) -> bool {
        const NUMBER_DIGITS_MAX: usize = 7;
        name.len() > NUMBER_DIGITS_MAX || !name.bytes().all(|byte| byte.is_ascii_digit())
    }

    /// True if this string selects the node as a [prefix](NodeId::may_be_prefix) of its id.
    pub fn has_prefix(&self, name: &str) -> bool {
        NodeId::may_be_prefix(name) && self.hex().starts_with(name)
    }
}

impl fmt::Display for NodeId {
    /// Writes the first 12 hexadecimal digits, which is enough to distinguish nodes in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[..6].iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeId({self})")
    }
}

/// One registration of a worker at the scheduler. A worker that comes back gets a new id, so that late messages of its
/// earlier registration are recognized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WorkerId(pub u32);

impl WorkerId {
    const BITS: u32 = 16;

    /// The first id that a scheduler of this term issues. Neighbouring terms use different ids.
    pub const fn first_of(term: Term) -> WorkerId {
        WorkerId((term.0 as u32) << WorkerId::BITS)
    }

    /// The worker's number within its term, counted from 0, for display.
    pub const fn number(self) -> u32 {
        self.0 & ((1 << WorkerId::BITS) - 1)
    }
}

/// One connection of a client to the scheduler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClientId(pub u32);

/// A job: the tasks that one client submitted under one name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct JobId(pub u32);

/// A task: its job and its index in that job. The client numbers its tasks from 0, without gaps.
///
/// An id that names an output may name one part of it. Parts occur only in a worker's inputs and stores; the scheduler
/// handles whole outputs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskId {
    /// The job that the task belongs to.
    pub job: JobId,
    /// The task's index in the job, counted from 0 without gaps.
    pub index: u32,
    /// 0 for the whole output, otherwise the number of the named part plus 1.
    part: u32,
}

impl TaskId {
    /// The task `index` of `job`, which also names its whole output.
    pub const fn new(job: JobId, index: u32) -> TaskId {
        TaskId { job, index, part: 0 }
    }

    /// Part `number` of this task's output. `u32::MAX` is not a part's number and gives the whole output.
    pub const fn part(self, number: u32) -> TaskId {
        TaskId { part: number.wrapping_add(1), ..self }
    }

    /// The whole output that this part belongs to.
    pub const fn whole(self) -> TaskId {
        TaskId { part: 0, ..self }
    }

    /// True if this id names a part of an output.
    pub const fn is_part(self) -> bool {
        self.part != 0
    }

    /// The number of the named part; `None` for a whole output.
    pub const fn part_number(self) -> Option<u32> {
        self.part.checked_sub(1)
    }
}

impl Hash for TaskId {
    /// Hashes part and index as one word, so that parts cost nothing. Few part numbers occur in one table, and mostly
    /// none.
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u32(self.job.0);
        state.write_u64(u64::from(self.part) << 32 | u64::from(self.index));
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.job.0, self.index)?;
        self.part_number().map_or(Ok(()), |number| write!(f, "/{number}"))
    }
}

impl fmt::Debug for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TaskId({self})")
    }
}

/// A function that tasks run, named by a hash of its path, signature and version. The hash is the same in every build
/// of the same source.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KindId(pub u64);

impl fmt::Debug for KindId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KindId({:016x})", self.0)
    }
}

/// The scheduler's election term. A message with an older term comes from a deposed scheduler.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Term(pub u64);

impl Term {
    const BITS: u32 = 20;

    /// The term before the first one of a cluster that is founded at this time. It is later than every term of an older
    /// cluster, so that nodes which knew that cluster follow the new one. `nonce` is a random number that makes the
    /// attempts of two clusters differ.
    pub const fn before_founding(unix_seconds: u64, nonce: u32) -> Term {
        Term(unix_seconds << Term::BITS | (nonce & 0x7ff) as u64)
    }

    /// The term that comes this many elections later.
    pub const fn after(self, elections: u64) -> Term {
        Term(self.0.saturating_add(elections))
    }

    /// The term's number within its cluster, for display.
    pub const fn number(self) -> u64 {
        self.0 & ((1 << Term::BITS) - 1)
    }
}

/// The number of one attempt of a task. A message with another attempt than the current one is late or duplicated, and
/// is ignored. A scheduler counts from [`Attempt::first_of`] its term, so that no two terms issue the same number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Attempt(pub u32);

impl Attempt {
    const BITS: u32 = 20;

    /// The base from which a scheduler of this term numbers attempts. It repeats only every 4096 terms.
    pub const fn first_of(term: Term) -> Attempt {
        Attempt((term.0 as u32) << Attempt::BITS)
    }

    /// The attempt's number within its term, counted from 1, for display.
    pub const fn number(self) -> u32 {
        self.0 & ((1 << Attempt::BITS) - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_id_derives_from_its_task_and_is_a_distinct_key() {
        let whole = TaskId::new(JobId(3), 7);
        let part = whole.part(0);
        assert_eq!(
            (whole.to_string(), part.to_string(), whole.part(12).to_string()),
            ("3.7".into(), "3.7/0".into(), "3.7/12".into())
        );
        assert_eq!((part.is_part(), part.part_number(), part.whole()), (true, Some(0), whole));
        assert_eq!((whole.is_part(), whole.part_number(), whole.whole()), (false, None, whole));
        assert!(part != whole && part != whole.part(1) && part.part(4) == whole.part(4));
        assert_eq!(whole.part(u32::MAX), whole);
    }
}
