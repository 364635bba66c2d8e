//! An actor that adds up payments, and the nodes on which the tests run it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling::actix::{Actor, ActorContext, Handler, Message};
use starling::mesh::parse_addr;
use starling::{
    ActorEnv, BoxError, MeshOptions, Node, NodeConfig, NodeRole, Placement, RegisterError, RemoteActor, RemoteAddr,
    RemoteMessage, Snapshot,
};
use tokio::sync::Semaphore;

use super::kind::{self, Context};
use crate::common::{eventually, node, with_timeout};

/// Lets a test watch and hold back the tills of one name. Tests may share a process, so each has names of its own.
pub(super) struct Probe {
    /// Held handlers take a permit before they end.
    pub(super) gate: Semaphore,
    pub(super) held: AtomicU64,
    pub(super) stopped: AtomicU64,
    pub(super) creations: AtomicU64,
    pub(super) is_broken: AtomicBool,
    /// The node that [`Errand::ShutDown`] shuts down.
    pub(super) node: Mutex<Option<Node>>,
}

impl Probe {
    pub(super) fn of(name: &str) -> Arc<Probe> {
        static PROBES: Mutex<BTreeMap<String, Arc<Probe>>> = Mutex::new(BTreeMap::new());
        let new = || Probe {
            gate: Semaphore::new(0),
            held: AtomicU64::new(0),
            stopped: AtomicU64::new(0),
            creations: AtomicU64::new(0),
            is_broken: AtomicBool::new(false),
            node: Mutex::new(None),
        };
        PROBES.lock().unwrap().entry(name.to_owned()).or_insert_with(|| Arc::new(new())).clone()
    }

    pub(super) async fn hold(self: Arc<Probe>) {
        self.held.fetch_add(1, SeqCst);
        self.gate.acquire().await.unwrap().forget();
    }

    pub(super) async fn wait_until_held(&self, handlers: u64) {
        until(|| self.held.load(SeqCst) >= handlers).await;
    }
}

pub(super) struct Till {
    total: u64,
    probe: Arc<Probe>,
    env: Option<ActorEnv>,
}

impl Actor for Till {
    type Context = Context<Till>;

    fn stopped(&mut self, _: &mut Context<Till>) {
        self.probe.stopped.fetch_add(1, SeqCst);
    }
}

#[starling::actor(snapshot)]
impl RemoteActor for Till {
    type Args = ();

    fn create((): (), env: &ActorEnv) -> Result<Till, BoxError> {
        Till::restore((), 0, env)
    }
}

impl Snapshot for Till {
    type State = u64;
    const EVERY: Duration = Duration::from_millis(50);

    fn snapshot(&self) -> u64 {
        self.total
    }

    fn restore((): (), total: u64, env: &ActorEnv) -> Result<Till, BoxError> {
        let probe = Probe::of(env.name());
        probe.creations.fetch_add(1, SeqCst);
        if probe.is_broken.load(SeqCst) {
            return Err("its database is down".into());
        }
        Ok(Till { total, probe, env: Some(env.clone()) })
    }
}

/// Each is answered with the total.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Till)]
pub(super) enum Command {
    Pay(u64),
    /// Pays once the gate lets it pass. The text only takes room.
    PayLater(u64, String),
    /// Blocks the thread until the gate lets it pass.
    Block,
    Panic,
    Close,
}

impl Handler<Command> for Till {
    type Result = kind::Response<Till, u64>;

    fn handle(&mut self, command: Command, context: &mut Context<Till>) -> Self::Result {
        match command {
            Command::Pay(amount) => self.total += amount,
            Command::PayLater(amount, _) => {
                return kind::after(context, self.probe.clone().hold(), move |(), till, _| {
                    till.total += amount;
                    till.total
                });
            }
            Command::Block => kind::block_on(self.probe.clone().hold()),
            Command::Panic => panic!("on purpose"),
            Command::Close => context.stop(),
        }
        kind::reply(self.total)
    }
}

/// Requests whose handlers wait for something that waits for them.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Till)]
pub(super) enum Errand {
    StopItself,
    ShutDown,
}

impl Handler<Errand> for Till {
    type Result = kind::FutureResponse<()>;

    fn handle(&mut self, errand: Errand, _: &mut Context<Till>) -> Self::Result {
        let (env, probe) = (self.env.clone(), self.probe.clone());
        kind::respond_with(async move {
            match (errand, env) {
                (Errand::StopItself, Some(env)) => env.cluster().await.unwrap().stop_actor(env.name()).await.unwrap(),
                (Errand::StopItself, None) => panic!("it is not spawned"),
                (Errand::ShutDown, _) => {
                    let node = probe.node.lock().unwrap().take().unwrap();
                    node.shutdown().await;
                    probe.held.fetch_add(1, SeqCst);
                }
            }
        })
    }
}

pub(super) async fn claim_till(node: &Node, name: &str, total: u64) -> Result<RemoteAddr<Till>, RegisterError> {
    kind::register(node, name, Till { total, probe: Probe::of(name), env: None }).await
}

pub(super) async fn register_till(node: &Node, name: &str) -> RemoteAddr<Till> {
    with_timeout(claim_till(node, name, 0)).await.unwrap()
}

/// The address belongs to `sender`.
pub(super) async fn spawn_till(sender: &Node, host: &Node, name: &str) -> RemoteAddr<Till> {
    let till = with_timeout(sender.spawn::<Till>(name, ()).placement(Placement::Near(host.id()))).await.unwrap();
    assert_eq!(till.node(), host.id());
    till
}

pub(super) async fn total(till: &RemoteAddr<Till>) -> u64 {
    with_timeout(till.send(Command::Pay(0))).await.unwrap()
}

pub(super) async fn until(condition: impl Fn() -> bool) {
    eventually(|| std::future::ready(condition().then_some(()))).await;
}

/// A node that leads, and hosts actors too.
pub(super) async fn leader() -> Node {
    node(NodeRole::Auto, "leader", &[]).await
}

/// A service whose drains outlast the tests, so that they never end by a timeout.
pub(super) async fn service(member: &Node) -> Node {
    service_with_drain(member, Duration::MAX).await
}

pub(super) async fn service_with_drain(member: &Node, drain_timeout: Duration) -> Node {
    let listen = vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()];
    let config = NodeConfig { listen, join: member.listen_addrs(), ..NodeConfig::new(NodeRole::Service) };
    with_timeout(Node::start_with(config, MeshOptions::default().insecure().drain_timeout(drain_timeout)))
        .await
        .unwrap()
}

/// Asserts that a future is still pending after a while. A slow machine can only hide a fault.
pub(super) async fn assert_waits(future: &mut (impl Future + Unpin)) {
    assert!(tokio::time::timeout(Duration::from_millis(200), future).await.is_err(), "it has not waited");
}
