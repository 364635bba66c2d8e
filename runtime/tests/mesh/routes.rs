//! Dial-back and relaying: links and transfers to, from and between nodes that cannot be dialed.

use bytes::Bytes;
use starling_runtime::mesh::MeshEvent;

use crate::blocks::fetch;
use crate::common::{DEADLINE, NodeSetup, cluster, task, value, with_deadline};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocks_move_between_all_pairs_of_dialable_and_dial_out_only_nodes() {
    let setups =
        vec![NodeSetup::scheduler(), NodeSetup::default(), NodeSetup::dial_out_only(), NodeSetup::dial_out_only()];
    let nodes = cluster(setups).await;
    for (source_index, node) in nodes.iter().enumerate() {
        let block = value(source_index as u32, 10, &[300_000]);
        node.store.blocks.lock().unwrap().insert(task(source_index as u32), block);
    }
    for (source_index, from) in nodes.iter().enumerate() {
        for (target_index, to) in nodes.iter().enumerate() {
            let id = task(source_index as u32);
            let blocks = fetch(&to.mesh, from.id(), &[id]).await;
            let blocks =
                blocks.unwrap_or_else(|error| panic!("{target_index} could not fetch from {source_index}: {error}"));
            assert!(blocks == [(id, Some(value(source_index as u32, 10, &[300_000])))]);
            let put = task(100 + (source_index * 10 + target_index) as u32);
            with_deadline("a put", to.mesh.put(from.id(), put, value(1, 1, &[]))).await.unwrap();
            assert!(from.store.blocks.lock().unwrap().contains_key(&put));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_block_crosses_between_two_dial_out_only_nodes() {
    let nodes = cluster(vec![NodeSetup::scheduler(), NodeSetup::dial_out_only(), NodeSetup::dial_out_only()]).await;
    let block = value(3, 0, &[16 << 20]);
    nodes[1].mesh.put(nodes[2].id(), task(1), block.clone()).await.unwrap();
    assert!(fetch(&nodes[1].mesh, nodes[2].id(), &[task(1)]).await.unwrap() == [(task(1), Some(block))]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_reach_dial_out_only_nodes_from_everywhere_and_name_who_opened_them() {
    let mut nodes = cluster(vec![NodeSetup::scheduler(), NodeSetup::dial_out_only(), NodeSetup::dial_out_only()]).await;
    let ids: Vec<_> = nodes.iter().map(|node| node.id()).collect();
    for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 1)] {
        let mut local = nodes[from].mesh.open_link(ids[to], Bytes::from_static(b"hi")).await.unwrap();
        let (mut remote, hello) = nodes[to].link().await;
        assert_eq!((remote.peer, local.peer, &hello[..]), (ids[from], ids[to], &b"hi"[..]));
        local.tx.send(Bytes::from_static(b"there")).await.unwrap();
        assert_eq!(with_deadline("there", remote.rx.recv()).await.unwrap(), "there");
        remote.tx.send(Bytes::from_static(b"back")).await.unwrap();
        assert_eq!(with_deadline("back", local.rx.recv()).await.unwrap(), "back");
        drop(local);
        assert_eq!(with_deadline("the end", remote.rx.recv()).await, None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dial_out_only_nodes_are_not_declared_down() {
    // These members can probe each other only through the scheduler.
    let setups = vec![
        NodeSetup::scheduler(),
        NodeSetup::dial_out_only(),
        NodeSetup::dial_out_only(),
        NodeSetup::dial_out_only(),
    ];
    let mut nodes = cluster(setups).await;
    // Nobody is declared down for longer than it takes to notice a silent node.
    let observation_time = DEADLINE / 4;
    for node in &mut nodes {
        while let Ok(event) = node.events.try_recv() {
            assert!(!matches!(event, MeshEvent::MemberDown { .. }), "{event:?}");
        }
    }
    let watching = futures::future::join_all(nodes.iter_mut().map(|node| async move {
        loop {
            let event = node.events.recv().await.unwrap();
            assert!(!matches!(event, MeshEvent::MemberDown { .. }), "{event:?}");
        }
    }));
    assert!(tokio::time::timeout(observation_time, watching).await.is_err());
}
