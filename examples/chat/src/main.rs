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
use tokio::signal::unix::{SignalKind, signal};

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
    let stop = stop_signal()?;
    println!("listening on ws://{}/rooms/NAME", listener.local_addr()?);

    let serving = axum::serve(listener, web::router(Chat { node: node.handle(), store }));
    serving.with_graceful_shutdown(stop).await?;
    node.shutdown().await;
    Ok(())
}
