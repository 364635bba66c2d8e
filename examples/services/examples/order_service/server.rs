//! Starts the node, the projection and the HTTP server, and stops them at Ctrl-C or SIGTERM.

#![allow(clippy::print_stdout, reason = "what the example shows is its output")]

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use starling::mesh::parse_addr;
use starling::{ClusterSecret, DataDir, MeshOptions, Node, NodeConfig, NodeRole};
use tokio::signal::unix::{SignalKind, signal};

use crate::payment::Provider;
use crate::{projection, web};

#[derive(Parser)]
struct Options {
    /// The directory of this node's copy of the entities.
    #[arg(long)]
    data_dir: PathBuf,

    /// The URL of the payment provider.
    #[arg(long)]
    provider: String,

    /// The time for which a charge is retried before its order is cancelled.
    #[arg(long, default_value_t = 600)]
    charge_retry_seconds: u64,

    /// A SQLite file that gets a copy of all orders. Give it to only one process.
    #[arg(long)]
    projection: Option<PathBuf>,

    /// The address on which the service listens.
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

#[tokio::main]
pub(crate) async fn run() -> anyhow::Result<()> {
    let options = Options::parse();
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let node = start_node(&options).await?;
    let projection = options.projection.map(|path| tokio::spawn(projection::run(node.entities().clone(), path)));

    let stop = stop_signal()?;
    let listener = tokio::net::TcpListener::bind(options.listen).await?;
    println!("listening on http://{}", listener.local_addr()?);
    axum::serve(listener, web::create_router(&node)).with_graceful_shutdown(stop).await?;

    if let Some(projection) = projection {
        projection.abort();
    }
    node.shutdown().await;
    Ok(())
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
    let provider = Provider {
        client: reqwest::Client::builder().build()?,
        url: options.provider.clone(),
        charge_retry_timeout: Duration::from_secs(options.charge_retry_seconds),
    };
    let mesh = MeshOptions::default().death_timeout(Duration::from_secs(30)).resource(provider);
    Ok(Node::start_with(config, if options.join.is_empty() { mesh } else { mesh.bootstrap_together() }).await?)
}

fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}
