//! A web shop on three nodes. Each cart is an entity, and survives `kill -9` of any node or of all three.
//! The README has the commands.
//!
//! `POST /carts/USER/ITEM` adds an item, `GET /carts/USER` lists them, and `POST /checkout/USER` makes an order, which
//! every node logs.
//!
//! Start a killed node again with the same command. A cart that nobody has changed for a day deletes itself.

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
use starling::{ClusterSecret, DataDir, Node, NodeConfig, NodeRole};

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

starling::entity!(durable Cart: Add, List, Checkout);

#[derive(Serialize, Deserialize)]
struct Order {
    user: String,
    items: Vec<String>,
}

type Response<T> = Result<Json<T>, (StatusCode, String)>;

fn respond<T>(outcome: Result<T, EntityError>) -> Response<T> {
    outcome.map(Json).map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
}

async fn add(State(shop): State<Entities>, Path((user, item)): Path<(String, String)>) -> Response<usize> {
    respond(shop.entity::<Cart>(user).send(Add(item)).await)
}

async fn list(State(shop): State<Entities>, Path(user): Path<String>) -> Response<Vec<String>> {
    respond(shop.entity::<Cart>(user).send(List).await)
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

/// Reports when the carts are on the disks of three nodes.
async fn log_voters(node: &Node) {
    while node.status().quorum.is_none_or(|quorum| quorum.voters.len() < 3) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    eprintln!("three nodes vote: any one of them may fail");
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

    /// A node of the cluster to join. The secret comes from `STARLING_SECRET` or from the default secret file.
    #[arg(long)]
    join: Option<String>,
}

async fn start_node(options: &Options) -> anyhow::Result<Node> {
    // Nodes on this machine share the default secret file. The first one creates it.
    let secret = match ClusterSecret::find(None, None) {
        Ok((secret, _)) => secret,
        Err(_) => ClusterSecret::create_default()?.0,
    };
    let config = NodeConfig {
        listen: vec![parse_addr(&options.node)?],
        join: options.join.as_deref().map(parse_addr).transpose()?.into_iter().collect(),
        secret: Some(secret),
        data_dir: Some(DataDir::At(options.data_dir.clone())),
        ..NodeConfig::new(NodeRole::Auto)
    };
    Ok(Node::start_with(config, starling::MeshOptions::default().death_timeout(Duration::from_secs(30))).await?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let node = start_node(&options).await?;
    tokio::spawn(log_orders(node.entities().clone()));
    let router = Router::new()
        .route("/carts/{user}", get(list))
        .route("/carts/{user}/{item}", post(add))
        .route("/checkout/{user}", post(checkout))
        .with_state(node.entities().clone());
    let listener = tokio::net::TcpListener::bind(options.listen).await?;
    println!("other nodes join with --join {}", node.listen_addrs()[0]);
    println!("listening on http://{}", listener.local_addr()?);
    let serve = axum::serve(listener, router).with_graceful_shutdown(async { drop(tokio::signal::ctrl_c().await) });
    tokio::select! {
        served = serve => served?,
        () = async { log_voters(&node).await; std::future::pending().await } => {}
    }
    // Hands this node's carts to the others.
    node.shutdown().await;
    Ok(())
}
