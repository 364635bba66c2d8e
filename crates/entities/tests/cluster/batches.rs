//! Several batches of one node in flight, towards a leader whose syncs take time.

use std::io;
use std::time::Duration;

use futures::future::{join, join_all};
use serde::{Deserialize, Serialize};
use starling_core::protocol::{V15, V16};
use starling_entities::embed::ServiceConfig;
use starling_entities::{Context, Durable, Entity, Handler, Registered, entity};
use starling_quorum::{Disk, MemoryDisk};
use tokio::time::{Instant, sleep};

use crate::network::{Node, pass_seconds};

const SYNC_TIME: Duration = Duration::from_millis(40);

/// A disk whose appends take [`SYNC_TIME`].
#[derive(Default)]
struct SlowDisk {
    files: MemoryDisk,
    append_started: Option<Instant>,
}

impl Disk for SlowDisk {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.files.read(name)
    }

    fn replace(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        self.files.replace(name, content)
    }

    fn append(&mut self, name: &str, data: &[u8]) -> io::Result<()> {
        if self.append_started.get_or_insert_with(Instant::now).elapsed() < SYNC_TIME {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.append_started = None;
        self.files.append(name, data)
    }

    fn truncate(&mut self, name: &str, len: u64) -> io::Result<()> {
        self.files.truncate(name, len)
    }

    fn display_path(&self, name: &str) -> String {
        name.to_owned()
    }

    fn is_fast(&self) -> bool {
        true
    }
}

/// The numbers that it has got, in order.
#[derive(Default, Serialize, Deserialize)]
struct Journal(Vec<u32>);

impl Entity for Journal {
    const NAME: &str = "journal";
}

impl Durable for Journal {}

#[derive(Serialize, Deserialize)]
enum Command {
    Add(u32),
    /// Also posts the number to the journal "copy".
    AddAndPost(u32),
    Read,
}

impl Handler<Command> for Journal {
    type Reply = Vec<u32>;

    async fn handle(&mut self, command: Command, context: &mut Context<Journal>) -> Vec<u32> {
        match command {
            Command::Add(number) => self.0.push(number),
            Command::AddAndPost(number) => {
                self.0.push(number);
                context.post(&context.entity::<Journal>("copy"), Command::Add(number)).unwrap();
            }
            Command::Read => {}
        }
        self.0.clone()
    }
}

entity!(durable Journal: Command);

/// A leader with a slow disk, and hosts whose sessions have this protocol.
async fn start(hosts: u8, protocol: u32) -> (Node, Vec<Node>) {
    let leader = Node::leader_on(Box::new(SlowDisk::default())).await;
    let add_host = |number| leader.add_node(number, protocol, ServiceConfig::new(vec![Journal::definition()]));
    let hosts = join_all((1..=hosts).map(add_host)).await;
    pass_seconds(5).await;
    (leader, hosts)
}

/// The mean number of changes in a log entry, while each caller changes its journals in turn.
async fn changes_per_commit(protocol: u32, callers: u32, rounds: u32) -> f64 {
    let (leader, hosts) = start(4, protocol).await;
    let journals = callers.max(64);
    let journal = |number: u32| hosts[0].entity::<Journal>((number % journals).to_string());
    for loaded in join_all((0..journals).map(|number| journal(number).send(Command::Add(0)))).await {
        loaded.unwrap();
    }
    // Batches wait to become as large as recent ones, so the last of those are small.
    for number in 0..16 {
        journal(number).send(Command::Add(0)).await.unwrap();
    }
    let commits = || leader.service.overview().unwrap().commits;
    let commits_before = commits();
    let call = async |caller: u32| {
        for round in 0..rounds {
            // As on a network, the callers of one commit do not come back at the same instant.
            sleep(Duration::from_millis(u64::from(1 + caller % 3))).await;
            journal(caller + callers * round).send(Command::Add(round)).await.unwrap();
        }
    };
    join_all((0..callers).map(call)).await;
    f64::from(callers * rounds) / (commits() - commits_before) as f64
}

#[tokio::test(start_paused = true)]
async fn each_change_of_few_callers_joins_the_next_commit() {
    let (serial, pipelined) = (changes_per_commit(V15, 16, 40).await, changes_per_commit(V16, 16, 40).await);
    // Each call waits for at most two commits, so these have 16 changes together.
    assert!(pipelined >= 8.0 && pipelined > serial, "{serial} and {pipelined}");
}

#[tokio::test(start_paused = true)]
async fn the_commits_of_many_callers_stay_large() {
    let (serial, pipelined) = (changes_per_commit(V15, 1_000, 8).await, changes_per_commit(V16, 1_000, 8).await);
    assert!(pipelined >= 0.9 * serial, "{serial} and {pipelined}");
}

#[tokio::test(start_paused = true)]
async fn changes_and_their_posts_are_stored_once_and_in_order_if_a_session_ends_with_batches_in_flight() {
    const CHANGES: u32 = 30;
    for reset_after_ms in (5..200).step_by(15) {
        let (leader, mut hosts) = start(1, V16).await;
        let host = hosts.remove(0);
        let journal = host.entity::<Journal>("original");
        journal.send(Command::Read).await.unwrap();
        // Each change is a batch of its own, and several of them share a commit.
        let change = async |number: u32| {
            sleep(Duration::from_millis(5) * number).await;
            assert_eq!(journal.send(Command::AddAndPost(number)).await.unwrap(), Vec::from_iter(0..=number));
        };
        let reset = async {
            sleep(Duration::from_millis(reset_after_ms)).await;
            host.reset_connections();
        };
        join(join_all((0..CHANGES).map(change)), reset).await;
        drop(host);

        let next_host = leader.add_host::<Journal>(2).await;
        pass_seconds(5).await;
        for key in ["original", "copy"] {
            let stored = next_host.entity::<Journal>(key).send(Command::Read).await.unwrap();
            assert_eq!(stored, Vec::from_iter(0..CHANGES), "{key}, with a reset after {reset_after_ms} ms");
        }
    }
}
