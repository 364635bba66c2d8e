//! Task specifications: the function, arguments, options and restrictions that a client submits.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::allocation::CORES;
use crate::ids::{KindId, TaskId};

/// One task as its client describes it. Of the payload, the scheduler reads only the
/// [callees](crate::protocol::callees_of) behind the encoded arguments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSpec {
    /// The task's id, with the next free index of its job.
    pub task: TaskId,
    /// The function to run, or a [label](crate::label) of the function.
    pub kind: KindId,
    /// The encoded arguments. They refer to `inputs` by position.
    pub payload: Bytes,
    /// The tasks whose outputs are arguments. They belong to the same job and have smaller indices, so that a cycle
    /// cannot be expressed. Duplicates are allowed.
    pub inputs: SmallVec<u32, 3>,
    /// The task's priority, retries, limits and requirements.
    pub options: TaskOptions,
}

/// A task's priority, retries, limits and requirements.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskOptions {
    /// Tasks with a higher priority run first, whenever they were submitted.
    pub priority: i32,
    /// The number of times that the task is retried after it returned an error, panicked or timed out. Lost workers do
    /// not count.
    pub retries: u16,
    /// True if the client holds a future for the result. The client is then notified of the outcome, and the output is
    /// kept until the client releases it.
    pub wanted: bool,
    /// The time limit of one attempt, in milliseconds; 0 for no limit.
    pub timeout_ms: u32,
    /// The resources and workers that the task needs; `None` if any worker will do.
    pub requirements: Option<Arc<Requirements>>,
    /// The shuffle partition that the task reads from its inputs; `None` if it reads them in full.
    pub part: Option<PartOf>,
    /// The number of workers that shall hold the output; all workers if there are fewer. 0 means 1.
    pub replicas: u8,
}

impl Default for TaskOptions {
    fn default() -> TaskOptions {
        TaskOptions {
            priority: 0,
            retries: 0,
            wanted: true,
            timeout_ms: 0,
            requirements: None,
            part: None,
            replicas: 0,
        }
    }
}

/// The shuffle partition (*part*) that a task reads from each of its partitioned inputs. If an input is on another
/// worker, only this part is fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartOf {
    /// The number of the part, below `of`.
    pub index: u32,
    /// The number of parts of each input. The scheduler assumes that all parts have the same size.
    pub of: NonZeroU32,
    /// The position in [`TaskSpec::inputs`] of the first partitioned input. Earlier inputs are read in full.
    pub from: u32,
}

impl PartOf {
    /// The number of bytes that a task reads from the input at `position`, whose full size is `nbytes`.
    pub fn share(part: Option<PartOf>, position: usize, nbytes: u64) -> u64 {
        part.filter(|part| part.covers(position)).map_or(nbytes, |part| nbytes.div_ceil(u64::from(part.of.get())))
    }

    /// True if the input at this position is partitioned.
    pub fn covers(self, position: usize) -> bool {
        position >= self.from as usize
    }

    /// A message for the user if these values are invalid for a task with this many inputs; otherwise `None`.
    pub fn problem(self, inputs: usize) -> Option<String> {
        if self.index >= self.of.get() {
            let Self { index, of, .. } = self;
            return Some(format!("part {index} of {of} does not exist: parts are numbered from 0"));
        }
        (self.from as usize > inputs).then(|| {
            format!("parts are taken from input {} on, and there are {inputs}: name an input of the task", self.from)
        })
    }
}

/// The maximum number of resources, and of workers, that a task may name.
pub const REQUIREMENTS_MAX: usize = 64;

/// The longest name of a resource or worker, in bytes.
pub const NAME_BYTES_MAX: usize = 256;

/// The resources and workers that a task needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Requirements {
    /// The amounts of the worker's resources that the task uses while it runs. An amount of 0 names a *capability*,
    /// such as a version of Python: the worker has to have the resource, in any amount.
    pub resources: Resources,
    /// The workers that may run the task, each by its name, its host or a prefix of its node's id. Every worker may if
    /// the list is empty.
    pub workers: Vec<String>,
    /// True if other workers may run the task while none of `workers` is connected.
    pub allow_other_workers: bool,
}

impl Requirements {
    /// The resources of which the task uses some. Cores are slots, and are not among them.
    pub(crate) fn used(&self) -> impl Iterator<Item = (&String, &Amount)> {
        self.resources.iter().filter(|(name, amount)| amount.0 > 0 && *name != CORES)
    }

    /// The number of cores, if the task requests any.
    pub(crate) fn cores(&self) -> Option<u32> {
        let amount = self.resources.get(CORES).filter(|amount| amount.0 > 0)?;
        Some(u32::try_from(amount.0.div_ceil(1000)).unwrap_or(u32::MAX))
    }

    /// The number of slots that the task occupies.
    pub(crate) fn slots(&self) -> u32 {
        self.cores().unwrap_or(1)
    }

    /// True if the task needs nothing but capabilities.
    pub(crate) fn are_only_capabilities(&self) -> bool {
        self.workers.is_empty() && self.resources.values().all(|amount| amount.0 == 0)
    }
}

/// Amounts of abstract resources by name, such as `gpu`: those that a worker has, or that a task uses.
pub type Resources = BTreeMap<String, Amount>;

/// An amount of a resource, in thousandths, so that amounts add up without rounding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Amount(pub u64);

impl Amount {
    /// An amount of `count` whole units.
    pub const fn whole(count: u64) -> Amount {
        Amount(count.saturating_mul(1000))
    }

    /// Reads an amount such as `2`, `0.5` or `100e9`. Returns `None` if the text is not a number with at most three
    /// decimals, or if the number is too large.
    pub fn parse(text: &str) -> Option<Amount> {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, decimals) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        if whole.is_empty() || !digits(whole) || !digits(decimals) {
            return None;
        }
        let significand: u128 = format!("{whole}{decimals}").parse().ok()?;
        let shift = i32::from(exponent.parse::<i8>().ok()?) + 3 - i32::try_from(decimals.len()).ok()?;
        let scale = 10_u128.checked_pow(shift.unsigned_abs())?;
        let thousandths = if shift >= 0 {
            significand.checked_mul(scale)
        } else {
            significand.is_multiple_of(scale).then(|| significand / scale)
        };
        u64::try_from(thousandths?).ok().map(Amount)
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (whole, thousandths) = (self.0 / 1000, self.0 % 1000);
        if thousandths == 0 {
            return write!(f, "{whole}");
        }
        write!(f, "{whole}.{}", format!("{thousandths:03}").trim_end_matches('0'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_input_counts_its_share_of_the_bytes() {
        let part = PartOf { index: 7, of: NonZeroU32::new(8).unwrap(), from: 1 };
        let shares = [0, 1, 2].map(|at| PartOf::share(Some(part), at, 81));
        assert_eq!((shares, PartOf::share(None, 5, 81)), ([81, 11, 11], 81));
        assert_eq!(size_of::<Option<PartOf>>(), 12);
        assert_eq!((part.problem(1), part.problem(9)), (None, None));
        assert!(part.problem(0).unwrap().contains("from input 1 on, and there are 0"));
        assert!(PartOf { index: 8, ..part }.problem(1).unwrap().contains("part 8 of 8"));
    }

    #[test]
    fn amount_may_have_an_exponent() {
        for (text, thousandths) in [("100e9", 100_000_000_000_000), ("1.2345E+2", 123_450), ("5e-3", 5)] {
            assert_eq!(Amount::parse(text), Some(Amount(thousandths)), "{text}");
        }
        for text in ["e3", "1e", "1e-4", "1e17", "1e127", "1e999", "1e2e3", "1e1.5"] {
            assert_eq!(Amount::parse(text), None, "{text}");
        }
    }

    #[test]
    fn amount_round_trips_through_its_string() {
        for (text, thousandths) in [("2", 2000), ("0.5", 500), ("1.25", 1250), ("0.001", 1), ("0", 0)] {
            assert_eq!(Amount::parse(text), Some(Amount(thousandths)));
            assert_eq!(Amount(thousandths).to_string(), text);
        }
        for text in ["", ".5", "-1", "1.2345", "1,5", "x", "99999999999999999999", "18446744073709551615"] {
            assert_eq!(Amount::parse(text), None, "{text}");
        }
    }
}
