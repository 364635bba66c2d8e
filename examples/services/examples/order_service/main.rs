//! An order service that charges each order exactly once, although clients repeat requests, the payment provider fails,
//! and nodes are killed. It needs no database: SQLite only holds a copy of the orders for queries.
//!
//! ```sh
//! cargo run --example order_service -- --data-dir orders --provider http://127.0.0.1:9000 --projection orders.db
//! curl localhost:8080/orders/1 -H 'Idempotency-Key: 8e03978e' --json '{"cents": 450}'
//! curl localhost:8080/orders/1
//! curl localhost:8080/report
//! sqlite3 orders.db 'SELECT status, sum(cents) FROM orders GROUP BY status'
//! ```
//!
//! For three nodes, give each its own `--data-dir`, `--listen` and `--node`, and all the same `--join`, as for `web_shop`.
//!
//! ```text
//! client --Idempotency-Key--> Order --post--> Payment --message id as Idempotency-Key--> provider
//!                              | ^--outcome-----+
//!                              +--change feed--> SQLite
//! ```
//!
//! - `model`: the stored state and the request. `order`: the steps of an order. `payment`: the calls to the provider.
//! - `web`: the HTTP routes. `projection`: the copy in SQLite. `server`: the options, startup and shutdown.

mod model;
mod order;
mod payment;
mod projection;
mod server;
mod web;

fn main() -> anyhow::Result<()> {
    server::run()
}
