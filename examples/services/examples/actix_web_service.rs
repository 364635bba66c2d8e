//! A web service on actix-web that is also a node. It registers an actor of its own actix system, which every node can
//! reach, and submits tasks from a request handler. The node runs on the system's main thread, and request handlers on
//! the server's threads.
//!
//! ```sh
//! # Starts a cluster. Try `curl localhost:8080/words?text=to+be+or+not+to+be`.
//! cargo run --release --example actix_web_service
//! # Starts another service in that cluster.
//! cargo run --release --example actix_web_service -- --listen 127.0.0.1:8081 --join ADDRESS
//! ```
//!
//! `/words?text=...` counts the words of the text in a task, and adds them to a total that an actor keeps. The actor
//! may be in another process.

#![allow(clippy::print_stdout, reason = "what the example shows is its output")]

use std::net::SocketAddr;

use actix::{Actor, Context, Handler, Message};
use actix_web::error::ErrorServiceUnavailable;
use actix_web::web::{Data, Json, Query};
use actix_web::{App, HttpServer, get};
use clap::Parser;
use serde::{Deserialize, Serialize};
use starling::mesh::parse_addr;
use starling::{Cluster, Node, NodeConfig, NodeRole, RemoteAddr, RemoteMessage};

/// Counts the words of a string. Any free worker runs this task.
#[starling::task]
fn count_words(text: String) -> u64 {
    text.split_whitespace().count() as u64
}

/// Keeps the total for all services of the cluster.
#[derive(Default)]
struct Total(u64);

impl Actor for Total {
    type Context = Context<Total>;
}

/// Adds to the total, and returns it.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Total)]
struct Add(u64);

impl Handler<Add> for Total {
    type Result = u64;

    fn handle(&mut self, Add(words): Add, _: &mut Context<Total>) -> u64 {
        self.0 += words;
        self.0
    }
}

#[derive(Parser)]
struct Options {
    /// The address on which the service listens.
    #[arg(long, default_value = "127.0.0.1:8080")]
    listen: SocketAddr,

    /// A node of the cluster to join. Without it the service starts a cluster. The secret comes from `STARLING_SECRET`
    /// or from the default secret file.
    #[arg(long)]
    join: Option<String>,
}

struct Service {
    cluster: Cluster,
    total: RemoteAddr<Total>,
}

#[derive(Deserialize)]
struct Words {
    text: String,
}

#[derive(Serialize)]
struct WordCounts {
    words: u64,
    total: u64,
}

#[get("/words")]
async fn count(service: Data<Service>, Query(Words { text }): Query<Words>) -> actix_web::Result<Json<WordCounts>> {
    let words = service.cluster.submit(count_words::task(text)).result().await.map_err(ErrorServiceUnavailable)?;
    let total = service.total.send(Add(words)).await.map_err(ErrorServiceUnavailable)?;
    Ok(Json(WordCounts { words, total }))
}

/// Starts this service's node. It runs tasks, and holds the scheduler if no other node does.
async fn start_node(join: Option<&str>) -> anyhow::Result<Node> {
    // On loopback, services and commands share the default secret file. The first service creates it.
    let config = NodeConfig {
        listen: vec![parse_addr("/ip4/127.0.0.1/tcp/0")?],
        join: join.map(parse_addr).transpose()?.into_iter().collect(),
        ..NodeConfig::new(NodeRole::Auto)
    };
    Ok(Node::start(config).await?)
}

/// Looks up the actor that keeps the total, or registers it if no other service has.
async fn total_of(node: &Node) -> anyhow::Result<RemoteAddr<Total>> {
    if let Ok(total) = node.lookup::<Total>("total").await {
        return Ok(total);
    }
    Ok(node.register("total", Total::default().start()).await?)
}

#[actix_web::main]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let node = start_node(options.join.as_deref()).await?;
    let service = Data::new(Service { cluster: node.cluster().await?, total: total_of(&node).await? });
    let server = HttpServer::new(move || App::new().app_data(service.clone()).service(count)).bind(options.listen)?;
    println!("other services join with --join {}", node.listen_addrs()[0]);
    println!("listening on http://{}", server.addrs()[0]);
    // The server runs until Ctrl-C or SIGTERM.
    server.run().await?;
    node.shutdown().await;
    Ok(())
}
