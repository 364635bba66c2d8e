//! The memory limit of a worker, and the thresholds below it.

use std::path::PathBuf;

use crate::memory::SystemLimits;

/// A worker's memory limit, and Dask's four thresholds as fractions of it: `distributed.worker.memory.target`, `spill`,
/// `pause` and `terminate`. Where Dask terminates the worker, Starling rejects outputs (`refuse`), and kills a Python
/// task's process if that is the cause. The worker itself is never killed.
///
/// Two metrics are compared with the thresholds. *Managed* memory is the encoded size of the outputs that the store
/// holds in memory. It excludes the working data of running tasks, and memory that the allocator retains.
/// *Process memory* is what the system reports as resident for the processes of Python tasks, and for the node's own if
/// [`MemoryConfig::counts_process`] is set.
///
/// A fraction of 0 switches its threshold off; a `limit` of 0 switches all of them off, and nothing is spilled.
/// `refuse` falls back to the limit itself. If it is infinite, the worker may exceed its limit.
#[derive(Clone, Debug, PartialEq)]
pub struct MemoryConfig {
    /// The limit in bytes; 0 for none.
    pub limit: u64,
    /// While the managed bytes are above this, the least recently used outputs are written to disk.
    pub target: f64,
    /// While process memory is above this, outputs are written to disk even if the managed bytes are below `target`.
    pub spill: f64,
    /// While either metric is above this, the worker starts no tasks. If nothing improves for two seconds, it resumes,
    /// and pauses again once memory has grown by another 5% of the limit.
    pub pause: f64,
    /// Above this, new outputs are written straight to disk, or rejected if that is impossible. If process memory is
    /// monitored, unmanaged memory counts too. Outputs that are too small to spill may use the rest, up to the limit.
    /// If spilling is impossible, unmanaged memory never causes an output of up to 1 MiB to be rejected, and with a
    /// `spill_limit` of 0 a larger output may wait a few seconds for unmanaged memory to shrink.
    pub refuse: f64,
    /// The parent of the spill directory. `None` for the system's temporary directory, or for `/var/tmp` if that is a
    /// tmpfs.
    pub spill_directory: Option<PathBuf>,
    /// The largest number of bytes on disk, for outputs and the temporary data of queries together. `None` for as many
    /// as the disk holds; 0 for no spilling.
    pub spill_limit: Option<u64>,
    /// True if the process's memory counts, too. Only for a process that holds one worker and nothing else.
    pub counts_process: bool,
}

impl Default for MemoryConfig {
    /// No limit, and Dask's fractions for one that is set later. [`MemoryConfig::of_each`] takes the system's limit.
    fn default() -> MemoryConfig {
        MemoryConfig {
            limit: 0,
            target: 0.60,
            spill: 0.70,
            pause: 0.80,
            refuse: 0.95,
            spill_directory: None,
            spill_limit: None,
            counts_process: false,
        }
    }
}

/// Errors of a [`MemoryConfig`].
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum MemoryConfigError {
    /// The value of a threshold is not a fraction from 0 to 1.
    #[error("--memory-{name} {value} is not a fraction of the memory limit: use a number from 0 to 1, such as 0.6")]
    NoFraction {
        /// The threshold.
        name: &'static str,
        /// The value that was given.
        value: f64,
    },
    /// The thresholds are not in rising order.
    #[error(
        "--memory-{lower} {lower_value} is above --memory-{upper} {upper_value}: they rise in the order target, spill, \
         pause, refuse"
    )]
    Order {
        /// The threshold that should be lower.
        lower: &'static str,
        /// The value of that threshold.
        lower_value: f64,
        /// The threshold that should be higher.
        upper: &'static str,
        /// The value of that threshold.
        upper_value: f64,
    },
}

/// The thresholds in bytes; `u64::MAX` where there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Thresholds {
    pub(crate) limit: u64,
    pub(crate) target: u64,
    pub(crate) spill: u64,
    pub(crate) pause: u64,
    pub(crate) refuse: u64,
}

impl MemoryConfig {
    /// A limit of `limit` bytes with Dask's fractions; 0 for no limit.
    pub fn limited(limit: u64) -> MemoryConfig {
        MemoryConfig { limit, ..MemoryConfig::default() }
    }

    /// The configuration for each of `workers` workers in this process: an equal share of the lowest of physical
    /// memory, the cgroup limits and `ulimit`.
    pub fn of_each(workers: usize) -> MemoryConfig {
        MemoryConfig::limited(SystemLimits::read().of_each(workers).map_or(0, |(bytes, _)| bytes))
    }

    /// Fails if a threshold is not a fraction, or if the thresholds do not rise.
    pub fn check(&self) -> Result<(), MemoryConfigError> {
        let named = [("target", self.target), ("spill", self.spill), ("pause", self.pause), ("refuse", self.refuse)];
        let is_valid = |name, value| (0.0..=1.0).contains(&value) || (name == "refuse" && value == f64::INFINITY);
        if let Some(&(name, value)) = named.iter().find(|(name, value)| !is_valid(*name, *value)) {
            return Err(MemoryConfigError::NoFraction { name, value });
        }
        let enabled: Vec<_> = named.into_iter().filter(|(_, value)| *value > 0.0).collect();
        match enabled.windows(2).find(|pair| pair[0].1 > pair[1].1) {
            None => Ok(()),
            Some(pair) => Err(MemoryConfigError::Order {
                lower: pair[0].0,
                lower_value: pair[0].1,
                upper: pair[1].0,
                upper_value: pair[1].1,
            }),
        }
    }

    /// The number of bytes that [`MemoryConfig::spill`] stands for; `None` if there is no such threshold.
    pub fn spill_bytes(&self) -> Option<u64> {
        Some(self.thresholds().spill).filter(|bytes| *bytes < u64::MAX)
    }

    /// The number of bytes that [`MemoryConfig::pause`] stands for; `None` if there is no such threshold.
    pub fn pause_bytes(&self) -> Option<u64> {
        Some(self.thresholds().pause).filter(|bytes| *bytes < u64::MAX)
    }

    pub(crate) fn thresholds(&self) -> Thresholds {
        let limit = if self.limit == 0 { u64::MAX } else { self.limit };
        let to_bytes = |fraction: f64| {
            let is_off = self.limit == 0 || fraction == 0.0;
            if is_off { u64::MAX } else { (self.limit as f64 * fraction) as u64 }
        };
        Thresholds {
            limit,
            target: to_bytes(self.target),
            spill: to_bytes(self.spill),
            pause: to_bytes(self.pause),
            refuse: if self.refuse == f64::INFINITY { u64::MAX } else { to_bytes(self.refuse).min(limit) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_infinite_refuse_lets_the_worker_exceed_its_limit() {
        let config = MemoryConfig { refuse: f64::INFINITY, ..MemoryConfig::limited(1000) };
        assert_eq!((config.check(), config.thresholds().refuse), (Ok(()), u64::MAX));
    }

    #[test]
    fn the_default_is_dasks_fractions_of_no_limit() {
        assert_eq!(MemoryConfig::default().check(), Ok(()));
        let none = MemoryConfig::default().thresholds();
        let max = u64::MAX;
        assert_eq!(none, Thresholds { limit: max, target: max, spill: max, pause: max, refuse: max });
        let some = MemoryConfig::limited(1000).thresholds();
        assert_eq!(some, Thresholds { limit: 1000, target: 600, spill: 700, pause: 800, refuse: 950 });
    }

    #[test]
    fn a_zero_threshold_is_disabled_and_refuse_falls_back_to_the_limit() {
        let config = MemoryConfig { target: 0.0, pause: 0.0, refuse: 0.0, ..MemoryConfig::limited(1000) };
        assert_eq!(config.check(), Ok(()));
        let expected = Thresholds { limit: 1000, target: u64::MAX, spill: 700, pause: u64::MAX, refuse: 1000 };
        assert_eq!(config.thresholds(), expected);
    }

    #[test]
    fn a_threshold_is_a_fraction_of_the_limit() {
        assert_eq!(MemoryConfig::limited(1000).pause_bytes(), Some(800));
    }

    #[test]
    fn without_a_limit_nothing_is_spilled() {
        assert_eq!(MemoryConfig::default().spill_bytes(), None);
    }

    #[test]
    fn invalid_or_unordered_thresholds_are_rejected_by_name() {
        let error_of = |config: MemoryConfig| config.check().unwrap_err().to_string();
        let percent = error_of(MemoryConfig { pause: 80.0, ..MemoryConfig::default() });
        assert!(percent.starts_with("--memory-pause 80 is not a fraction"), "{percent}");
        let nan = error_of(MemoryConfig { target: f64::NAN, ..MemoryConfig::default() });
        assert!(nan.starts_with("--memory-target NaN"), "{nan}");
        let order = error_of(MemoryConfig { spill: 0.0, target: 0.9, ..MemoryConfig::default() });
        assert!(order.starts_with("--memory-target 0.9 is above --memory-pause 0.8"), "{order}");
    }
}
