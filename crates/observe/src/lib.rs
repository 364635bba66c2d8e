//! The dashboard of a node: a page for people, metrics, and the API that both use.
//!
//! A [`Dashboard`] is a small web server beside a [`Node`](starling_actors::Node). It asks the cluster as any client
//! does, so every node that may lead can serve it, whoever leads. It changes nothing in the cluster.
//!
//! ```text
//! source   <-  watcher      <-  server   <-  page, Prometheus, programs
//! (cluster)    (overview,       (routes,
//!               changes)         access)
//! ```
//!
//! - `source`: the questions to the cluster. Tests answer them without one.
//! - `watcher`: asks twice a second while somebody looks, and sends the changes. It derives bars, speeds and events
//!   with the modules of `starling-page`, which performance reports use too.
//! - [`api`]: the types of the answers, which `openapi.json` describes. They and the page are in the crate
//!   `starling-page`. `metrics` writes the answers for Prometheus.
//! - `access`: who may look. `names`: the machine's own names. `listener`: the limits of connections.
//! - `viewer`: the same for a program that shows the cluster itself, as `node top` does.
//! - `server`: the routes. `assets`: the files of the page.

mod access;
mod assets;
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
pub use source::Losses;
pub use starling_page::api;
pub use viewer::Viewer;
