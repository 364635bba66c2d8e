//! Nodes of a test cluster are killed, shut down, restarted and configured.

use std::time::Duration;

use starling::testing::{TestCluster, TestClusterError};
use starling::{ClusterSecret, DataDir, NodeRole, Placement};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::program::{Add, Counter, double, eventually, read};

#[tokio::test]
async fn a_killed_leader_is_replaced_and_restarts_as_itself() {
    let mut cluster = TestCluster::start(3).await.unwrap();
    let old = cluster.wait_for_leader().await.unwrap();
    let other = (old + 1) % 3;
    let id = cluster.node(old).id();
    let stale = cluster.node(old).spawn::<Counter>("hits", 7).placement(Placement::Near(id)).await.unwrap();
    // A service's handle must not keep the data directory locked.
    let _handle = cluster.node(old).handle();

    cluster.kill(old).await;
    assert!(stale.send(Add(1)).await.is_err());
    assert_ne!(cluster.wait_for_leader().await.unwrap(), old);
    eventually(async || read(cluster.node(other), "hits").await == Some(7)).await;
    assert!(!cluster.node(other).mesh().has_left(id));

    cluster.restart(old).await.unwrap();
    cluster.wait_until_ready().await.unwrap();
    assert_eq!(cluster.node(old).id(), id);
    let client = cluster.node(old).cluster().await.unwrap();
    assert_eq!(client.submit(double::task(4)).result().await.unwrap(), 8);
}

#[tokio::test]
async fn no_tell_is_lost_while_one_leader_after_another_shuts_down() {
    let started = TestCluster::start_with(5, |index, mut setup| {
        setup.config.role = if index < 3 { NodeRole::Scheduler } else { NodeRole::Service };
        setup
    });
    let mut cluster = started.await.unwrap();
    let (host, sender) = (cluster.node(3), cluster.node(4));
    let counter = sender.spawn::<Counter>("hits", 0).placement(Placement::Near(host.id())).await.unwrap();
    let (deployed_tx, mut deployed) = oneshot::channel();

    let deploy = async {
        for _ in 0..2 {
            let leader = cluster.wait_for_leader().await.unwrap();
            cluster.shutdown(leader).await;
            cluster.wait_for_leader().await.unwrap();
            cluster.restart(leader).await.unwrap();
            cluster.wait_until_ready().await.unwrap();
        }
        deployed_tx.send(()).unwrap();
    };
    let tell = async {
        let mut told = 0;
        while deployed.try_recv().is_err() {
            counter.tell(Add(1)).await.unwrap();
            told += 1;
            sleep(Duration::from_millis(5)).await;
        }
        told
    };
    let ((), told) = tokio::join!(deploy, tell);

    counter.flush().await.unwrap();
    assert_eq!(read(cluster.node(4), "hits").await, Some(told));
}

#[tokio::test]
async fn spawned_actors_survive_a_restart_of_all_nodes() {
    let mut cluster = TestCluster::start(3).await.unwrap();
    let service = cluster.add_node(|mut setup| {
        setup.config.role = NodeRole::Service;
        setup
    });
    let service = service.await.unwrap();
    cluster.node(0).spawn::<Counter>("hits", 7).await.unwrap().send(Add(1)).await.unwrap();
    cluster.restart_all().await.unwrap();
    eventually(async || read(cluster.node(service), "hits").await == Some(7)).await;
}

#[tokio::test]
async fn a_node_moves_to_another_port_if_its_own_is_taken() {
    let mut cluster = TestCluster::start(1).await.unwrap();
    let (id, addr) = (cluster.node(0).id(), cluster.node(0).listen_addrs().remove(0));
    cluster.kill(0).await;
    let port: u16 = addr.to_string().rsplit('/').next().unwrap().parse().unwrap();
    let _squatter = std::net::TcpListener::bind(("127.0.0.1", port));
    cluster.restart(0).await.unwrap();
    assert_eq!(cluster.node(0).id(), id);
    assert_ne!(cluster.node(0).listen_addrs(), [addr]);
    assert_eq!(cluster.wait_for_leader().await.unwrap(), 0);
}

#[tokio::test]
async fn a_setup_lasts_until_a_restart_changes_it() {
    let secret = ClusterSecret::generate();
    let started = TestCluster::start_with(2, |index, mut setup| {
        setup.config.secret = Some(secret.clone());
        setup.config.role = [NodeRole::Scheduler, NodeRole::Worker][index];
        setup
    });
    let mut cluster = started.await.unwrap();
    let worker = cluster.node(1).id();
    cluster.shutdown(1).await;
    eventually(async || cluster.node(0).mesh().has_left(worker)).await;

    let refused = cluster.restart_with(1, |mut setup| {
        setup.config.secret = Some(ClusterSecret::generate());
        setup
    });
    assert!(matches!(refused.await, Err(TestClusterError::Start { index: 1, .. })));
    assert_eq!(cluster.connected(), [0]);

    let renamed = cluster.restart_with(1, |mut setup| {
        setup.config.secret = Some(secret.clone());
        setup.config.name = "renamed".to_owned();
        setup
    });
    renamed.await.unwrap();
    cluster.isolate(1);
    cluster.restart(1).await.unwrap();
    assert_eq!((cluster.node(1).role(), &*cluster.node(1).status().name), (NodeRole::Worker, "renamed"));
    assert_eq!(cluster.connected(), [0, 1]);
}

#[tokio::test]
async fn a_started_cluster_has_all_its_voters() {
    use NodeRole::{Auto, Joining, Scheduler};
    for (roles, voters) in [([Auto; 3], 3), ([Scheduler, Auto, Auto], 3), ([Scheduler, Joining, Joining], 1)] {
        let started = TestCluster::start_with(3, |index, mut setup| {
            setup.config.role = roles[index];
            setup
        });
        let cluster = started.await.unwrap();
        let leader = cluster.node(cluster.wait_for_leader().await.unwrap());
        assert_eq!(leader.status().quorum.unwrap().voters.len(), voters, "{roles:?}");
    }
}

#[tokio::test]
async fn a_dropped_cluster_deletes_its_directories() {
    let mut directory = None;
    let started = TestCluster::start_with(1, |_, setup| {
        directory = setup.config.data_dir.clone();
        setup
    });
    let cluster = started.await.unwrap();
    let Some(DataDir::At(directory)) = directory else { panic!("the node has no data directory") };
    assert!(directory.exists());
    drop(cluster);
    assert!(!directory.parent().unwrap().exists());
}

#[tokio::test]
#[should_panic(expected = "node 0 is not running: restart it first")]
async fn a_killed_node_cannot_be_used() {
    let mut cluster = TestCluster::start(1).await.unwrap();
    cluster.kill(0).await;
    cluster.node(0);
}
