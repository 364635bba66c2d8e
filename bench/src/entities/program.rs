//! The entities and the named actor of the benchmark, and their nodes.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use starling::entities::{Accepts, Context, Durable, Entity, EntityRef, Handler};
use starling::mesh::parse_addr;
use starling::{ClusterSecret, DataDir, Node, NodeConfig, NodeRole, RemoteMessage};
use tempfile::TempDir;

use crate::processes::{OwnedProcess, current_program, exit_with_parent};
use crate::raw_tcp::listening_on;
use crate::report::eprint_line;

/// The name of the actor in the first host.
pub(super) const ACTOR: &str = "counter";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// 64 bytes. The answer is the number of such messages so far.
#[derive(Serialize, Deserialize, actix::Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Counter<false>)]
pub(crate) struct Count(String);

impl Count {
    pub(crate) fn new() -> Count {
        Count("7".repeat(64))
    }
}

/// The answer is the process that hosts the entity.
#[derive(Serialize, Deserialize)]
pub(crate) struct Locate;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Counter<const IS_DURABLE: bool> {
    count: u64,
}

impl<const IS_DURABLE: bool> Entity for Counter<IS_DURABLE> {
    const NAME: &str = if IS_DURABLE { "durable-counter" } else { "volatile-counter" };
}

impl Durable for Counter<true> {}

impl<const IS_DURABLE: bool> Handler<Count> for Counter<IS_DURABLE> {
    type Reply = u64;

    async fn handle(&mut self, _: Count, _: &mut Context<Self>) -> u64 {
        self.count += 1;
        self.count
    }
}

impl<const IS_DURABLE: bool> Handler<Locate> for Counter<IS_DURABLE> {
    type Reply = u32;

    async fn handle(&mut self, _: Locate, _: &mut Context<Self>) -> u32 {
        std::process::id()
    }
}

starling::entity!(durable Counter<true>: Count, Locate);
starling::entity!(volatile Counter<false>: Count, Locate);

impl actix::Actor for Counter<false> {
    type Context = actix::Context<Self>;
}

impl actix::Handler<Count> for Counter<false> {
    type Result = u64;

    fn handle(&mut self, _: Count, _: &mut Self::Context) -> u64 {
        self.count += 1;
        self.count
    }
}

async fn start_node(secret: ClusterSecret, data_dir: Option<&Path>, join: Option<&str>) -> anyhow::Result<Node> {
    let config = NodeConfig {
        name: std::process::id().to_string(),
        listen: vec![parse_addr("/ip4/127.0.0.1/tcp/0")?],
        join: join.map(parse_addr).transpose()?.into_iter().collect(),
        secret: Some(secret),
        data_dir: data_dir.map(|path| DataDir::At(path.to_owned())),
        ..NodeConfig::new(if data_dir.is_some() { NodeRole::Auto } else { NodeRole::Service })
    };
    Ok(Node::start(config).await?)
}

/// Runs a voter until the parent process exits. It prints its address to standard error once `voters` nodes vote.
pub(crate) fn host(data_dir: &Path, voters: usize, join: Option<&str>) -> anyhow::Result<()> {
    exit_with_parent();
    tokio::runtime::Runtime::new()?.block_on(async {
        let node = start_node(ClusterSecret::find(None, None)?.0, Some(data_dir), join).await?;
        if join.is_none() {
            let counter = node.start_actor(|context: &mut actix::Context<Counter<false>>| {
                context.set_mailbox_capacity(4096);
                Counter::default()
            })?;
            node.register(ACTOR, counter).await?;
        }
        while node.status().quorum.is_none_or(|quorum| quorum.voters.len() < voters) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        eprint_line(format_args!("listening on {}", node.listen_addrs().first().context("it has no address")?));
        node.stopped().await;
        Ok(())
    })
}

/// Voters in processes of their own, and a service node in this one.
pub(crate) struct EntityCluster {
    pub(super) caller: Node,
    pub(super) voters: Vec<OwnedProcess>,
    _directory: TempDir,
}

impl EntityCluster {
    /// Returns once all voters vote, and the shards are spread evenly.
    pub(crate) async fn start(count: usize) -> anyhow::Result<EntityCluster> {
        let (directory, secret) =
            (tempfile::Builder::new().prefix("starling-bench-").tempdir()?, ClusterSecret::generate());
        let (mut voters, mut address) = (Vec::new(), None::<String>);
        for number in 0..count {
            let mut command = Command::new(current_program()?);
            command.arg("entity-host").arg(directory.path().join(number.to_string()));
            command.arg(if number + 1 == count { count } else { 0 }.to_string()).args(&address);
            command.env("STARLING_SECRET", secret.to_text()).stdout(Stdio::null());
            let voter = OwnedProcess::spawn("entity-host", command, listening_on)?;
            address.get_or_insert(voter.wait_for_match(START_TIMEOUT)?);
            voters.push(voter);
        }
        let caller = start_node(secret, None, address.as_deref()).await?;
        let balanced = async {
            while caller.entities().stats().shards != 2 * 256 / (count + 1) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(START_TIMEOUT, balanced).await.context("the shards have not moved")?;
        Ok(EntityCluster { caller, voters, _directory: directory })
    }

    /// Entities whose process matches, each with that process.
    pub(crate) async fn find<E: Accepts<Locate, Reply = u32>>(
        &self,
        count: usize,
        matches: impl Fn(u32) -> bool,
    ) -> anyhow::Result<Vec<(EntityRef<E>, u32)>> {
        let mut found = Vec::new();
        for key in 0..100 * count {
            let entity = self.caller.entity::<E>(format!("user-{key}"));
            let process = entity.send(Locate).await?;
            found.extend(matches(process).then_some((entity, process)));
            if found.len() == count {
                return Ok(found);
            }
        }
        anyhow::bail!("too few entities are on that node")
    }
}
