//! What travels between nodes: the items of a link, and the types of messages.
//!
//! - `wire` has the items, and the limits of a link.
//! - `message` has the trait that messages implement, and `message_type` what a link knows about them.
//! - `layout` describes nested types, so that two builds can compare them.

pub(crate) mod end_reason;
pub(crate) mod layout;
pub(crate) mod message;
pub(crate) mod message_type;
pub(crate) mod trace_context;
pub(crate) mod wire;
