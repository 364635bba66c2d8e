//! The options for a worker's memory.

use std::fmt;
use std::path::PathBuf;

use clap::Args;
use starling_runtime::memory::{Limit, SystemLimits};
use starling_runtime::store::MemoryConfig;

use crate::config::file::ConfigFile;
use crate::config::parse::{MemoryLimit, parse_memory_limit, parse_size};
use crate::error::CliError;
use crate::text::units;

/// The options for a worker's memory. The four thresholds are those of Dask, `distributed.worker.memory.*`.
#[derive(Clone, Debug, Default, PartialEq, Args)]
pub(crate) struct MemoryOptions {
    /// The memory that the worker may use, such as 4GiB, 4e9, or 0.5 for half of the system's limit; 0 or none for no
    /// limit, and auto for the default. Outputs that do not fit are spilled to disk. The default is the least of the
    /// machine's memory, the cgroup's limit and what ulimit allows; a worker with fewer --threads than cores takes its
    /// share of the first two. The node prints the limit when it starts.
    #[arg(long, value_name = "SIZE", value_parser = parse_memory_limit)]
    memory_limit: Option<MemoryLimit>,

    /// The fraction of the memory limit above which outputs are spilled to disk, least recently used first; 0 to turn
    /// this off. The default is 0.6.
    #[arg(long, value_name = "FRACTION")]
    memory_target: Option<f64>,

    /// Outputs are also spilled to disk when the memory of the whole process exceeds this fraction of the memory limit.
    /// The default is 0.7.
    #[arg(long, value_name = "FRACTION")]
    memory_spill: Option<f64>,

    /// The fraction of the memory limit above which the worker starts no tasks, as long as waiting can free memory. The
    /// default is 0.8.
    #[arg(long, value_name = "FRACTION")]
    memory_pause: Option<f64>,

    /// The fraction of the memory limit above which new outputs go straight to disk, and are refused if the disk cannot
    /// take them; inf to let the worker exceed its limit. The default is 0.95.
    #[arg(long, value_name = "FRACTION")]
    memory_refuse: Option<f64>,

    /// The directory for outputs and intermediate data of queries that do not fit in memory. The node creates a
    /// subdirectory there, and removes the subdirectory on exit. The default is the system's temporary directory, or
    /// /var/tmp if that one is in memory.
    #[arg(long, value_name = "DIRECTORY")]
    spill_directory: Option<PathBuf>,

    /// The disk space that the worker may use, such as 100GiB; 0 to write nothing. The default is no limit.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    spill_limit: Option<u64>,
}

/// A worker's memory settings, and where its limit comes from.
pub(crate) struct WorkerMemory {
    pub(crate) config: MemoryConfig,
    /// The system's limit, if no limit was given or a larger one was.
    system: Option<Limit>,
}

/// The line that a worker prints when it starts.
impl fmt::Display for WorkerMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = units::bytes(self.config.limit);
        match self.system {
            Some((bytes, source)) if bytes < self.config.limit => {
                write!(
                    f,
                    "warning: memory limit {size}, which is more than {source} ({}): the node is killed if it uses more",
                    units::bytes(bytes)
                )
            }
            Some((_, source)) => write!(f, "memory limit {size}, by {source}; --memory-limit sets another"),
            None if self.config.limit == 0 => f.write_str("no memory limit: nothing goes to disk"),
            None => write!(f, "memory limit {size}"),
        }
    }
}

impl MemoryOptions {
    /// The memory settings of a worker with `nthreads` threads: these options, with gaps filled from the configuration
    /// file. `system` sets the limit if neither does.
    pub(crate) fn memory(
        &self,
        file: &ConfigFile,
        nthreads: u32,
        system: &SystemLimits,
    ) -> Result<WorkerMemory, CliError> {
        let defaults = file.dask.memory_config(MemoryConfig::default());
        let configured = self.memory_limit.map_or(file.memory_limit_bytes()?, MemoryLimit::bytes);
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let system = match configured {
            None => system.of_worker(nthreads, cores),
            Some(configured) => system.of_each(1).filter(|(bytes, _)| *bytes < configured),
        };
        let config = MemoryConfig {
            limit: configured.or(system.map(|(bytes, _)| bytes)).unwrap_or(defaults.limit),
            target: self.memory_target.or(file.memory_target).unwrap_or(defaults.target),
            spill: self.memory_spill.or(file.memory_spill).unwrap_or(defaults.spill),
            pause: self.memory_pause.or(file.memory_pause).unwrap_or(defaults.pause),
            refuse: self.memory_refuse.or(file.memory_refuse).unwrap_or(defaults.refuse),
            spill_directory: self
                .spill_directory
                .clone()
                .or_else(|| file.spill_directory.clone())
                .or(defaults.spill_directory),
            spill_limit: self.spill_limit.or(file.spill_limit_bytes()?).or(defaults.spill_limit),
            // No other node runs in the process of this command.
            counts_process: true,
        };
        config.check()?;
        Ok(WorkerMemory { config, system })
    }
}

#[cfg(test)]
mod tests {
    use starling_runtime::memory::LimitedBy;

    use super::*;

    #[test]
    fn the_limit_is_printed_with_its_source() {
        let message = |limit, system| WorkerMemory { config: MemoryConfig::limited(limit), system }.to_string();
        assert_eq!(message(4 << 30, None), "memory limit 4.0 GiB");
        assert_eq!(message(0, None), "no memory limit: nothing goes to disk");
        let found = message(12_300 << 20, Some((12_300 << 20, LimitedBy::Machine)));
        assert_eq!(found, "memory limit 12.0 GiB, by the machine's memory; --memory-limit sets another");
        let above = message(4 << 30, Some((2 << 30, LimitedBy::ControlGroup)));
        assert!(above.starts_with("warning: memory limit 4.0 GiB, which is more than the cgroup's"), "{above}");
    }

    #[test]
    fn without_the_option_the_limit_is_what_the_system_sets() {
        let system = SystemLimits { shared: Some((3 << 30, LimitedBy::ControlGroup)), own: None };
        let limit =
            |options: MemoryOptions| options.memory(&ConfigFile::default(), u32::MAX, &system).unwrap().config.limit;
        assert_eq!(limit(MemoryOptions::default()), 3 << 30);
        assert_eq!(limit(MemoryOptions { memory_limit: Some(MemoryLimit::Bytes(0)), ..MemoryOptions::default() }), 0);
        assert_eq!(limit(MemoryOptions { memory_limit: Some(MemoryLimit::Bytes(5)), ..MemoryOptions::default() }), 5);
    }
}
