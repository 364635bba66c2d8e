//! A service that `check` builds against both releases: `upgrade-entities NAME ADDRESS...`.
//!
//! It hosts entities, and appends numbers to its own, which posts each to a second one. It answers each line of its
//! input after ten further numbers. At the end of its input it checks both entities, tells a spawned actor its count, and
//! leaves. Its next process asks that actor for the count. The line `names` also sends a value by name.

use std::io::Write;
use std::time::Duration;

use actix::{Actor, Message};
use serde::{Deserialize, Serialize};
use starling::entities::{Context, Durable, Entity, Handler};
use starling::mesh::parse_addr;
use starling::{
    ActorEnv, BoxError, ClusterSecret, Node, NodeConfig, NodeRole, RemoteActor, RemoteMessage, Snapshot, SpawnError,
};
use tokio::sync::mpsc::{self, error::TryRecvError};
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_millis(20);

#[derive(Default, Serialize, Deserialize)]
struct Numbers {
    values: Vec<usize>,
}

impl Entity for Numbers {
    const NAME: &str = "numbers";
}

impl Durable for Numbers {}

#[derive(Serialize, Deserialize)]
enum Command {
    Append(usize),
    Copy(usize),
    Count,
}

impl Handler<Command> for Numbers {
    /// The count, if the numbers are 0, 1, 2 and so on.
    type Reply = Option<usize>;

    async fn handle(&mut self, command: Command, context: &mut Context<Numbers>) -> Option<usize> {
        match command {
            Command::Append(number) => {
                let copy = context.entity::<Numbers>(format!("{}-copy", context.key()));
                context.post(&copy, Command::Copy(number)).ok()?;
                self.values.push(number);
            }
            Command::Copy(number) => self.values.push(number),
            Command::Count => {}
        }
        self.values.iter().copied().eq(0..self.values.len()).then_some(self.values.len())
    }
}

starling::entity!(durable Numbers: Command);

/// The count with which a service has last ended.
#[derive(Clone, Serialize, Deserialize)]
struct Bookmark {
    count: usize,
}

impl Actor for Bookmark {
    type Context = actix::Context<Bookmark>;
}

#[starling::actor(snapshot)]
impl RemoteActor for Bookmark {
    type Args = Bookmark;

    fn create(first: Bookmark, _: &ActorEnv) -> Result<Bookmark, BoxError> {
        Ok(first)
    }
}

impl Snapshot for Bookmark {
    type State = Bookmark;
    const EVERY: Duration = PAUSE;

    fn snapshot(&self) -> Bookmark {
        self.clone()
    }

    fn restore(_: Bookmark, state: Bookmark, _: &ActorEnv) -> Result<Bookmark, BoxError> {
        Ok(state)
    }
}

/// Raises the count to this, and returns it.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "usize")]
#[remote(Bookmark)]
struct Advance(usize);

impl actix::Handler<Advance> for Bookmark {
    type Result = usize;

    fn handle(&mut self, Advance(count): Advance, _: &mut actix::Context<Bookmark>) -> usize {
        self.count = self.count.max(count);
        self.count
    }
}

/// Stores a value that postcard cannot carry, and reads it again.
async fn send_by_name(node: &Node) -> Result<(), BoxError> {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(tag = "status")]
    enum Status {
        Paid,
    }
    let variable = node.cluster().await?.variable("status");
    variable.set(&Status::Paid).await?;
    let Status::Paid = variable.get().await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let name = std::env::args().nth(1).ok_or("the name is missing")?;
    let config = NodeConfig {
        name: name.clone(),
        listen: vec![parse_addr("127.0.0.1:0")?],
        join: std::env::args().skip(2).map(|address| parse_addr(&address)).collect::<Result<_, _>>()?,
        secret: Some(ClusterSecret::find(None, None)?.0),
        ..NodeConfig::new(NodeRole::Service)
    };
    let node = Node::start(config).await?;
    let numbers = node.entity::<Numbers>(&name).deadline(Duration::from_secs(100));
    let mut count = numbers.send(Command::Count).await?.ok_or("the stored numbers are wrong")?;
    let bookmark = match node.spawn::<Bookmark>(&name, Bookmark { count: 0 }).await {
        Err(SpawnError::NameTaken { .. }) => node.lookup(&name).await?,
        spawned => spawned?,
    };
    assert_eq!(bookmark.send(Advance(0)).await?, count);
    writeln!(std::io::stdout(), "{count}")?;

    let (sender, mut lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.blocking_send(line))
    });
    loop {
        let line = lines.try_recv();
        for _ in 0..10 {
            assert_eq!(numbers.send(Command::Append(count)).await?, Some(count + 1));
            count += 1;
            sleep(PAUSE).await;
        }
        match line {
            Ok(line) => {
                if line == "names" {
                    send_by_name(&node).await?;
                }
                writeln!(std::io::stdout(), "{count}")?;
            }
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => break,
        }
    }
    let copy = node.entity::<Numbers>(format!("{name}-copy"));
    while copy.send(Command::Count).await?.ok_or("a post was lost or repeated")? != count {
        sleep(PAUSE).await;
    }
    bookmark.send(Advance(count)).await?;
    writeln!(std::io::stdout(), "{count}")?;
    node.shutdown().await;
    Ok(())
}
