//! A chat service: WebSockets on axum, an actor for each room, and the lines in Redis.

pub mod authors;
pub mod room;
pub mod store;
pub mod telemetry;
pub mod web;
