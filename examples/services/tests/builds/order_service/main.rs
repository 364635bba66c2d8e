//! The next version of the example `order_service`. Only its `model` differs.

mod model;
#[path = "../../../examples/order_service/order.rs"]
mod order;
#[path = "../../../examples/order_service/payment.rs"]
mod payment;
#[path = "../../../examples/order_service/projection.rs"]
mod projection;
#[path = "../../../examples/order_service/server.rs"]
mod server;
#[path = "../../../examples/order_service/web.rs"]
mod web;

fn main() -> anyhow::Result<()> {
    server::run()
}
