//! Two incarnations of an actor with snapshots, whose nodes are both cut off for a while.

use std::sync::Barrier;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling::actix::{Actor, Context, Handler, Message};
use starling::testing::TestCluster;
use starling::{ActorEnv, BoxError, NodeRole, Placement, RemoteActor, RemoteMessage, Snapshot};

use crate::common::{eventually, with_timeout};

const LEADER: usize = 0;
const FIRST_HOST: usize = 1;
const SECOND_HOST: usize = 2;

static RESTORES: AtomicU32 = AtomicU32::new(0);
/// Holds up the first restore, after its node has loaded the state.
static FIRST_RESTORE: Barrier = Barrier::new(2);

struct Total(u64);

impl Actor for Total {
    type Context = Context<Total>;
}

#[starling::actor(snapshot, threads = Own)]
impl RemoteActor for Total {
    type Args = ();

    fn create((): (), _: &ActorEnv) -> Result<Total, BoxError> {
        Ok(Total(0))
    }
}

impl Snapshot for Total {
    type State = u64;

    fn snapshot(&self) -> u64 {
        self.0
    }

    fn restore((): (), total: u64, _: &ActorEnv) -> Result<Total, BoxError> {
        if RESTORES.fetch_add(1, SeqCst) == 0 {
            FIRST_RESTORE.wait();
        }
        Ok(Total(total))
    }
}

/// Raises the total to this number, and answers with the total. It can be repeated.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Total)]
struct RaiseTo(u64);

impl Handler<RaiseTo> for Total {
    type Result = u64;

    fn handle(&mut self, RaiseTo(number): RaiseTo, _: &mut Context<Total>) -> u64 {
        self.0 = self.0.max(number);
        self.0
    }
}

async fn raise_to(nodes: &TestCluster, number: u64) -> u64 {
    let attempt = async || {
        let total = nodes.node(LEADER).lookup::<Total>("total").await.ok()?;
        total.send(RaiseTo(number)).deadline(Duration::from_secs(2)).await.ok()
    };
    eventually(attempt).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_that_was_cut_off_does_not_overwrite_later_changes_even_if_the_voter_has_restarted() {
    let mut nodes = TestCluster::start_with(3, |index, mut setup| {
        setup.config.role = if index == LEADER { NodeRole::Scheduler } else { NodeRole::Service };
        setup
    })
    .await
    .unwrap();
    let placement = Placement::Near(nodes.node(FIRST_HOST).id());
    with_timeout(nodes.node(LEADER).spawn::<Total>("total", ()).placement(placement)).await.unwrap();
    assert_eq!(raise_to(&nodes, 1).await, 1);

    // The second host loads the state, and is cut off before it has stored anything.
    nodes.isolate(FIRST_HOST);
    eventually(async || (RESTORES.load(SeqCst) == 1).then_some(())).await;
    nodes.isolate(SECOND_HOST);
    nodes.kill(LEADER).await;
    nodes.restart(LEADER).await.unwrap();

    nodes.heal(FIRST_HOST);
    assert_eq!(raise_to(&nodes, 2).await, 2);

    // The second host comes back with the state that it has loaded, and becomes the only host.
    nodes.heal(SECOND_HOST);
    nodes.wait_until_ready().await.unwrap();
    FIRST_RESTORE.wait();
    nodes.kill(FIRST_HOST).await;
    assert_eq!(raise_to(&nodes, 0).await, 2);
}
