//! Members that join, leave, die and come back. `sim` checks how soon a loss is noticed, on a simulated clock.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use starling_core::ids::NodeId;
use starling_runtime::mesh::{
    DownReason, Member, MemberInfo, Mesh, MeshError, MeshEvent, MeshLimits, Multiaddr, Role, identity,
};
use tokio::net::TcpListener;

use crate::common::{Node, Setup, cluster, reserve_addr, until, within};

async fn down(node: &mut Node, who: NodeId) -> DownReason {
    node.event(|event| match event {
        MeshEvent::MemberDown { node, reason } if node == who => Some(reason),
        _ => None,
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_join_through_one_and_all_learn_all() {
    let mut nodes = cluster(vec![Setup::scheduler(), Setup::default(), Setup::default()]).await;
    // Each node is told of the two others, with their roles and addresses.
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
    let mut nodes = cluster(vec![Setup::scheduler(), Setup::default(), Setup::dial_out_only()]).await;
    let leaver = nodes.remove(1);
    let id = leaver.id();
    within("the shutdown", leaver.mesh.shutdown()).await;
    for node in &mut nodes {
        assert_eq!(down(node, id).await, DownReason::Left);
    }
    // Nothing works on the node any more, and nothing hangs.
    assert!(leaver.mesh.join(&nodes[0].addr()).await.is_err());
    assert!(leaver.mesh.open_link(nodes[0].id(), "x".into()).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_a_leaving_node_fails_with_that_reason() {
    let mut nodes = cluster(vec![Setup::scheduler(), Setup::default()]).await;
    let late = Setup::default().start().await;
    // The leaving node has much to write to a node that does not read, and so it is still there for a moment.
    let link = nodes[0].mesh.open_link(nodes[1].id(), "x".into()).await.unwrap();
    let _unread = nodes[1].link().await;
    let frame = Bytes::from(vec![0; 60 * 1024]);
    while link.tx.try_send(frame.clone()).is_ok() {}
    let (leaver, id, addr) = (nodes[0].mesh.clone(), nodes[0].id(), nodes[0].addr());
    let leaving = tokio::spawn(async move { leaver.shutdown().await });
    assert_eq!(down(&mut nodes[1], id).await, DownReason::Left);
    let error = late.mesh.join(&addr).await.unwrap_err();
    assert!(error.to_string().ends_with("it is leaving the cluster"), "{error}");
    leaving.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_dropped_is_known_to_have_ended() {
    for gone in [Setup::default(), Setup::dial_out_only()] {
        let mut nodes = cluster(vec![Setup::scheduler(), gone, Setup::default()]).await;
        let dropped = nodes.remove(1);
        let id = dropped.id();
        drop(dropped);
        for node in &mut nodes {
            assert_eq!(down(node, id).await, DownReason::Silent);
        }
        assert!(nodes[0].mesh.has_ended(id), "its connections were closed, and not by a cut");
    }
}

/// A node on its own thread, which can be suspended like a process that gets no CPU time.
struct SuspendableNode {
    id: NodeId,
    /// The first message stops the thread, and the second one lets it go on.
    stop: std::sync::mpsc::SyncSender<()>,
    members: Arc<Mutex<Vec<Member>>>,
}

impl SuspendableNode {
    fn join(setup: Setup, at: Multiaddr) -> SuspendableNode {
        let (stop, stopped) = std::sync::mpsc::sync_channel(0);
        let (started, id) = std::sync::mpsc::sync_channel(1);
        let members = Arc::new(Mutex::new(Vec::new()));
        let seen = members.clone();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let node = setup.start().await;
                node.mesh.join(&at).await.unwrap();
                started.send(node.id()).unwrap();
                loop {
                    *seen.lock().unwrap() = node.mesh.members();
                    match stopped.try_recv() {
                        Err(std::sync::mpsc::TryRecvError::Empty) => {}
                        // The only thread of the node stands still until the second message.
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
    for setup in [Setup::default(), Setup::dial_out_only()] {
        let mut nodes = cluster(vec![Setup::scheduler(), Setup::default()]).await;
        let at = nodes[0].addr();
        let silent = tokio::task::spawn_blocking(|| SuspendableNode::join(setup, at)).await.unwrap();
        for node in &nodes {
            node.wait_for_members(&[nodes[0].id(), nodes[1].id(), silent.id]).await;
        }
        until("the third to know all", || silent.members.lock().unwrap().len() == 3).await;
        silent.stop.send(()).unwrap();
        for node in &mut nodes {
            assert_eq!(down(node, silent.id).await, DownReason::Silent);
            assert!(!node.mesh.has_ended(silent.id));
        }
        silent.stop.send(()).unwrap();
        for node in &mut nodes {
            let back = |event| matches!(event, MeshEvent::MemberUp(member) if member.node == silent.id).then_some(());
            node.event(back).await;
        }
        until("it to know all again", || silent.members.lock().unwrap().len() == 3).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_restarted_under_its_key_is_a_member_again() {
    let keypair = identity::Keypair::generate_ed25519();
    let keyed = || Setup { keypair: Some(keypair.clone()), ..Setup::default() };
    let nodes = cluster(vec![Setup::scheduler(), keyed()]).await;
    let [scheduler, first] = <[Node; 2]>::try_from(nodes).ok().unwrap();
    let member = |mesh: &Mesh| mesh.members().into_iter().find(|member| member.node == first.id());
    let before = member(&scheduler.mesh).unwrap().incarnation;
    let id = first.id();
    drop(first.mesh);
    drop(first.events);
    let second = keyed().start().await;
    assert_eq!(second.id(), id);
    second.join(&scheduler).await;
    let find = || scheduler.mesh.members().into_iter().find(|member| member.node == id);
    until("the later incarnation", || find().is_some_and(|member| member.incarnation > before)).await;
    assert_eq!(find().unwrap().addrs, [second.addr()]);
    until("both", || second.mesh.members().len() == 2 && scheduler.mesh.members().len() == 2).await;
}

#[tokio::test]
async fn a_port_in_use_is_named_with_the_remedy() {
    let first = Setup::default().start().await;
    let setup = Setup { listen: vec![first.addr()], ..Setup::default() };
    let Err(error) = setup.try_start().await else { panic!("two nodes listen on one port") };
    assert!(matches!(&error, MeshError::PortInUse { addr } if *addr == first.addr()), "{error:?}");
    assert!(error.to_string().contains("--listen"), "{error}");
}

#[tokio::test]
async fn an_address_where_nobody_listens_is_named() {
    let node = Setup::dial_out_only().start().await;
    let addr = reserve_addr();
    let error = node.mesh.join(&addr).await.unwrap_err();
    assert!(matches!(&error, MeshError::NobodyListens { addr: named } if *named == addr), "{error:?}");
}

#[tokio::test]
async fn joining_another_program_or_this_node_gives_distinct_errors() {
    // One server sends another protocol, one closes the connection, and one sends nothing.
    let quick = MeshLimits { handshake_timeout: Duration::from_millis(500), ..MeshLimits::default() };
    let node = Setup { limits: quick, ..Setup::default() }.start().await;
    for behaviour in ["talks", "hangs up", "is mute"] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr: Multiaddr = format!("/ip4/127.0.0.1/tcp/{}", listener.local_addr().unwrap().port()).parse().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            if behaviour == "talks" {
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
    let other = Setup::default().start().await;
    let named = format!("{}/p2p/{}", other.addr(), identity::Keypair::generate_ed25519().public().to_peer_id());
    let error = node.mesh.join(&named.parse().unwrap()).await.unwrap_err();
    assert!(matches!(error, MeshError::OtherNode { .. }), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn meshes_come_and_go_in_one_process_and_leave_nothing_behind() {
    let runtime = tokio::runtime::Handle::current();
    let before = runtime.metrics().num_alive_tasks();
    for round in 0..10 {
        let nodes = cluster(vec![Setup::scheduler(), Setup::default()]).await;
        if round % 2 == 0 {
            for node in &nodes {
                within("the shutdown", node.mesh.shutdown()).await;
            }
        }
        drop(nodes);
    }
    until("all tasks to end", || runtime.metrics().num_alive_tasks() <= before).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_updates_its_info_keeps_its_links() {
    let (mut first, second) = (Setup::scheduler().start().await, Setup::default().start().await);
    second.join(&first).await;
    let (mut near, (mut far, _)) =
        (second.mesh.open_link(first.id(), Bytes::from_static(b"hello")).await.unwrap(), first.link().await);
    let info = MemberInfo { name: "renamed".to_owned(), role: Role::Auto, room: 7, keeps: true };
    second.mesh.introduce(info.clone()).await.unwrap();
    let node = second.id();
    let member = first
        .event(|event| match event {
            MeshEvent::MemberUp(member) if member.node == node && member.info.role == Role::Auto => Some(member),
            MeshEvent::MemberDown { node: gone, .. } if gone == node => panic!("it was taken for down"),
            _ => None,
        })
        .await;
    assert_eq!(member.info, info);
    near.tx.send(Bytes::from_static(b"still")).await.unwrap();
    assert_eq!(far.rx.recv().await.unwrap(), "still");
    far.tx.send(Bytes::from_static(b"here")).await.unwrap();
    assert_eq!(near.rx.recv().await.unwrap(), "here");
    second.wait_for_members(&[first.id(), second.id()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_restarts_at_a_seed_address_is_found() {
    let keypair = identity::Keypair::generate_ed25519();
    let keyed = |listen| Setup { keypair: Some(keypair.clone()), listen, ..Setup::scheduler() };
    let nodes = cluster(vec![keyed(vec![reserve_addr()]), Setup::default(), Setup::default()]).await;
    let [first, second, third] = <[Node; 3]>::try_from(nodes).ok().unwrap();
    let (listen, all) = (vec![first.addr()], [first.id(), second.id(), third.id()]);
    within("the shutdown", first.mesh.shutdown()).await;
    drop(first);
    for node in [&second, &third] {
        node.wait_for_members(&all[1..]).await;
    }
    // The node joins nobody, and the others have each other as peers.
    let again = keyed(listen).start().await;
    for node in [&again, &second, &third] {
        node.wait_for_members(&all).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_isolated_nodes_join_a_different_node_at_a_seed_address() {
    let listen = vec![reserve_addr()];
    let scheduler = Setup { listen: listen.clone(), ..Setup::scheduler() };
    let nodes = cluster(vec![scheduler, Setup::default(), Setup::default()]).await;
    let [first, second, third] = <[Node; 3]>::try_from(nodes).ok().unwrap();
    within("the shutdown", first.mesh.shutdown()).await;
    drop(first);
    let mut stranger = Setup { listen, ..Setup::scheduler() }.start().await;
    // The others dial it and find another node, so the two meshes stay apart.
    let heard = tokio::time::timeout(
        Duration::from_secs(6),
        stranger.event(|event| match event {
            MeshEvent::MemberUp(member) => Some(member),
            _ => None,
        }),
    );
    assert!(heard.await.is_err());
    // A node without any peer joins any other.
    within("the shutdown", third.mesh.shutdown()).await;
    second.wait_for_members(&[second.id(), stranger.id()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_dialing_finds_a_node_whenever_it_is_up() {
    let keypair = identity::Keypair::generate_ed25519();
    let keyed = |listen| Setup { keypair: Some(keypair.clone()), listen, ..Setup::default() };
    let (node, other) = (Setup::default().start().await, keyed(vec![reserve_addr()]).start().await);
    let (id, addr) = (other.id(), other.addr());
    let both = [node.id(), id];
    node.mesh.keep_dialing(vec![(id, vec![addr.clone()])]);
    let member = within("the other", node.mesh.met(|member| member.node == id)).await;
    assert_eq!(member.addrs, std::slice::from_ref(&addr));
    within("the shutdown", other.mesh.shutdown()).await;
    drop(other);
    node.wait_for_members(&[node.id()]).await;
    let again = keyed(vec![addr]).start().await;
    node.wait_for_members(&both).await;
    again.wait_for_members(&both).await;
}
