//! The driver of `bench actors` for etcd.
//!
//! A change is one compare-and-swap at the leader. Its caller knows the key's version, and so needs no read before it.

mod grpc;
mod messages;
#[expect(dead_code, reason = "each driver runs only some of the patterns")]
#[path = "../../../src/actors/patterns/mod.rs"]
mod patterns;

use anyhow::{Context, bail, ensure};
use futures::future::try_join_all;

use grpc::Connection;
use messages::{Compare, PutRequest, RequestOp, StatusResponse, TxnRequest, TxnResponse};
use patterns::durable::{self, Counters};
use patterns::{Assignment, retry};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of connections to the leader, over which the keys are spread.
const CONNECTIONS: usize = 4;

fn main() {
    patterns::run_driver(&std::env::args().nth(1).unwrap_or_default(), async |assignment| {
        let Assignment::Durable { callers, members } = &assignment else {
            bail!("this program has no driver for {assignment:?}")
        };
        let leader = retry(async || find_leader(members).await).await?;
        let connections = try_join_all((0..CONNECTIONS).map(|_| Connection::open(leader))).await?;
        durable::serve(Leader { connections }, *callers).await
    })
}

/// Returns the leader's address, if all members answer.
async fn find_leader(members: &[String]) -> anyhow::Result<&str> {
    let mut leader = None;
    for address in members {
        let status: StatusResponse = Connection::open(address).await?.call("Maintenance/Status", &()).await?;
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            leader = Some(address.as_str());
        }
    }
    leader.context("etcd has no leader")
}

struct Leader {
    connections: Vec<Connection>,
}

impl Counters for Leader {
    async fn increment(&self, key: usize, previous: u64) -> anyhow::Result<u64> {
        let (name, count) = (format!("counter/{key}"), previous + 1);
        // A key's version is the number of its changes, and so equals the counter.
        let has_previous = Compare { key: name.clone(), version: Some(previous.try_into()?) };
        let put = PutRequest { key: name, value: count.to_be_bytes().to_vec() };
        let request = TxnRequest { compare: vec![has_previous], success: vec![RequestOp { request_put: Some(put) }] };
        let response: TxnResponse = self.connections[key % CONNECTIONS].call("KV/Txn", &request).await?;
        ensure!(response.succeeded, "counter {key} is not at {previous}");
        Ok(count)
    }
}
