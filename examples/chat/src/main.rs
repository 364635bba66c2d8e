//! One replica of the chat service. `README.md` says how to start three.

use std::net::SocketAddr;

use anyhow::Result;
use chat::room::Chat;
use chat::store::Store;
use chat::{telemetry, web};
use clap::Parser;
use opentelemetry_sdk::trace::SdkTracerProvider;
use starling::mesh::parse_addr;
use starling::{ClusterSecret, Node, NodeConfig, NodeRole};
use tokio::net::TcpListener;

#[derive(Parser)]
struct Options {
    /// The address for WebSocket clients.
    #[arg(long)]
    http: SocketAddr,

    /// The address for other replicas.
    #[arg(long)]
    mesh: String,

    /// The `--mesh` of a running replica. Without it, this one starts the cluster.
    #[arg(long)]
    join: Option<String>,

    /// The URL of Redis.
    #[arg(long, default_value = "redis://127.0.0.1:6379")]
    redis: String,

    /// Print OpenTelemetry's spans.
    #[arg(long)]
    print_spans: bool,
}

#[tokio::main]
async fn main() -> Result<()> {
    let options = Options::parse();
    let mut provider = SdkTracerProvider::builder();
    if options.print_spans {
        provider = provider.with_simple_exporter(opentelemetry_stdout::SpanExporter::default());
    }
    telemetry::install(&provider.build())?;

    // Replicas on one machine share the default secret file. The first one creates it.
    let secret = match ClusterSecret::find(None, None) {
        Ok((secret, _)) => secret,
        Err(_) => ClusterSecret::create_default()?.0,
    };
    let config = NodeConfig {
        listen: vec![parse_addr(&options.mesh)?],
        join: options.join.as_deref().map(parse_addr).transpose()?.into_iter().collect(),
        secret: Some(secret),
        ..NodeConfig::new(NodeRole::Auto)
    };
    let (store, listener) = (Store::new(&options.redis)?, TcpListener::bind(options.http).await?);
    let node = Node::start(config).await?;
    println!("listening on ws://{}/rooms/NAME", listener.local_addr()?);

    let serving = axum::serve(listener, web::router(Chat { node: node.handle(), store }));
    serving.with_graceful_shutdown(async { drop(tokio::signal::ctrl_c().await) }).await?;
    node.shutdown().await;
    Ok(())
}
