//! A web service on axum that is also a node. A request handler submits a task, and asks an actor that every node can
//! reach. The node runs on the service's own tokio runtime.
//!
//! ```sh
//! # Starts a cluster. Try `curl localhost:8080/words?text=to+be+or+not+to+be`.
//! cargo run --release --example axum_service
//! # Starts another service in that cluster.
//! cargo run --release --example axum_service -- --listen 127.0.0.1:8081 --join ADDRESS
//! ```
//!
//! `/words?text=...` counts the words of the text in a task, and adds them to a total that an actor keeps. The actor
//! may be in another process.

#![allow(clippy::print_stdout, reason = "what the example shows is its output")]

use std::net::SocketAddr;

use actix::{Actor, Context, Handler, Message};
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use clap::Parser;
use serde::{Deserialize, Serialize};
use starling::mesh::parse_addr;
use starling::{Node, NodeConfig, NodeHandle, NodeRole, RemoteMessage, Threads};
use tokio::signal::unix::{SignalKind, signal};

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

#[derive(Deserialize)]
struct Words {
    text: String,
}

#[derive(Serialize)]
struct WordCounts {
    words: u64,
    total: u64,
}

/// Answers `/words?text=...`.
async fn count(
    State(node): State<NodeHandle>,
    Query(Words { text }): Query<Words>,
) -> Result<Json<WordCounts>, (StatusCode, String)> {
    let cluster = node.cluster().await.map_err(unavailable)?;
    let words = cluster.submit(count_words::task(text)).result().await.map_err(unavailable)?;
    // The service that needs the actor first starts it.
    let total = node.lookup_or_start("total", Threads::Shared, |_| Total::default()).await.map_err(unavailable)?;
    let total = total.send(Add(words)).await.map_err(unavailable)?;
    Ok(Json(WordCounts { words, total }))
}

fn unavailable(error: impl std::error::Error) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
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

/// Ends at Ctrl-C, or at the SIGTERM of Kubernetes, Docker or systemd.
fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let node = start_node(options.join.as_deref()).await?;
    let router = Router::new().route("/words", get(count)).with_state(node.handle());
    let listener = tokio::net::TcpListener::bind(options.listen).await?;
    let stop = stop_signal()?;
    println!("other services join with --join {}", node.listen_addrs()[0]);
    println!("listening on http://{}", listener.local_addr()?);
    axum::serve(listener, router).with_graceful_shutdown(stop).await?;
    node.shutdown().await;
    Ok(())
}
