//! An answer of an actor with snapshots means that its change is stored on a majority of the voters.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use futures::future::{join, join_all};
use serde::{Deserialize, Serialize};
use starling::actix::{Actor, ActorContext, Handler, Message};
use starling::testing::TestCluster;
use starling::{
    ActorEnv, BoxError, ClusterSecret, DataDir, MeshOptions, Node, NodeConfig, NodeRole, Placement, RemoteActor,
    RemoteAddr, RemoteError, RemoteMessage, Restart, Snapshot, SpawnError,
};
use starling_remote::SNAPSHOT_BYTES_MAX;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::kind::{self, Context};
use crate::common::{eventually, node, with_timeout};

const NO_FAILURE: Restart = Restart::OnFailure { max: 0, within: Duration::from_secs(600) };
const HOUR: Duration = Duration::from_secs(3_600);

/// The totals of all snapshots that the actors of each name have taken. Each test has names of its own.
static SNAPSHOTS: Mutex<BTreeMap<String, Vec<u64>>> = Mutex::new(BTreeMap::new());

fn snapshots_of(name: &str) -> Vec<u64> {
    SNAPSHOTS.lock().unwrap().get(name).cloned().unwrap_or_default()
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Balance {
    total: u64,
    padding: String,
    #[serde(serialize_with = "refuse_true")]
    is_unencodable: bool,
}

fn refuse_true<S: serde::Serializer>(value: &bool, serializer: S) -> Result<S::Ok, S::Error> {
    if *value { Err(serde::ser::Error::custom("on purpose")) } else { serializer.serialize_bool(false) }
}

/// Each is answered with the total.
#[derive(Clone, Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Account, BusyAccount, LossyAccount)]
enum Request {
    Add(u64),
    /// Adds 1, and blocks the thread for 5 ms.
    AddSlowly,
    /// Adds 1, and gives the state this many further bytes.
    AddPadded(usize),
    AddUnencodable,
    AddAndStop,
    Panic,
}

/// Defines an actor with a balance, and these constants in its `impl Snapshot`.
macro_rules! account {
    ($actor:ident { $($constants:tt)* }) => {
        struct $actor {
            name: String,
            balance: Balance,
        }

        impl Actor for $actor {
            type Context = Context<$actor>;
        }

        kind::with_snapshots! {
            impl RemoteActor for $actor {
                type Args = ();

                fn create((): (), env: &ActorEnv) -> Result<$actor, BoxError> {
                    $actor::restore((), Balance::default(), env)
                }
            }
        }

        impl Snapshot for $actor {
            type State = Balance;
            $($constants)*

            fn snapshot(&self) -> Balance {
                SNAPSHOTS.lock().unwrap().entry(self.name.clone()).or_default().push(self.balance.total);
                self.balance.clone()
            }

            fn restore((): (), balance: Balance, env: &ActorEnv) -> Result<$actor, BoxError> {
                Ok($actor { name: env.name().to_owned(), balance })
            }
        }

        impl Handler<Request> for $actor {
            type Result = u64;

            fn handle(&mut self, request: Request, context: &mut Context<$actor>) -> u64 {
                self.balance.total += if let Request::Add(amount) = request { amount } else { 1 };
                match request {
                    Request::Add(_) => {}
                    Request::AddSlowly => std::thread::sleep(Duration::from_millis(5)),
                    Request::AddPadded(bytes) => self.balance.padding = "x".repeat(bytes),
                    Request::AddUnencodable => self.balance.is_unencodable = true,
                    Request::AddAndStop => context.stop(),
                    Request::Panic => panic!("on purpose"),
                }
                self.balance.total
            }
        }
    };
}

account!(Account { const EVERY: Duration = HOUR; });
account!(BusyAccount { const EVERY: Duration = Duration::from_millis(20); });
account!(LossyAccount { const EVERY: Duration = HOUR; const MAY_LOSE_ANSWERED_CHANGES: bool = true; });

/// Adds 1 before a pause in which an ordinary actor takes no message, and 1 after it.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(BusyAccount, Account)]
struct AddTwice {
    stops: bool,
}

macro_rules! add_twice {
    ($actor:ident) => {
        impl Handler<AddTwice> for $actor {
            type Result = kind::Exclusive<$actor, u64>;

            fn handle(&mut self, AddTwice { stops }: AddTwice, context: &mut Context<$actor>) -> Self::Result {
                self.balance.total += 1;
                kind::after_exclusively(context, sleep(Duration::from_millis(5)), move |(), account, context| {
                    account.balance.total += 1;
                    if stops {
                        context.stop();
                    }
                    account.balance.total
                })
            }
        }
    };
}

add_twice!(Account);
add_twice!(BusyAccount);

/// A leader, and a service that hosts the actors.
async fn leader_and_host() -> (Node, Node) {
    let leader = node(NodeRole::Scheduler, "leader", &[]).await;
    let host = node(NodeRole::Service, "host", &leader.listen_addrs()).await;
    (leader, host)
}

async fn send(account: &RemoteAddr<Account>, request: Request) -> Result<u64, RemoteError> {
    with_timeout(account.send(request)).await
}

async fn stored_version(node: &Node, name: &str) -> u64 {
    node.actors().latest_snapshot_of(name).await.unwrap().version.number
}

#[tokio::test(flavor = "multi_thread")]
async fn answered_and_flushed_changes_survive_a_panic() {
    let (leader, host) = leader_and_host().await;
    for (caller, name) in [(&host, "near-answers"), (&leader, "far-answers")] {
        let account = with_timeout(caller.spawn::<Account>(name, ())).await.unwrap();
        assert_eq!(send(&account, Request::Add(5)).await, Ok(5));
        assert_eq!(with_timeout(account.send(AddTwice { stops: false })).await, Ok(7));
        account.tell(Request::Add(10)).await.unwrap();
        account.tell(AddTwice { stops: false }).await.unwrap();
        with_timeout(account.flush()).await.unwrap();
        send(&account, Request::Panic).await.unwrap_err();
        assert_eq!(send(&account, Request::Add(0)).await, Ok(19));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tell_whose_change_is_lost_is_reported() {
    let (leader, host) = leader_and_host().await;
    for (caller, name) in [(&host, "near-tell"), (&leader, "far-tell")] {
        let account = with_timeout(caller.spawn::<Account>(name, ())).await.unwrap();
        account.tell(Request::Add(1)).await.unwrap();
        let other = with_timeout(caller.lookup::<Account>(name)).await.unwrap();
        send(&other, Request::Panic).await.unwrap_err();
        assert_eq!(send(&other, Request::Add(0)).await, Ok(0));
        let flushed = with_timeout(account.flush()).await;
        assert!(matches!(flushed, Err(RemoteError::Undelivered { messages: 1, .. })), "{flushed:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn more_tells_than_a_window_do_not_wait_for_the_interval() {
    let (leader, host) = leader_and_host().await;
    for (caller, name) in [(&host, "near-flood"), (&leader, "far-flood")] {
        let account = with_timeout(caller.spawn::<Account>(name, ())).await.unwrap();
        for _ in 0..5_000 {
            with_timeout(account.tell(Request::Add(1))).await.unwrap();
        }
        assert_eq!(send(&account, Request::Add(0)).await, Ok(5_000));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_share_a_snapshot_and_reads_store_none() {
    let (leader, host) = leader_and_host().await;
    let account = with_timeout(host.spawn::<Account>("shared", ())).await.unwrap();
    assert_eq!(send(&account, Request::AddPadded(100_000)).await, Ok(1));
    let before = stored_version(&leader, "shared").await;

    // All calls are in the mailbox before the actor has handled the first.
    let calls = std::iter::once(Request::AddSlowly).chain(vec![Request::Add(1); 499]);
    let answers = join_all(calls.map(|request| send(&account, request))).await;
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    let after = stored_version(&leader, "shared").await;
    assert!(after - before < 250 && snapshots_of("shared").len() < 250, "{} writes", after - before);

    for _ in 0..5 {
        assert_eq!(send(&account, Request::Add(0)).await, Ok(501));
    }
    assert_eq!(stored_version(&leader, "shared").await, after);
}

#[tokio::test(flavor = "multi_thread")]
async fn periodic_snapshots_are_taken_while_the_mailbox_has_messages() {
    let (_leader, host) = leader_and_host().await;
    let account = with_timeout(host.spawn::<BusyAccount>("backlog", ())).await.unwrap();
    for _ in 0..400 {
        account.do_send(Request::AddSlowly).unwrap();
    }
    let is_from_backlog = |total: &u64| (1..400).contains(total);
    eventually(async || snapshots_of("backlog").into_iter().filter(is_from_backlog).nth(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_that_stops_itself_still_answers() {
    let (leader, _host) = leader_and_host().await;
    let restarted = with_timeout(leader.spawn::<Account>("restarted", ()).restart(Restart::Always)).await.unwrap();
    assert_eq!(send(&restarted, Request::AddAndStop).await, Ok(1));
    assert_eq!(send(&restarted, Request::Add(0)).await, Ok(1));

    let ended = with_timeout(leader.spawn::<Account>("ended", ())).await.unwrap();
    assert_eq!(with_timeout(ended.send(AddTwice { stops: true })).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_cannot_be_stored_fails_the_call_and_is_no_failure_of_the_actor() {
    let (leader, host) = leader_and_host().await;
    for (caller, name, restart) in [(&host, "near-unstored", NO_FAILURE), (&leader, "far-unstored", Restart::Never)] {
        let account = with_timeout(caller.spawn::<Account>(name, ()).restart(restart)).await.unwrap();
        assert_eq!(send(&account, Request::Add(7)).await, Ok(7));
        let faults = [(Request::AddPadded(SNAPSHOT_BYTES_MAX), "too large"), (Request::AddUnencodable, "Balance")];
        for (request, cause) in faults {
            let answer = send(&account, request).await;
            let has_cause = matches!(&answer, Err(RemoteError::NotStored { problem, .. }) if problem.contains(cause));
            assert!(has_cause, "{answer:?}");
            assert_eq!(send(&account, Request::Add(0)).await, Ok(7));
        }
        account.tell(Request::AddUnencodable).await.unwrap();
        let flushed = with_timeout(account.flush()).await;
        assert!(matches!(flushed, Err(RemoteError::Undelivered { .. })), "{flushed:?}");
        assert_eq!(send(&account, Request::Add(0)).await, Ok(7));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_that_opts_out_answers_before_it_stores() {
    let (leader, _host) = leader_and_host().await;
    let account = with_timeout(leader.spawn::<LossyAccount>("lossy", ())).await.unwrap();
    assert_eq!(with_timeout(account.send(Request::Add(5))).await, Ok(5));
    with_timeout(account.send(Request::Panic)).await.unwrap_err();
    assert_eq!(with_timeout(account.send(Request::Add(0))).await, Ok(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_need_a_majority_of_the_disks_and_not_all() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = TestCluster::start_with(3, |index, mut setup| {
        setup.config.data_dir = Some(DataDir::At(directory.path().join(index.to_string())));
        setup
    })
    .await
    .unwrap();
    let leader = nodes.wait_for_leader().await.unwrap();
    let (host, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let spawning = nodes.node(leader).spawn::<Account>("majority", ());
    let account = with_timeout(spawning.placement(Placement::Near(nodes.node(host).id()))).await.unwrap();

    // A file in place of the folder makes a voter's writes fail, while it still votes.
    let folder = |index: usize| directory.path().join(index.to_string()).join("snapshots");
    let break_disk = async |index: usize| {
        // The voter may be writing, and create the folder again.
        let replace_folder = || std::fs::remove_dir_all(folder(index)).and_then(|()| std::fs::write(folder(index), ""));
        eventually(async || replace_folder().ok()).await;
    };
    break_disk(other).await;
    assert_eq!(send(&account, Request::Add(1)).await, Ok(1));

    break_disk(leader).await;
    let mut answer = account.send(Request::Add(1)).into_future();
    assert!(timeout(Duration::from_millis(500), &mut answer).await.is_err(), "one copy has counted as stored");
    std::fs::remove_file(folder(leader)).unwrap();
    assert_eq!(with_timeout(answer).await, Ok(2));

    nodes.kill(host).await;
    std::fs::remove_file(folder(other)).unwrap();
    assert_eq!(eventually(async || account.send(Request::Add(0)).await.ok()).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_answers_of_many_actors_survive_the_sudden_loss_of_all_nodes() {
    let mut nodes = TestCluster::start(3).await.unwrap();
    let names: Vec<String> = (0..30).map(|number| format!("many-{number}")).collect();
    let pay_in = async |name: &String| {
        let account = with_timeout(nodes.node(0).spawn::<Account>(name, ())).await.unwrap();
        for total in 1..=5 {
            assert_eq!(send(&account, Request::Add(1)).await, Ok(total));
        }
    };
    join_all(names.iter().map(pay_in)).await;

    nodes.restart_all().await.unwrap();
    for name in &names {
        let account = eventually(async || nodes.node(0).lookup::<Account>(name).await.ok()).await;
        assert_eq!(send(&account, Request::Add(0)).await, Ok(5), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_without_data_directories_refuse_snapshots_unless_they_are_in_memory() {
    let start = async |options: MeshOptions| {
        let secret = Some(ClusterSecret::generate());
        let config = NodeConfig { name: "volatile".to_owned(), secret, nthreads: 1, ..NodeConfig::new(NodeRole::Auto) };
        with_timeout(Node::start_with(config, options)).await.unwrap()
    };
    let node = start(MeshOptions::default()).await;
    let error = with_timeout(node.spawn::<Account>("volatile", ())).await.unwrap_err();
    let SpawnError::Refused { problem, .. } = error else { panic!("{error}") };
    assert!(["[volatile]", "data_dir", "in_memory"].iter().all(|word| problem.contains(word)), "{problem}");

    let node = start(MeshOptions::default().in_memory()).await;
    let account = with_timeout(node.spawn::<Account>("volatile", ())).await.unwrap();
    assert_eq!(send(&account, Request::Add(1)).await, Ok(1));
}

/// Takes no other message until the test lets it go on.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Account)]
struct Pause;

static RESUME: Mutex<Option<oneshot::Receiver<()>>> = Mutex::new(None);

impl Handler<Pause> for Account {
    type Result = kind::Exclusive<Account, ()>;

    fn handle(&mut self, _: Pause, context: &mut Context<Account>) -> Self::Result {
        let resume = RESUME.lock().unwrap().take().unwrap();
        kind::exclusively(context, async { resume.await.unwrap() })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_atomic_handler_holds_up_no_earlier_answer() {
    let (_leader, host) = leader_and_host().await;
    let account = with_timeout(host.spawn::<Account>("paused", ())).await.unwrap();
    assert_eq!(send(&account, Request::AddPadded(100_000)).await, Ok(1));
    let cases: &[_] = if kind::IS_CHANGE_EXCLUSIVE { &[(false, 3), (true, 6)] } else { &[(false, 3)] };
    for &(is_atomic, expected) in cases {
        let (resume_tx, resume_rx) = oneshot::channel();
        *RESUME.lock().unwrap() = Some(resume_rx);
        account.tell(Request::AddSlowly).await.unwrap();
        let earlier = async {
            let answer = if is_atomic {
                account.send(AddTwice { stops: false }).await
            } else {
                account.send(Request::Add(1)).await
            };
            resume_tx.send(()).unwrap();
            answer
        };
        let answers = with_timeout(join(earlier, account.send(Pause).into_future())).await;
        assert_eq!(answers, (Ok(expected), Ok(())));
    }
}

kind::ordinary_only! {
    #[tokio::test(flavor = "multi_thread")]
    async fn no_snapshot_has_half_of_an_atomic_handler() {
        let (_leader, host) = leader_and_host().await;
        let account = with_timeout(host.spawn::<BusyAccount>("atomic", ())).await.unwrap();
        let answers = with_timeout(join_all((0..20).map(|_| account.send(AddTwice { stops: false }).into_future()))).await;
        assert!(answers.iter().all(Result::is_ok), "{answers:?}");
        let totals = snapshots_of("atomic");
        assert!(totals.contains(&40) && totals.iter().all(|total| total.is_multiple_of(2)), "{totals:?}");
    }
}
