//! A node's dashboard: the web page, Prometheus metrics, and the JSON API.
//!
//! A [`Dashboard`] is a small web server that runs next to a [`Node`](starling_actors::Node). It queries the cluster
//! like any client, so every node that may lead can serve it, whichever is the leader. It is read-only.
//!
//! ```text
//! source   <-  watcher      <-  server   <-  page, Prometheus, programs
//! (cluster)    (overview,       (routes,
//!               changes)         access)
//! ```
//!
//! - `source`: the trait for querying the cluster, which tests implement without one.
//! - `watcher`: records joins and losses, polls twice a second while there are viewers, and broadcasts changes. It
//!   derives bars, rates and events with the modules of `starling-page`, which performance reports use too.
//! - [`api`]: the response types, which `openapi.json` describes. They and the page are in the crate
//!   `starling-page`. `metrics` formats the data for Prometheus.
//! - `actors`: the metrics of actors, for the API and for Prometheus.
//! - `access`: authentication. `names`: this machine's host names. `listener`: connection limits and timeouts.
//! - `viewer`: the same data for a program that renders it itself, like `node top`.
//! - `server`: the routes. `assets`: the static files.

mod access;
mod actor_series;
mod actors;
mod assets;
mod entities;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod listener;
mod metrics;
mod names;
mod server;
mod source;
mod viewer;
mod watcher;

#[cfg(test)]
mod tests;

pub use access::Token;
pub use server::{Dashboard, DashboardConfig, DashboardError, PORT_DEFAULT};
pub use source::FaultToleranceFn;
pub use starling_page::api;
pub use viewer::Viewer;
