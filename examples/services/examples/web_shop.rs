//! A web shop on three nodes. Each cart is an entity, and survives `kill -9` of any node or of all three.
//! The README has the commands.
//!
//! `POST /carts/USER/ITEM` adds an item, `GET /carts/USER` lists them, and `POST /checkout/USER` makes an order, which
//! every node logs. A cart that nobody has changed for a day deletes itself. `POST /transfers/USER/FRIEND` moves a cart's
//! items to another one, so that no crash loses or doubles them.
//!
//! Start a killed node again with the same command, even if it has lost its directory. `GET /ready` and
//! `GET /safe-to-stop` are for rolling restarts.

#![allow(clippy::print_stdout, reason = "what the example shows is its output")]

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use clap::Parser;
use serde::{Deserialize, Serialize};
use starling::entities::{Context, Durable, Entities, Entity, EntityError, Handler};
use starling::mesh::parse_addr;
use starling::{ClusterSecret, DataDir, MeshOptions, Node, NodeConfig, NodeHandle, NodeRole};
use tokio::signal::unix::{SignalKind, signal};

const CART_LIFETIME: Duration = Duration::from_hours(24);
const ORDERS: &str = "orders";

/// The cart of one user. Its fields are stored whenever a handler has changed them.
#[derive(Default, Serialize, Deserialize)]
struct Cart {
    items: Vec<String>,
}

impl Entity for Cart {
    const NAME: &str = "cart";
}

impl Durable for Cart {
    async fn remind(&mut self, _name: &str, context: &mut Context<Cart>) {
        context.delete();
    }
}

/// Adds an item, and answers with the number of items.
#[derive(Serialize, Deserialize)]
struct Add(String);

impl Handler<Add> for Cart {
    type Reply = usize;

    async fn handle(&mut self, Add(item): Add, context: &mut Context<Cart>) -> usize {
        self.items.push(item);
        context.remind_after("abandoned", CART_LIFETIME).expect("it is the only reminder");
        self.items.len()
    }
}

#[derive(Serialize, Deserialize)]
struct List;

impl Handler<List> for Cart {
    type Reply = Vec<String>;

    async fn handle(&mut self, _: List, _: &mut Context<Cart>) -> Vec<String> {
        self.items.clone()
    }
}

/// Moves all items to the cart of this user, and answers with their number.
#[derive(Serialize, Deserialize)]
struct Transfer(String);

impl Handler<Transfer> for Cart {
    type Reply = Result<usize, EntityError>;

    async fn handle(&mut self, Transfer(friend): Transfer, context: &mut Context<Cart>) -> Self::Reply {
        if self.items.is_empty() {
            return Ok(0);
        }
        // The post is stored together with the empty cart. After a `send`, a crash could leave the items in both.
        context.post(&context.entity::<Cart>(friend), Receive(self.items.clone()))?;
        Ok(std::mem::take(&mut self.items).len())
    }
}

#[derive(Serialize, Deserialize)]
struct Receive(Vec<String>);

impl Handler<Receive> for Cart {
    type Reply = ();

    async fn handle(&mut self, Receive(items): Receive, context: &mut Context<Cart>) {
        self.items.extend(items);
        context.remind_after("abandoned", CART_LIFETIME).expect("it is the only reminder");
    }
}

/// Deletes the cart, and answers with its items.
#[derive(Serialize, Deserialize)]
struct Checkout;

impl Handler<Checkout> for Cart {
    type Reply = Vec<String>;

    async fn handle(&mut self, _: Checkout, context: &mut Context<Cart>) -> Vec<String> {
        context.delete();
        std::mem::take(&mut self.items)
    }
}

starling::entity!(durable Cart: Add, List, Transfer, Receive, Checkout);

#[derive(Clone, Serialize, Deserialize)]
struct Order {
    user: String,
    items: Vec<String>,
}

type Response<T> = Result<Json<T>, (StatusCode, String)>;

fn respond<T>(outcome: Result<T, impl ToString>) -> Response<T> {
    outcome.map(Json).map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
}

async fn add(State(shop): State<Entities>, Path((user, item)): Path<(String, String)>) -> Response<usize> {
    respond(shop.entity::<Cart>(user).send(Add(item)).await)
}

async fn list(State(shop): State<Entities>, Path(user): Path<String>) -> Response<Vec<String>> {
    respond(shop.entity::<Cart>(user).send(List).await)
}

async fn transfer(State(shop): State<Entities>, Path((user, friend)): Path<(String, String)>) -> Response<usize> {
    respond(shop.entity::<Cart>(user).send(Transfer(friend)).await.flatten())
}

async fn checkout(State(shop): State<Entities>, Path(user): Path<String>) -> Response<Order> {
    let Json(items) = respond(shop.entity::<Cart>(&user).send(Checkout).await)?;
    let order = Order { user, items };
    if let Err(error) = shop.topic(ORDERS).publish(&order).await {
        eprintln!("the order was not announced: {error}");
    }
    Ok(Json(order))
}

/// Logs the orders of all nodes.
async fn log_orders(shop: Entities) {
    let mut orders = loop {
        match shop.topic::<Order>(ORDERS).subscribe().await {
            Ok(orders) => break orders,
            Err(error) => eprintln!("orders are not logged yet: {error}"),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    };
    loop {
        match orders.recv().await {
            Ok(Order { user, items }) => eprintln!("{user:?} has ordered {items:?}"),
            Err(EntityError::Closed) => return,
            Err(error) => eprintln!("{error}"),
        }
    }
}

async fn log_readiness(node: NodeHandle) {
    while node.check_ready().is_err() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    eprintln!("the node is ready");
}

/// Ends at Ctrl-C, or at the SIGTERM of Kubernetes or systemd.
fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

#[derive(Parser)]
struct Options {
    /// The directory of this node's copy of the carts.
    #[arg(long)]
    data_dir: PathBuf,

    /// The address on which the shop listens.
    #[arg(long, default_value = "127.0.0.1:8080")]
    listen: SocketAddr,

    /// The address on which the node listens for the other nodes.
    #[arg(long, default_value = "127.0.0.1:8701")]
    node: String,

    /// The nodes that start the cluster, the same list on each. Without it, this node is a cluster of its own. The secret
    /// comes from `STARLING_SECRET` or from the default secret file.
    #[arg(long, value_delimiter = ',')]
    join: Vec<String>,
}

async fn start_node(options: &Options) -> anyhow::Result<Node> {
    // Nodes on this machine share the default secret file. The first one creates it.
    let secret = match ClusterSecret::find(None, None) {
        Ok((secret, _)) => secret,
        Err(_) => ClusterSecret::create_default()?.0,
    };
    let config = NodeConfig {
        listen: vec![parse_addr(&options.node)?],
        join: options.join.iter().map(|addr| parse_addr(addr)).collect::<Result<_, _>>()?,
        secret: Some(secret),
        data_dir: Some(DataDir::At(options.data_dir.clone())),
        ..NodeConfig::new(NodeRole::Auto)
    };
    let mesh = MeshOptions::default().death_timeout(Duration::from_secs(30));
    Ok(Node::start_with(config, if options.join.is_empty() { mesh } else { mesh.bootstrap_together() }).await?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let node = start_node(&options).await?;
    tokio::spawn(log_orders(node.entities().clone()));
    tokio::spawn(log_readiness(node.handle()));
    let probes = Router::new()
        .route("/ready", get(async |State(node): State<NodeHandle>| respond(node.check_ready())))
        .route("/safe-to-stop", get(async |State(node): State<NodeHandle>| respond(node.check_safe_to_stop())))
        .with_state(node.handle());
    let router = Router::new()
        .route("/carts/{user}", get(list))
        .route("/carts/{user}/{item}", post(add))
        .route("/checkout/{user}", post(checkout))
        .route("/transfers/{user}/{friend}", post(transfer))
        .with_state(node.entities().clone())
        .merge(probes);
    let stop = stop_signal()?;
    let listener = tokio::net::TcpListener::bind(options.listen).await?;
    println!("other nodes join with --join {}", node.listen_addrs()[0]);
    println!("listening on http://{}", listener.local_addr()?);
    axum::serve(listener, router).with_graceful_shutdown(stop).await?;
    // Hands this node's carts and its vote to the others.
    node.shutdown().await;
    Ok(())
}
