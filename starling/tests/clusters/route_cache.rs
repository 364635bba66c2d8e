//! `lookup_or_start` for each request: cached holders, and holders that have ended before their first message.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use starling::actix::{Actor, Context, Handler, Message, MessageResult};
use starling::{Node, NodeRole, RemoteAddr, RemoteError, RemoteMessage, Threads};

use crate::common::{eventually, node, with_timeout};

#[derive(Default)]
struct Journal(Vec<u64>);

impl Actor for Journal {
    type Context = Context<Journal>;
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Vec<u64>")]
#[remote(Journal)]
enum Entry {
    Append(u64),
    Panic,
}

impl Handler<Entry> for Journal {
    type Result = MessageResult<Entry>;

    fn handle(&mut self, entry: Entry, _: &mut Context<Journal>) -> MessageResult<Entry> {
        match entry {
            Entry::Append(number) => self.0.push(number),
            Entry::Panic => panic!("on purpose"),
        }
        MessageResult(self.0.clone())
    }
}

/// A host whose journal has the entry 0, and a caller that has written it.
struct Setup {
    host: Node,
    caller: Node,
    /// The number of journals that were created. Each closure that may still create one has a reference.
    created: Arc<AtomicU64>,
}

impl Setup {
    async fn start() -> Setup {
        let host = node(NodeRole::Auto, "host", &[]).await;
        let caller = node(NodeRole::Service, "caller", &host.listen_addrs()).await;
        let setup = Setup { host, caller, created: Arc::default() };
        setup.journal(&setup.host).await;
        assert_eq!(setup.journal(&setup.caller).await.send(Entry::Append(0)).await, Ok(vec![0]));
        setup
    }

    async fn journal(&self, node: &Node) -> RemoteAddr<Journal> {
        let created = self.created.clone();
        let create = move |_: &mut Context<Journal>| {
            created.fetch_add(1, Ordering::SeqCst);
            Journal::default()
        };
        with_timeout(node.lookup_or_start("journal", Threads::Shared, create)).await.unwrap()
    }

    /// An unused address of the caller, whose holder has ended.
    async fn stale_journal(&self) -> RemoteAddr<Journal> {
        let journal = self.journal(&self.caller).await;
        assert!(self.host.actors().unregister("journal"));
        journal
    }

    fn created(&self) -> u64 {
        self.created.load(Ordering::SeqCst)
    }
}

#[tokio::test]
async fn a_name_in_use_is_found_without_a_round_trip() {
    let setup = Setup::start().await;
    let cached = eventually(async || {
        setup.journal(&setup.caller).await.send(Entry::Append(1)).await.unwrap();
        setup.journal(&setup.caller).now_or_never()
    });
    assert_eq!(cached.await.node(), setup.host.id());
    assert_eq!(setup.created(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_after_a_stale_hit_start_one_actor_and_keep_their_order() {
    let setup = Setup::start().await;
    let other = setup.journal(&setup.caller).await;
    let journal = setup.stale_journal().await;

    let requests = (1..=20).map(|number| [&journal, &other][number as usize % 2].send(Entry::Append(number)));
    let answers = with_timeout(join_all(requests.map(IntoFuture::into_future))).await;
    for (count, answer) in (1..).zip(answers) {
        assert_eq!(answer, Ok((1..=count).collect()));
    }
    assert_eq!((journal.node(), setup.created()), (setup.caller.id(), 2));
}

#[tokio::test]
async fn a_tell_after_a_stale_hit_is_not_lost() {
    let setup = Setup::start().await;
    // The holder's node confirms the cached route for this tell.
    let earlier = setup.journal(&setup.caller).await;
    earlier.tell(Entry::Append(1)).await.unwrap();
    earlier.flush().await.unwrap();
    let journal = setup.stale_journal().await;

    with_timeout(journal.tell(Entry::Append(2))).await.unwrap();
    assert_eq!(with_timeout(journal.send(Entry::Append(3))).await, Ok(vec![2, 3]));
}

#[tokio::test]
async fn a_stale_hit_finds_a_successor_before_it_starts_one() {
    let setup = Setup::start().await;
    let journal = setup.stale_journal().await;
    setup.journal(&setup.host).await.send(Entry::Append(1)).await.unwrap();

    assert_eq!(with_timeout(journal.send(Entry::Append(2))).await, Ok(vec![1, 2]));
    assert_eq!((journal.node(), setup.created()), (setup.host.id(), 2));
}

#[tokio::test]
async fn a_message_that_may_be_handled_is_not_repeated() {
    let setup = Setup::start().await;
    let journal = setup.journal(&setup.caller).await;

    let error = with_timeout(journal.send(Entry::Panic)).await.unwrap_err();
    assert!(matches!(error, RemoteError::Stopped { .. }) && error.may_be_handled(), "{error:?}");
    assert_eq!(setup.created(), 1);
}

#[tokio::test]
async fn an_address_that_has_reached_its_actor_drops_the_closure_and_starts_no_other() {
    let setup = Setup::start().await;
    let journal = setup.journal(&setup.caller).await;
    assert_eq!(Arc::strong_count(&setup.created), 2);
    journal.send(Entry::Append(1)).await.unwrap();
    assert_eq!(Arc::strong_count(&setup.created), 1);

    assert!(setup.host.actors().unregister("journal"));
    let error = with_timeout(journal.send(Entry::Append(2)).deadline(Duration::MAX)).await.unwrap_err();
    assert!(matches!(error, RemoteError::NotHeld { .. }), "{error:?}");
    let found = setup.caller.lookup::<Journal>("journal").await;
    assert!(matches!(found, Err(RemoteError::NotHeld { .. })), "{found:?}");
}

#[tokio::test]
async fn an_address_that_is_kept_unused_starts_no_actor() {
    let setup = Setup::start().await;
    let journal = setup.stale_journal().await;
    tokio::time::sleep(Duration::from_secs(5)).await;

    let error = with_timeout(journal.send(Entry::Append(1)).deadline(Duration::MAX)).await.unwrap_err();
    assert!(matches!(error, RemoteError::NotHeld { .. }), "{error:?}");
    assert_eq!((setup.created(), Arc::strong_count(&setup.created)), (1, 1));
}
