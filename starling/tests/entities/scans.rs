//! Scans and change feeds in tasks, across a restore, and with tickets.

use std::future::ready;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::try_join_all;
use starling::entities::{AdminError, KeyRange, admin_of, restore};
use starling::mesh::parse_addr;
use starling::prelude::task;
use starling::{
    Bag, BoxError, Cluster, ClusterSecret, ConnectOptions, DataDir, Node, NodeConfig, NodeRole, TicketRole, block_on,
};

use crate::common::node;
use crate::program::{Account, Command};

#[tokio::test(flavor = "multi_thread")]
async fn a_bag_sums_all_entities_through_scans() {
    let directory = tempfile::tempdir().unwrap();
    let leader = node(NodeRole::Auto, Some(directory.path()), None).await;
    let _worker = node(NodeRole::Worker, None, Some(&leader)).await;
    let push = |number: u64| leader.entity::<Account>(number.to_string()).send(Command::Push(number));
    try_join_all((1..=200).map(push)).await.unwrap();

    let cluster = leader.cluster().await.unwrap();
    let ranges = admin_of(&cluster).scan::<Account>().split(8).await.unwrap();
    assert_eq!(ranges.len(), 8);
    let sums =
        Bag::from_sequence(&cluster, ranges, 8).unwrap().try_map(task!(|range: KeyRange| -> Result<u64, BoxError> {
            let accounts = admin_of(&Cluster::current()?).scan::<Account>().within(range);
            let sum = accounts.try_fold(0_u64, |sum, (_, account)| ready(Ok(sum + account.entries[0])));
            Ok(block_on(sum)?)
        }));
    assert_eq!(sums.sum().await.unwrap(), 200 * 201 / 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_feed_is_told_to_rebuild_after_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let original = node(NodeRole::Auto, Some(&path("original")), None).await;
    let ada = original.entity::<Account>("ada").send(Command::Push(1)).await.unwrap();
    let mut feed = original.entities().changes::<Account>("sql").await.unwrap();
    feed.next().await.unwrap().ack().await.unwrap();
    original.entities().admin().backup(path("backup")).await.unwrap();

    // The consumer gets a change that the backup lacks.
    original.entity::<Account>("bob").send(Command::Push(2)).await.unwrap();
    let batch = feed.next().await.unwrap();
    assert!(!batch.must_rebuild && batch.changes.iter().any(|(key, _)| key == "bob"), "{batch:?}");
    batch.ack().await.unwrap();
    drop((batch, feed));
    original.shutdown().await;

    restore(path("backup"), path("restored")).unwrap();
    let restored = node(NodeRole::Auto, Some(&path("restored")), None).await;
    let mut feed = restored.entities().changes::<Account>("sql").await.unwrap();
    let batch = feed.next().await.unwrap();
    assert!(batch.must_rebuild);
    assert_eq!(batch.changes, [("ada".to_owned(), Some(ada))]);
    batch.ack().await.unwrap();
    restored.entity::<Account>("cyd").send(Command::Push(3)).await.unwrap();
    assert!(!feed.next().await.unwrap().must_rebuild);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ticket_allows_scans_and_feeds_no_more_than_showing_a_state() {
    let directory = tempfile::tempdir().unwrap();
    let config = NodeConfig {
        listen: vec![parse_addr("127.0.0.1:0").unwrap()],
        secret: Some(ClusterSecret::generate()),
        data_dir: Some(DataDir::At(directory.path().to_owned())),
        nthreads: 1,
        ..NodeConfig::new(NodeRole::Auto)
    };
    let node = Box::pin(Node::start(config)).await.unwrap();
    node.entity::<Account>("ada").send(Command::Push(1)).await.unwrap();
    for role in [TicketRole::Client, TicketRole::Worker] {
        let ticket = node.access_control().issue_ticket(role, Duration::from_hours(1)).unwrap();
        let options = ConnectOptions { secret: Some(ticket.to_secret()), ..ConnectOptions::default() };
        let guest = Cluster::connect_any(&node.listen_addrs(), options).await.unwrap();
        let admin = admin_of(&guest);
        let errors = [
            admin.show("account", "ada").await.err(),
            admin.scan::<Account>().try_next().await.err(),
            admin.changes::<Account>("sql").await.err(),
            admin.feeds().await.err(),
            admin.remove_feed("account", "sql").await.err(),
        ];
        for error in errors {
            let is_refused = matches!(&error, Some(AdminError::Unavailable(why)) if why.contains("managing entities"));
            assert!(is_refused, "{error:?}");
        }
        guest.shutdown().await;
    }
}
