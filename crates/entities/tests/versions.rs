//! Programs with different versions of an entity, one after the other on one quorum.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::{BoxFuture, ready};
use futures::{FutureExt, SinkExt, StreamExt};
use serde::{Deserialize, Serialize};
use starling_core::ids::{NodeId, Term};
use starling_core::ledger::Entry;
use starling_core::wire::PROTOCOL_VERSION;
use starling_entities::embed::{ConnectError, Connection, EntityService, Environment, RedbStorage, ServiceConfig};
use starling_entities::{Accepts, Context, Durable, Entity, EntityError, Handler, StoredState, entity};
use starling_quorum::{Quorum, QuorumConfig, Transport, TransportError};

#[derive(Serialize, Deserialize)]
struct Deposit(u64);

/// Defines a version of the entity "account", whose only field is its balance.
macro_rules! account {
    ($name:ident { $field:ident }, { $($durable:tt)* }) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name {
            $field: u64,
        }

        impl Entity for $name {
            const NAME: &str = "account";
        }

        impl Durable for $name { $($durable)* }

        impl Handler<Deposit> for $name {
            type Reply = u64;

            async fn handle(&mut self, Deposit(amount): Deposit, _: &mut Context<$name>) -> u64 {
                self.$field += amount;
                self.$field
            }
        }

        entity!(durable $name: Deposit);
    };
}

account!(InEuros { euros }, {});
account!(RenamedByMistake { cents }, {});
account!(WithoutMigration { cents }, {
    const VERSION: u32 = 2;
});
account!(InCents { cents }, {
    const VERSION: u32 = 2;

    fn migrate(state: StoredState<'_>) -> Result<InCents, Box<dyn std::error::Error + Send + Sync>> {
        assert_eq!(state.version(), 1);
        Ok(InCents { cents: state.decode::<InEuros>()?.euros * 100 })
    }
});

/// A node that reaches only the leader.
#[derive(Clone, Default)]
struct Loopback(Arc<OnceLock<EntityService>>);

impl Transport for Loopback {
    fn call(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        unreachable!("there is only one voter")
    }
}

impl Environment for Loopback {
    fn node(&self) -> NodeId {
        NodeId([2; 32])
    }

    fn now_ms(&self) -> u64 {
        0
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn spawn_handler(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn connect(&self, _: NodeId) -> BoxFuture<'static, Result<Connection, String>> {
        unreachable!("there is only one host")
    }

    fn connect_to_leader(&self) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        let end = |sink: mpsc::Sender<Bytes>, stream: mpsc::Receiver<Bytes>| Connection {
            sink: Box::pin(sink.sink_map_err(drop)),
            stream: stream.boxed(),
            protocol: PROTOCOL_VERSION,
        };
        let ((requests, incoming), (responses, answers)) = (mpsc::channel(16), mpsc::channel(16));
        self.0.get().unwrap().serve_session(self.node(), end(responses, incoming));
        ready(Ok(end(requests, answers))).boxed()
    }

    fn connect_as_admin(&self) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        unreachable!("there is no operator")
    }

    fn check_protocol(&self, _: u32, _: Vec<NodeId>) -> BoxFuture<'static, Result<(), ConnectError>> {
        ready(Ok(())).boxed()
    }
}

impl Loopback {
    /// Runs a program with the type `E` for one deposit.
    async fn deposit<E: Accepts<Deposit, Reply = u64>>(&self, amount: u64) -> Result<u64, String> {
        let config = ServiceConfig::new(vec![E::definition()]);
        let service = EntityService::start(Box::new(self.clone()), config);
        let outcome = service.entities().entity::<E>("ada").send(Deposit(amount)).await;
        service.close();
        outcome.map_err(|error| match error {
            EntityError::Load(reason) => reason,
            error => panic!("{error}"),
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_is_migrated_or_refused_but_never_reset() {
    let (directory, leader) = (tempfile::tempdir().unwrap(), Loopback::default());
    let table = Arc::new(RedbStorage::new(directory.path().join("table")));
    let config = QuorumConfig { table: Some(table), ..QuorumConfig::new(NodeId([1; 32])) };
    let quorum = Quorum::start(config, Arc::new(leader.clone())).await.unwrap();
    quorum.bootstrap().await.unwrap();
    quorum.propose(Entry::Founded(Term::before_founding(1, 0))).await.unwrap();
    let config = ServiceConfig { is_host: false, quorum: Some(quorum), ..ServiceConfig::new(Vec::new()) };
    leader.0.get_or_init(|| EntityService::start(Box::new(leader.clone()), config));

    assert_eq!(leader.deposit::<InEuros>(7).await, Ok(7));
    assert_eq!(
        leader.deposit::<RenamedByMistake>(1).await.unwrap_err(),
        "account \"ada\": missing field `cents`: if the fields have changed, raise VERSION and implement `migrate`"
    );
    assert!(leader.deposit::<WithoutMigration>(1).await.unwrap_err().contains("`migrate` from version 1 failed"));
    assert_eq!(leader.deposit::<InCents>(0).await, Ok(700));
    assert!(leader.deposit::<InEuros>(1).await.unwrap_err().contains("it has version 2, and this program knows 1"));
    assert_eq!(leader.deposit::<InCents>(1).await, Ok(701));
}
