//! Tickets in a running mesh: roles, expiry, revocation, and secret rotation.

use std::time::Duration;

use bytes::Bytes;
use starling_runtime::mesh::{Access, LinkTerms, MeshError, Refusal, Role, parse_addr};
use starling_runtime::secret::{ClusterSecret, Ticket, TicketError, TicketRole};

use crate::blocks::fetch;
use crate::common::{Node, NodeSetup, cluster, task, value, wait_until, with_deadline};

fn ticket(secret: &ClusterSecret, role: TicketRole) -> Ticket {
    Ticket::issue(secret, role, Duration::from_hours(1), &[parse_addr("unused").unwrap()]).unwrap()
}

fn worker(ticket: &Ticket) -> NodeSetup {
    NodeSetup::default().secret(&ticket.to_secret())
}

fn client(secret: &ClusterSecret) -> NodeSetup {
    NodeSetup { role: Role::Client, ..NodeSetup::dial_out_only().secret(secret) }
}

async fn refusal(setup: NodeSetup, target: &Node) -> Refusal {
    match setup.start().await.mesh.join(&target.addr()).await {
        Err(MeshError::Refused { refusal, .. }) => refusal,
        other => panic!("not refused: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_report_the_peers_access_also_through_a_relay() {
    let secret = ClusterSecret::generate();
    let granted = ticket(&secret, TicketRole::Worker);
    let undialable = |secret: &ClusterSecret| NodeSetup::dial_out_only().secret(secret);
    let mut nodes =
        cluster(vec![NodeSetup::scheduler().secret(&secret), undialable(&secret), undialable(&granted.to_secret())])
            .await;
    let expected = [(Access::Full, None), (Access::Full, None), (Access::Worker, Some(granted.id()))];
    for (from, to) in [(0, 2), (2, 0), (1, 2), (2, 1)] {
        let local = nodes[from].mesh.open_link(nodes[to].id(), Bytes::new()).await.unwrap();
        let (remote, _) = nodes[to].link().await;
        assert_eq!(
            [(remote.access(), remote.ticket()), (local.access(), local.ticket())],
            [expected[from], expected[to]]
        );
    }
    let voting = LinkTerms::new("voting", Access::Full, Access::Full);
    let open = |from: usize, to: usize| nodes[from].mesh.open_link_on(nodes[to].id(), Bytes::new(), voting);
    assert!(matches!(open(1, 2).await, Err(MeshError::Untrusted { has: Access::Worker, .. })));
    assert!(matches!(open(2, 1).await, Err(MeshError::NotAllowed { needs: Access::Full, .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ticket_allows_its_own_role_and_no_more() {
    let secret = ClusterSecret::generate();
    let [viewing, working] = [TicketRole::Viewer, TicketRole::Worker].map(|role| ticket(&secret, role));
    for setup in [worker(&viewing), NodeSetup::scheduler().secret(&working.to_secret())] {
        assert!(matches!(setup.try_start().await, Err(MeshError::NotAllowed { .. })));
    }
    let scheduler = NodeSetup::scheduler().secret(&secret).start().await;
    scheduler.store.blocks.lock().unwrap().insert(task(1), value(1, 10, &[]));
    for (role, may_fetch) in [(TicketRole::Viewer, false), (TicketRole::Client, true)] {
        let holder = client(&ticket(&secret, role).to_secret()).start().await;
        holder.join(&scheduler).await;
        assert_eq!(fetch(&holder.mesh, scheduler.id(), &[task(1)]).await.is_ok(), may_fetch);
        assert!(matches!(holder.mesh.revoke(working.id()), Err(MeshError::NotAllowed { .. })));
        assert!(matches!(holder.mesh.rotate_secret(&ClusterSecret::generate()), Err(MeshError::NotAllowed { .. })));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_holder_is_dismissed_and_every_node_refuses_it() {
    let secret = ClusterSecret::generate();
    let [good, bad] = [(); 2].map(|()| ticket(&secret, TicketRole::Worker));
    let mut nodes = cluster(vec![NodeSetup::scheduler().secret(&secret), worker(&good), worker(&bad)]).await;
    let _link = nodes[2].mesh.open_link(nodes[1].id(), Bytes::new()).await.unwrap();
    let (mut link, _) = nodes[1].link().await;

    let admin = client(&secret).start().await;
    admin.join(&nodes[0]).await;
    admin.mesh.revoke(bad.id()).unwrap();

    assert_eq!(with_deadline("the dismissal", nodes[2].mesh.dismissed()).await, Refusal::TicketRevoked);
    assert_eq!(with_deadline("the end of the link", link.rx.recv()).await, None);
    let late = worker(&good).start().await;
    late.join(&nodes[0]).await;
    for node in [&nodes[0], &nodes[1], &late] {
        wait_until("the revocation", || node.mesh.access_report().revoked == [bad.id()]).await;
        assert_eq!(refusal(worker(&bad), node).await, Refusal::TicketRevoked);
    }
    assert_eq!(nodes[1].mesh.dismissal(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_checks_the_binding_and_disconnects_holders_when_its_cluster_changes() {
    let secret = ClusterSecret::generate();
    let scheduler = NodeSetup::scheduler().secret(&secret).start().await;
    let issue =
        |node: &Node| node.mesh.issue_ticket(&secret, TicketRole::Client, Duration::from_hours(1), &[node.addr()]);
    wait_until("the first view of the members", || !scheduler.mesh.members().is_empty()).await;
    assert_eq!(issue(&scheduler), Err(TicketError::NoClusterYet));
    scheduler.mesh.set_lineage(Some([1; 4]));
    let member = NodeSetup::default().secret(&secret).start().await;
    member.join(&scheduler).await;

    let bound = issue(&member).unwrap();
    assert!(bound.is_bound());
    let holder = client(&bound.to_secret()).start().await;
    holder.join(&member).await;

    scheduler.mesh.set_lineage(Some([2; 4]));
    wait_until("the new lineage", || !member.mesh.is_own_ticket(bound.id())).await;
    wait_until("the end of the connections", || holder.mesh.peers().is_empty()).await;
    for node in [&scheduler, &member] {
        assert_eq!(refusal(client(&bound.to_secret()), node).await, Refusal::OtherCluster);
    }
    assert_eq!(holder.mesh.dismissal(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ticket_expires_while_its_holder_is_connected() {
    let secret = ClusterSecret::generate();
    let scheduler = NodeSetup::scheduler().secret(&secret).start().await;
    let short = Ticket::issue(&secret, TicketRole::Worker, Duration::from_secs(4), &[scheduler.addr()]).unwrap();
    let holder = worker(&short).start().await;
    holder.join(&scheduler).await;
    assert_eq!(with_deadline("the dismissal", holder.mesh.dismissed()).await, Refusal::TicketExpired);
    wait_until("the end of the connection", || scheduler.mesh.peers().is_empty()).await;
    assert_eq!(refusal(worker(&short), &scheduler).await, Refusal::TicketExpired);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotation_keeps_members_and_links_and_shuts_out_everybody_else() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("secret");
    let (old, _) = ClusterSecret::create(&path).unwrap();
    let [present, absent] = [(); 2].map(|()| ticket(&old, TicketRole::Worker));
    let mut nodes =
        cluster(vec![NodeSetup::scheduler().secret(&old), NodeSetup::default().secret(&old), worker(&present)]).await;
    let local = nodes[2].mesh.open_link(nodes[1].id(), Bytes::new()).await.unwrap();
    let (mut remote, _) = nodes[1].link().await;

    let new = ClusterSecret::generate();
    nodes[0].mesh.rotate_secret(&new).unwrap();

    // This opens a new connection while the rotation may not have reached both ends.
    nodes[0].mesh.put(nodes[2].id(), task(1), value(1, 10, &[])).await.unwrap();
    for node in &nodes {
        wait_until("the rotation", || node.mesh.access_report().authority == new.authority()).await;
        assert_eq!(refusal(NodeSetup::default().secret(&old), node).await, Refusal::Rotated);
        assert_eq!(refusal(worker(&absent), node).await, Refusal::Rotated);
    }
    local.tx.send(Bytes::from_static(b"still there")).await.unwrap();
    assert_eq!(with_deadline("a frame", remote.rx.recv()).await.unwrap(), "still there");
    assert!(fetch(&nodes[1].mesh, nodes[2].id(), &[task(1)]).await.unwrap()[0].1.is_some());
    NodeSetup::default().secret(&new).start().await.join(&nodes[2]).await;
    assert_eq!(nodes[2].mesh.secret().unwrap().ticket().unwrap().id(), present.id(), "it has no more than before");

    assert_eq!(ClusterSecret::read(&path).unwrap(), new);
    assert_eq!(ClusterSecret::read(&dir.path().join("secret.previous")).unwrap(), old);
    let unsaved = [0, 1, 2].map(|at| nodes[at].mesh.access_report().not_saved.is_some());
    assert_eq!(unsaved, [false, false, true]);

    let third = ClusterSecret::generate();
    nodes[0].mesh.rotate_secret(&third).unwrap();
    for node in &nodes {
        wait_until("the second rotation", || node.mesh.access_report().authority == third.authority()).await;
    }
    let files = std::fs::read_dir(dir.path()).unwrap();
    let saved: Vec<_> = files.map(|file| ClusterSecret::read(&file.unwrap().path()).unwrap()).collect();
    assert!(saved.len() == 3 && [old, new, third].iter().all(|secret| saved.contains(secret)), "a secret is lost");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocations_and_rotations_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access");
    let [old, new] = [(); 2].map(|()| ClusterSecret::generate());
    let revoked = ticket(&new, TicketRole::Worker);
    let first = NodeSetup::scheduler().secret(&old).start().await;
    first.mesh.keep_access_in(path.clone()).unwrap();
    first.mesh.rotate_secret(&new).unwrap();
    first.mesh.revoke(revoked.id()).unwrap();
    wait_until("the report", || first.mesh.access_report().revoked == [revoked.id()]).await;
    first.mesh.close();

    let second = NodeSetup::scheduler().secret(&new).start().await;
    second.mesh.keep_access_in(path.clone()).unwrap();
    assert_eq!(refusal(worker(&revoked), &second).await, Refusal::TicketRevoked);
    let stale = NodeSetup::scheduler().secret(&old).start().await;
    assert!(matches!(stale.mesh.keep_access_in(path), Err(MeshError::ReplacedSecret { .. })));

    let corrupt = dir.path().join("damaged");
    std::fs::write(&corrupt, r#"{"format":1,"revoked":["#).unwrap();
    assert!(matches!(stale.mesh.keep_access_in(corrupt), Err(MeshError::AccessFile { .. })));
}
