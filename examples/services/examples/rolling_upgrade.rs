//! A web service whose processes are replaced one by one, while its named actor keeps answering and keeps its state. Each
//! process joins by a ticket, so none has the cluster's secret.
//!
//! ```sh
//! node --role scheduler
//! export TICKET=$(node ticket --role worker --join 127.0.0.1)
//! cargo run --release --example rolling_upgrade -- --listen 127.0.0.1:8080
//! cargo run --release --example rolling_upgrade -- --listen 127.0.0.1:8081
//! curl -X POST localhost:8080/seats/ada
//! ```
//!
//! To upgrade, start a process of the new build, stop an old one with Ctrl-C or SIGTERM, and repeat. The scheduler
//! stores each change before it is answered, and the cluster starts the actor on one of the remaining processes.

#![allow(clippy::print_stdout, reason = "what the example shows is its output")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use actix::{Actor, Context, Handler, Message};
use anyhow::Context as _;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use clap::Parser;
use serde::{Deserialize, Serialize};
use starling::mesh::parse_addr;
use starling::{
    ActorEnv, BoxError, Node, NodeConfig, NodeRole, RemoteActor, RemoteAddr, RemoteError, RemoteMessage, Snapshot,
    SpawnError, Ticket,
};
use tokio::signal::unix::{SignalKind, signal};

const SEATS_MAX: usize = 100_000;
/// A process that leaves may take 5 s to hand over its actor.
const ATTEMPTS_MAX: u32 = 100;
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The seat of each guest. Different builds exchange its snapshots and messages, so their types must stay the same.
#[derive(Default)]
struct Seats(BTreeMap<String, usize>);

impl Actor for Seats {
    type Context = Context<Seats>;
}

#[starling::actor(snapshot, threads = Shared)]
impl RemoteActor for Seats {
    type Args = ();

    fn create((): (), _: &ActorEnv) -> Result<Seats, BoxError> {
        Ok(Seats::default())
    }
}

impl Snapshot for Seats {
    type State = BTreeMap<String, usize>;

    fn snapshot(&self) -> Self::State {
        self.0.clone()
    }

    fn restore((): (), seats: Self::State, _: &ActorEnv) -> Result<Seats, BoxError> {
        Ok(Seats(seats))
    }
}

/// Returns the guest's seat, or `None` if all are taken. A guest gets only one, so the message is idempotent.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Option<usize>")]
#[remote(Seats)]
struct Reserve(String);

impl Handler<Reserve> for Seats {
    type Result = Option<usize>;

    fn handle(&mut self, Reserve(guest): Reserve, _: &mut Context<Seats>) -> Option<usize> {
        let next = self.0.len() + 1;
        if next > SEATS_MAX { self.0.get(&guest).copied() } else { Some(*self.0.entry(guest).or_insert(next)) }
    }
}

#[derive(Parser)]
struct Options {
    /// The address on which the service listens. The environment variable TICKET has a worker ticket.
    #[arg(long, default_value = "127.0.0.1:8080")]
    listen: SocketAddr,
}

/// Answers `POST /seats/GUEST`.
async fn reserve(
    State(seats): State<RemoteAddr<Seats>>,
    Path(guest): Path<String>,
) -> Result<Json<Option<usize>>, (StatusCode, String)> {
    let mut attempts = 1;
    loop {
        match seats.send(Reserve(guest.clone())).await {
            // The actor is moving to another process.
            Err(RemoteError::Stopped { .. } | RemoteError::NodeLost { .. }) if attempts < ATTEMPTS_MAX => {
                attempts += 1;
                tokio::time::sleep(RETRY_AFTER).await;
            }
            answer => return answer.map(Json).map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
        }
    }
}

/// The cluster's actor, which the first process spawns.
async fn seats_of(node: &Node) -> anyhow::Result<RemoteAddr<Seats>> {
    match node.spawn::<Seats>("seats", ()).await {
        Err(SpawnError::NameTaken { .. }) => Ok(node.lookup("seats").await?),
        spawned => Ok(spawned?),
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let ticket: Ticket = std::env::var("TICKET").context("set TICKET to the output of `node ticket`")?.parse()?;
    let config = NodeConfig { listen: vec![parse_addr("/ip4/127.0.0.1/tcp/0")?], ..NodeConfig::new(NodeRole::Service) };
    let node = Node::start(config.with_ticket(&ticket)).await?;

    let router = Router::new().route("/seats/{guest}", post(reserve)).with_state(seats_of(&node).await?);
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let stopping = async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };
    let listener = tokio::net::TcpListener::bind(options.listen).await?;
    println!("listening on http://{}", listener.local_addr()?);
    axum::serve(listener, router).with_graceful_shutdown(stopping).await?;
    // This moves the actor at once. If the node were dropped, the cluster would first wait for its lease to expire.
    node.shutdown().await;
    Ok(())
}
