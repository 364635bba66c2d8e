//! Members that join, leave, die and come back. `sim` checks how soon a loss is noticed, on a simulated clock.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use starling_core::ids::NodeId;
use starling_runtime::mesh::{
    DownReason, Member, MemberInfo, Mesh, MeshError, MeshEvent, MeshLimits, Multiaddr, Role, identity,
};
use tokio::net::TcpListener;

use crate::common::{Node, NodeSetup, cluster, reserve_addr, wait_until, with_deadline};

async fn wait_for_down(node: &mut Node, expected: NodeId) -> DownReason {
    node.event(|event| match event {
        MeshEvent::MemberDown { node, reason } if node == expected => Some(reason),
        _ => None,
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_join_through_one_and_all_learn_all() {
    let mut nodes = cluster(vec![NodeSetup::scheduler(), NodeSetup::default(), NodeSetup::default()]).await;
    // Each node gets an event for the two others, with their roles and addresses.
    for index in 0..3 {
        let mut up = Vec::new();
        while up.len() < 2 {
            let member = nodes[index]
                .event(|event| match event {
                    MeshEvent::MemberUp(member) => Some(member),
                    _ => None,
                })
                .await;
            let other = nodes.iter().find(|node| node.id() == member.node).unwrap();
            assert_eq!(member.addrs, other.mesh.listen_addrs());
            if !up.contains(&member.node) {
                up.push(member.node);
            }
        }
        assert!(!up.contains(&nodes[index].id()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_leaves_is_seen_to_have_left() {
    let mut nodes = cluster(vec![NodeSetup::scheduler(), NodeSetup::default(), NodeSetup::dial_out_only()]).await;
    let leaver = nodes.remove(1);
    let id = leaver.id();
    with_deadline("the shutdown", leaver.mesh.shutdown()).await;
    for node in &mut nodes {
        assert_eq!(wait_for_down(node, id).await, DownReason::Left);
    }
    // Nothing works on the node any more, and nothing hangs.
    assert!(leaver.mesh.join(&nodes[0].addr()).await.is_err());
    assert!(leaver.mesh.open_link(nodes[0].id(), "x".into()).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_a_leaving_node_fails_with_that_reason() {
    let mut nodes = cluster(vec![NodeSetup::scheduler(), NodeSetup::default()]).await;
    let late = NodeSetup::default().start().await;
    // The leaving node has a backlog for a peer that does not read, which delays its shutdown.
    let link = nodes[0].mesh.open_link(nodes[1].id(), "x".into()).await.unwrap();
    let _unread = nodes[1].link().await;
    let frame = Bytes::from(vec![0; 60 * 1024]);
    while link.tx.try_send(frame.clone()).is_ok() {}
    let (leaver, id, addr) = (nodes[0].mesh.clone(), nodes[0].id(), nodes[0].addr());
    let leaving = tokio::spawn(async move { leaver.shutdown().await });
    assert_eq!(wait_for_down(&mut nodes[1], id).await, DownReason::Left);
    let error = late.mesh.join(&addr).await.unwrap_err();
    assert!(error.to_string().ends_with("it is leaving the cluster"), "{error}");
    leaving.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_dropped_is_known_to_have_ended() {
    for gone in [NodeSetup::default(), NodeSetup::dial_out_only()] {
        let mut nodes = cluster(vec![NodeSetup::scheduler(), gone, NodeSetup::default()]).await;
        let dropped = nodes.remove(1);
        let id = dropped.id();
        drop(dropped);
        for node in &mut nodes {
            assert_eq!(wait_for_down(node, id).await, DownReason::Silent);
        }
        assert!(nodes[0].mesh.has_ended(id), "its connections were closed, not lost in a partition");
    }
}

/// A node on its own thread, which can be suspended like a process that gets no CPU time.
struct SuspendableNode {
    id: NodeId,
    /// The first message suspends the thread, and the second resumes it.
    stop: std::sync::mpsc::SyncSender<()>,
    members: Arc<Mutex<Vec<Member>>>,
}

impl SuspendableNode {
    fn join(setup: NodeSetup, seed: Multiaddr) -> SuspendableNode {
        let (stop, stopped) = std::sync::mpsc::sync_channel(0);
        let (started, id) = std::sync::mpsc::sync_channel(1);
        let members = Arc::new(Mutex::new(Vec::new()));
        let seen = members.clone();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let node = setup.start().await;
                node.mesh.join(&seed).await.unwrap();
                started.send(node.id()).unwrap();
                loop {
                    *seen.lock().unwrap() = node.mesh.members();
                    match stopped.try_recv() {
                        Err(std::sync::mpsc::TryRecvError::Empty) => {}
                        // Block the node's only thread until the second message.
                        Ok(()) => stopped.recv().unwrap(),
                        Err(std::sync::mpsc::TryRecvError::Disconnected) => return,
                    }
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            });
        });
        SuspendableNode { id: id.recv().unwrap(), stop, members }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_node_is_down_and_comes_back() {
    for setup in [NodeSetup::default(), NodeSetup::dial_out_only()] {
        let mut nodes = cluster(vec![NodeSetup::scheduler(), NodeSetup::default()]).await;
        let seed = nodes[0].addr();
        let silent = tokio::task::spawn_blocking(|| SuspendableNode::join(setup, seed)).await.unwrap();
        for node in &nodes {
            node.wait_for_members(&[nodes[0].id(), nodes[1].id(), silent.id]).await;
        }
        wait_until("the third to know all", || silent.members.lock().unwrap().len() == 3).await;
        silent.stop.send(()).unwrap();
        for node in &mut nodes {
            assert_eq!(wait_for_down(node, silent.id).await, DownReason::Silent);
            assert!(!node.mesh.has_ended(silent.id));
        }
        silent.stop.send(()).unwrap();
        for node in &mut nodes {
            let is_back =
                |event| matches!(event, MeshEvent::MemberUp(member) if member.node == silent.id).then_some(());
            node.event(is_back).await;
        }
        wait_until("it to know all again", || silent.members.lock().unwrap().len() == 3).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_restarted_under_its_key_is_a_member_again() {
    let keypair = identity::Keypair::generate_ed25519();
    let with_key = || NodeSetup { keypair: Some(keypair.clone()), ..NodeSetup::default() };
    let nodes = cluster(vec![NodeSetup::scheduler(), with_key()]).await;
    let [scheduler, first] = <[Node; 2]>::try_from(nodes).ok().unwrap();
    let member = |mesh: &Mesh| mesh.members().into_iter().find(|member| member.node == first.id());
    let before = member(&scheduler.mesh).unwrap().incarnation;
    let id = first.id();
    drop(first.mesh);
    drop(first.events);
    let second = with_key().start().await;
    assert_eq!(second.id(), id);
    second.join(&scheduler).await;
    let find = || scheduler.mesh.members().into_iter().find(|member| member.node == id);
    wait_until("the later incarnation", || find().is_some_and(|member| member.incarnation > before)).await;
    assert_eq!(find().unwrap().addrs, [second.addr()]);
    wait_until("both", || second.mesh.members().len() == 2 && scheduler.mesh.members().len() == 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_processes_with_one_key_the_older_stays_even_if_it_connects_later() {
    let keypair = identity::Keypair::generate_ed25519();
    let with_key = || NodeSetup { keypair: Some(keypair.clone()), ..NodeSetup::default() };
    let original = with_key().start().await;
    // Uptimes are only as exact as a handshake is fast.
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    let nodes = cluster(vec![NodeSetup::scheduler(), with_key()]).await;
    original.join(&nodes[0]).await;
    let error = with_deadline("the refusal", nodes[1].mesh.refused_as_duplicate()).await;
    assert!(error.to_string().contains(&nodes[1].addr().to_string()), "{error}");
    let is_listed = || nodes[0].mesh.member(original.id()).is_some_and(|member| member.addrs == [original.addr()]);
    wait_until("the original's address", is_listed).await;
    assert!(!original.mesh.is_closed());
}

#[tokio::test]
async fn a_port_in_use_is_named_with_the_remedy() {
    let first = NodeSetup::default().start().await;
    let setup = NodeSetup { listen: vec![first.addr()], ..NodeSetup::default() };
    let Err(error) = setup.try_start().await else { panic!("two nodes listen on one port") };
    assert!(matches!(&error, MeshError::PortInUse { addr } if *addr == first.addr()), "{error:?}");
    assert!(error.to_string().contains("--listen"), "{error}");
}

#[tokio::test]
async fn an_address_where_nobody_listens_is_named() {
    let node = NodeSetup::dial_out_only().start().await;
    let addr = reserve_addr();
    let error = node.mesh.join(&addr).await.unwrap_err();
    assert!(matches!(&error, MeshError::NobodyListens { addr: named } if *named == addr), "{error:?}");
}

#[tokio::test]
async fn joining_another_program_or_this_node_gives_distinct_errors() {
    // One server sends another protocol, one closes the connection, and one sends nothing.
    let quick = MeshLimits { handshake_timeout: Duration::from_millis(500), ..MeshLimits::default() };
    let node = NodeSetup { limits: quick, ..NodeSetup::default() }.start().await;
    for behaviour in ["speaks HTTP", "hangs up", "is silent"] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr: Multiaddr = format!("/ip4/127.0.0.1/tcp/{}", listener.local_addr().unwrap().port()).parse().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            if behaviour == "speaks HTTP" {
                use tokio::io::AsyncWriteExt;
                stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            }
            if behaviour != "hangs up" {
                std::future::pending::<()>().await;
            }
        });
        let error = node.mesh.join(&addr).await.unwrap_err();
        eprintln!("{behaviour}: {error}");
        assert!(
            matches!(error, MeshError::NotStarling { .. } | MeshError::Unreachable { .. }),
            "{behaviour}: {error:?}"
        );
    }
    let error = node.mesh.join(&node.addr()).await.unwrap_err();
    assert!(matches!(error, MeshError::Itself { .. }), "{error:?}");
    let other = NodeSetup::default().start().await;
    let named = format!("{}/p2p/{}", other.addr(), identity::Keypair::generate_ed25519().public().to_peer_id());
    let error = node.mesh.join(&named.parse().unwrap()).await.unwrap_err();
    assert!(matches!(error, MeshError::OtherNode { .. }), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn meshes_come_and_go_in_one_process_and_leave_nothing_behind() {
    let runtime = tokio::runtime::Handle::current();
    let before = runtime.metrics().num_alive_tasks();
    for round in 0..10 {
        let nodes = cluster(vec![NodeSetup::scheduler(), NodeSetup::default()]).await;
        if round % 2 == 0 {
            for node in &nodes {
                with_deadline("the shutdown", node.mesh.shutdown()).await;
            }
        }
        drop(nodes);
    }
    wait_until("all tasks to end", || runtime.metrics().num_alive_tasks() <= before).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_updates_its_info_keeps_its_links() {
    let (mut first, second) = (NodeSetup::scheduler().start().await, NodeSetup::default().start().await);
    second.join(&first).await;
    let (mut local, (mut remote, _)) =
        (second.mesh.open_link(first.id(), Bytes::from_static(b"hello")).await.unwrap(), first.link().await);
    let info = MemberInfo { name: "renamed".to_owned(), role: Role::Auto, room: 7, keeps: true };
    second.mesh.introduce(info.clone()).await.unwrap();
    let node = second.id();
    let member = first
        .event(|event| match event {
            MeshEvent::MemberUp(member) if member.node == node && member.info.role == Role::Auto => Some(member),
            MeshEvent::MemberDown { node: gone, .. } if gone == node => panic!("it was declared down"),
            _ => None,
        })
        .await;
    assert_eq!(member.info, info);
    local.tx.send(Bytes::from_static(b"still")).await.unwrap();
    assert_eq!(remote.rx.recv().await.unwrap(), "still");
    remote.tx.send(Bytes::from_static(b"here")).await.unwrap();
    assert_eq!(local.rx.recv().await.unwrap(), "here");
    second.wait_for_members(&[first.id(), second.id()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_restarts_at_a_seed_address_is_found() {
    let keypair = identity::Keypair::generate_ed25519();
    let with_key = |listen| NodeSetup { keypair: Some(keypair.clone()), listen, ..NodeSetup::scheduler() };
    let nodes = cluster(vec![with_key(vec![reserve_addr()]), NodeSetup::default(), NodeSetup::default()]).await;
    let [first, second, third] = <[Node; 3]>::try_from(nodes).ok().unwrap();
    let (listen, all) = (vec![first.addr()], [first.id(), second.id(), third.id()]);
    with_deadline("the shutdown", first.mesh.shutdown()).await;
    drop(first);
    for node in [&second, &third] {
        node.wait_for_members(&all[1..]).await;
    }
    // The node joins nobody, and the others have each other as peers.
    let restarted = with_key(listen).start().await;
    for node in [&restarted, &second, &third] {
        node.wait_for_members(&all).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_isolated_nodes_join_a_different_node_at_a_seed_address() {
    let listen = vec![reserve_addr()];
    let scheduler = NodeSetup { listen: listen.clone(), ..NodeSetup::scheduler() };
    let nodes = cluster(vec![scheduler, NodeSetup::default(), NodeSetup::default()]).await;
    let [first, second, third] = <[Node; 3]>::try_from(nodes).ok().unwrap();
    with_deadline("the shutdown", first.mesh.shutdown()).await;
    drop(first);
    let mut unrelated = NodeSetup { listen, ..NodeSetup::scheduler() }.start().await;
    // The others dial it and find another node, so the two meshes stay apart.
    let received = tokio::time::timeout(
        Duration::from_secs(6),
        unrelated.event(|event| match event {
            MeshEvent::MemberUp(member) => Some(member),
            _ => None,
        }),
    );
    assert!(received.await.is_err());
    // A node without any peer joins any other.
    with_deadline("the shutdown", third.mesh.shutdown()).await;
    second.wait_for_members(&[second.id(), unrelated.id()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_dialing_finds_a_node_whenever_it_is_up() {
    let keypair = identity::Keypair::generate_ed25519();
    let with_key = |listen| NodeSetup { keypair: Some(keypair.clone()), listen, ..NodeSetup::default() };
    let (node, other) = (NodeSetup::default().start().await, with_key(vec![reserve_addr()]).start().await);
    let (id, addr) = (other.id(), other.addr());
    let both = [node.id(), id];
    node.mesh.keep_dialing(vec![(id, vec![addr.clone()])]);
    let member = with_deadline("the other", node.mesh.met(|member| member.node == id)).await;
    assert_eq!(member.addrs, std::slice::from_ref(&addr));
    with_deadline("the shutdown", other.mesh.shutdown()).await;
    drop(other);
    node.wait_for_members(&[node.id()]).await;
    let restarted = with_key(vec![addr]).start().await;
    node.wait_for_members(&both).await;
    restarted.wait_for_members(&both).await;
}
