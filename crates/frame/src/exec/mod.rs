//! Distributed execution. The client submits a task for each partition of each stage (`mesh_exec`), and workers run
//! these tasks (`stage`) within their memory limits.

pub(crate) mod cancellation;
pub(crate) mod exchange;
pub(crate) mod failure;
pub(crate) mod fingerprint;
pub(crate) mod inspection;
mod integer_ranges;
mod large_inputs;
pub(crate) mod memory;
pub(crate) mod memory_pool;
pub(crate) mod mesh_exec;
pub(crate) mod metrics;
pub(crate) mod node;
pub(crate) mod sink;
pub(crate) mod slice;
pub(crate) mod stage;
pub(crate) mod stored;
mod task_plans;
pub(crate) mod value_size;
