//! The semantics of calls, and their errors.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use starling::entities::EntityError;

use crate::common::{eventually, two_nodes};
use crate::program::{Account, Command, Relay, Visit, Visits};

#[tokio::test(flavor = "multi_thread")]
async fn handlers_never_interleave_and_passivation_loses_and_reorders_nothing() {
    let (first, second, _directory) = two_nodes().await;
    let nodes = [&first, &second];
    let senders = (0..100).map(|number| nodes[number % 2].entity::<Account>("cold").send(Command::Push(number as u64)));
    let mut lengths = Vec::from_iter(try_join_all(senders).await.unwrap().iter().map(|account| account.entries.len()));
    lengths.sort_unstable();
    assert_eq!(lengths, Vec::from_iter(1..=100));

    let active = || nodes.iter().map(|node| node.entities().stats().active).sum::<usize>();
    let accounts = Vec::from_iter((0..8).map(|key| second.entity::<Account>(key.to_string())));
    nodes.iter().for_each(|node| node.entities().set_limits(0, 0));
    for round in 0..2 {
        for number in round * 50..(round + 1) * 50 {
            try_join_all(accounts.iter().map(|account| account.tell(Command::Push(number)))).await.unwrap();
        }
        try_join_all(accounts.iter().map(|account| account.flush())).await.unwrap();
        eventually(async || active() == 0).await;
    }
    for account in &accounts {
        assert_eq!(account.send(Command::Read).await.unwrap().entries, Vec::from_iter(0..100));
    }

    nodes.iter().for_each(|node| node.entities().set_limits(usize::MAX, usize::MAX));
    let before = active();
    assert_eq!(first.entity::<Visits>("door").send(Visit).await, Ok(1));
    eventually(async || active() <= before).await;
    assert_eq!(second.entity::<Visits>("door").send(Visit).await, Ok(1), "an idle volatile entity starts again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_message_changes_nothing_and_a_stuck_entity_delays_no_other() {
    let (node, _second, _directory) = two_nodes().await;
    let account = node.entity::<Account>("ada");
    let expected = account.send(Command::Push(70)).await.unwrap();
    let (panicked, next) = tokio::join!(account.send(Command::PushAndPanic), account.send(Command::Read));
    assert_eq!((panicked, next), (Err(EntityError::Panicked("for the test".to_owned())), Ok(expected.clone())));
    let error = account.send(Command::Note("x".repeat(1 << 20))).await.unwrap_err();
    assert!(matches!(error, EntityError::StateTooLarge { .. }) && !error.may_be_applied(), "{error}");
    let error = account.send(Command::Note("x".repeat(4 << 20))).await.unwrap_err();
    assert!(error.to_string().contains("the limit is 4194304"), "{error}");
    let error = node.entity::<Account>("k".repeat(1025)).send(Command::Read).await.unwrap_err();
    assert_eq!(error.to_string(), "the key has 1025 bytes, and the limit is 1024");
    account.tell(Command::PushAndPanic).await.unwrap();
    assert_eq!(account.clone().flush().await, Ok(()), "the failure stays with its address");
    node.entity::<Account>("ada").tell(Command::PushAndPanic).await.unwrap();
    assert!(matches!(account.flush().await, Err(EntityError::Undelivered { count: 2, .. })));
    assert_eq!((account.flush().await, account.send(Command::Read).await), (Ok(()), Ok(expected)));
    account.send(Command::Delete).await.unwrap();
    assert_eq!(account.send(Command::Read).await, Ok(Account::default()));

    let stuck = node.entity::<Account>("stuck").deadline(Duration::from_secs(600));
    let impatient = stuck.clone().deadline(Duration::from_millis(200));
    stuck.tell(Command::Hang).await.unwrap();
    let error = impatient.send(Command::Read).await.unwrap_err();
    assert!(error.may_be_applied() && error.to_string().contains("account \"stuck\" is on node"), "{error}");
    for _ in 1..1024 {
        stuck.tell(Command::Read).await.unwrap();
    }
    assert_eq!(impatient.send(Command::Read).await, Err(EntityError::Full));
    // These are in all shards.
    try_join_all((0..2_000).map(|key| node.entity::<Account>(key.to_string()).send(Command::Push(1)))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cycle_of_calls_is_an_error_that_names_it_and_a_slow_chain_is_none() {
    let (node, _second, _directory) = two_nodes().await;
    let relay = |delay_ms, keys: &str| {
        let keys = Vec::from_iter(keys.chars().map(String::from));
        node.entity::<Account>(&keys[0]).send(Relay(Duration::from_millis(delay_ms), keys[1..].to_vec()))
    };
    let cycle =
        |keys: &str| Ok(Err(EntityError::Cycle(keys.chars().map(|key| format!("account \"{key}\"")).collect())));
    assert_eq!(relay(0, "aa").await, cycle("aa"));
    assert_eq!(relay(0, "abcdefa").await, cycle("fabcdef"));
    assert_eq!(join_all([relay(200, "abcd"), relay(200, "ebcd")]).await, [Ok(Ok(())), Ok(Ok(()))]);

    // Neither call has a cycle by itself.
    let outcomes = join_all([relay(1_000, "ab"), relay(1_000, "ba")]).await;
    assert!(outcomes[0] == cycle("aba") || outcomes[1] == cycle("bab"), "{outcomes:?}");
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reminder_that_is_always_due_takes_turns_with_calls() {
    let (node, _second, _directory) = two_nodes().await;
    let (account, after) = (node.entity::<Account>("busy"), Duration::from_millis(100));
    account.send(Command::Remind { name: "slow".to_owned(), after, is_periodic: true }).await.unwrap();
    let impatient = account.clone().deadline(Duration::from_millis(300));
    eventually(async || impatient.send(Command::Read).await.is_err()).await;
    assert_eq!(account.send(Command::Push(1)).await.unwrap().entries, [1]);
}
