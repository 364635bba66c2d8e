//! Physical planning at the client: optimizer rules for distributed execution, and the split of a plan into stages.

pub(crate) mod cardinality;
pub(crate) mod dynamic_filters;
pub(crate) mod explain;
pub(crate) mod key_filters;
pub(crate) mod labels;
pub(crate) mod low_memory;
pub(crate) mod movable;
pub(crate) mod node_macros;
pub(crate) mod optimizer;
pub(crate) mod repeatable;
pub(crate) mod single_partition;
pub(crate) mod stages;
pub(crate) mod statement;
pub(crate) mod width;
