//! The mesh over real TCP on loopback: whole clusters in one process.

#![allow(missing_docs, clippy::unwrap_used)]

mod admission;
mod blocks;
mod common;
mod faulty_peers;
mod http;
mod links;
mod members;
mod roles;
mod routes;
mod size;
mod tickets;
