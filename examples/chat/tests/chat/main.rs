//! Three replicas in one process, with a real Redis and real WebSockets.

mod failures;
mod service;
mod traces;
