//! Links: the order of frames, full queues, and closing.

use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_runtime::mesh::{Link, LinkError, MeshError, MeshLimits};

use crate::common::{NodeSetup, cluster, wait_until, with_deadline};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hundred_thousand_frames_each_way_arrive_in_order() {
    const FRAMES: u32 = 100_000;
    let mut nodes = cluster(vec![NodeSetup::scheduler(), NodeSetup::default()]).await;
    let local = nodes[0].mesh.open_link(nodes[1].id(), Bytes::from_static(b"hello")).await.unwrap();
    let (remote, hello) = nodes[1].link().await;
    assert_eq!(&hello[..], b"hello");
    assert_eq!((local.peer, remote.peer), (nodes[1].id(), nodes[0].id()));
    let ends = [local, remote].map(|mut link| async move {
        let tx = link.tx.clone();
        // Both sides write all frames before either has to have read any. Each frame has its number and a length of its
        // own.
        let writing = tokio::spawn(async move {
            for index in 0..FRAMES {
                let mut frame = index.to_le_bytes().to_vec();
                frame.resize(4 + (index % 97) as usize, 7);
                tx.send(Bytes::from(frame)).await.unwrap();
            }
        });
        for index in 0..FRAMES {
            let frame = link.rx.recv().await.unwrap();
            assert_eq!(frame[..4], index.to_le_bytes());
            assert_eq!(frame.len(), 4 + (index % 97) as usize);
        }
        writing.await.unwrap();
        link
    });
    let [local, remote] = ends.map(tokio::spawn);
    // Each side keeps the link until the other has read all frames, too.
    let (local, remote) = with_deadline("all frames", async { tokio::join!(local, remote) }).await;
    drop((local.unwrap(), remote.unwrap()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_of_every_size_cross_and_too_large_ones_are_refused() {
    let limits = MeshLimits { frame_bytes_max: 3 << 20, link_queue_bytes: 1 << 20, ..MeshLimits::default() };
    let limited = |setup: NodeSetup| NodeSetup { limits: limits.clone(), ..setup };
    let mut nodes = cluster(vec![limited(NodeSetup::scheduler()), limited(NodeSetup::default())]).await;
    let local = nodes[0].mesh.open_link(nodes[1].id(), Bytes::new()).await.unwrap();
    let (mut remote, _) = nodes[1].link().await;
    let sizes = [0, 1, 65_531, 65_532, 65_533, 65_536, 65_540, 1 << 20, (1 << 20) + 1, 3 << 20, 5, 0];
    let sending = tokio::spawn(async move {
        for size in sizes {
            local.tx.send(Bytes::from(vec![size as u8; size])).await.unwrap();
        }
        let error = local.tx.send(Bytes::from(vec![0; (3 << 20) + 1])).await.unwrap_err();
        assert!(matches!(error, LinkError::TooLarge { .. }));
        local
    });
    for size in sizes {
        let frame = with_deadline("a frame", remote.rx.recv()).await.unwrap();
        assert_eq!(frame.len(), size);
        assert!(frame.iter().all(|&byte| byte == size as u8));
    }
    drop(sending.await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_parts_arrive_as_one_frame_and_count_together_towards_the_limit() {
    let limits = MeshLimits { frame_bytes_max: 1 << 20, ..MeshLimits::default() };
    let limited = |setup: NodeSetup| NodeSetup { limits: limits.clone(), ..setup };
    let mut nodes = cluster(vec![limited(NodeSetup::scheduler()), limited(NodeSetup::default())]).await;
    let local = nodes[0].mesh.open_link(nodes[1].id(), Bytes::new()).await.unwrap();
    let (mut remote, _) = nodes[1].link().await;
    let sizes = [0, 5, 65_532, 65_536, 1 << 19];
    for head_size in sizes {
        for tail_size in sizes {
            let (head, tail) = (Bytes::from(vec![1; head_size]), Bytes::from(vec![2; tail_size]));
            local.tx.send_parts(head.clone(), tail.clone()).await.unwrap();
            let frame = with_deadline("a frame", remote.rx.recv()).await.unwrap();
            assert!(frame == [head, tail].concat(), "{head_size} and {tail_size} bytes");
        }
    }
    let refused = local.tx.try_send_parts(Bytes::from_static(b"x"), Bytes::from(vec![0; 1 << 20]));
    assert!(matches!(refused, Err(LinkError::TooLarge { .. })), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_closes_as_a_whole_whichever_half_is_dropped() {
    let mut nodes = cluster(vec![NodeSetup::scheduler(), NodeSetup::default()]).await;
    for half in ["both", "tx", "rx"] {
        let local = nodes[0].mesh.open_link(nodes[1].id(), Bytes::new()).await.unwrap();
        let (mut remote, _) = nodes[1].link().await;
        local.tx.send(Bytes::from_static(b"last")).await.unwrap();
        remote.tx.send(Bytes::from_static(b"words")).await.unwrap();
        let Link { tx, mut rx, .. } = local;
        match half {
            "both" => drop((tx, rx)),
            "tx" => {
                drop(tx);
                // Frames that the other side sent before can still be read.
                assert_eq!(with_deadline("the words", rx.recv()).await.unwrap(), "words");
                assert_eq!(with_deadline("the end", rx.recv()).await, None);
            }
            _ => {
                drop(rx);
                with_deadline("the near end", tx.closed()).await;
            }
        }
        assert_eq!(with_deadline("the last", remote.rx.recv()).await.unwrap(), "last", "{half}");
        assert_eq!(with_deadline("the end", remote.rx.recv()).await, None, "{half}");
        with_deadline("the far end", remote.tx.closed()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receiver_that_does_not_read_fills_the_queue_and_no_more() {
    let limits = MeshLimits { link_queue_frames: 8, link_queue_bytes: 1 << 20, ..MeshLimits::default() };
    let mut nodes = cluster(vec![NodeSetup { limits, ..NodeSetup::scheduler() }, NodeSetup::default()]).await;
    let local = nodes[0].mesh.open_link(nodes[1].id(), Bytes::new()).await.unwrap();
    let (mut remote, _) = nodes[1].link().await;
    let frame = Bytes::from(vec![1; 256 * 1024]);
    let (mut sent, mut moved) = (0u32, Instant::now());
    wait_until("a standstill", || {
        loop {
            match local.tx.try_send(frame.clone()) {
                Ok(()) => (sent, moved) = (sent + 1, Instant::now()),
                Err(LinkError::Full) => return moved.elapsed() > Duration::from_millis(300),
                Err(error) => panic!("{error}"),
            }
        }
    })
    .await;
    assert!(sent < 400, "{sent} frames of 256 KiB were taken in");
    // All accepted frames arrive once somebody reads.
    for _ in 0..sent {
        assert_eq!(with_deadline("a frame", remote.rx.recv()).await.unwrap().len(), frame.len());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_links_opened_at_once_all_arrive() {
    let mut nodes = cluster(vec![NodeSetup::scheduler(), NodeSetup::default()]).await;
    let (mesh, to) = (nodes[0].mesh.clone(), nodes[1].id());
    let opening = tokio::spawn(async move {
        let links = (0..100u32).map(|index| mesh.open_link(to, Bytes::from(index.to_le_bytes().to_vec())));
        futures::future::try_join_all(links).await
    });
    let mut seen = Vec::new();
    let mut links = Vec::new();
    for _ in 0..100 {
        let (link, hello) = nodes[1].link().await;
        seen.push(u32::from_le_bytes(hello[..].try_into().unwrap()));
        links.push(link);
    }
    seen.sort_unstable();
    assert_eq!(seen, (0..100).collect::<Vec<_>>());
    assert_eq!(opening.await.unwrap().unwrap().len(), 100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_flushes_queued_frames_before_closing_the_link() {
    let mut nodes = cluster(vec![NodeSetup::scheduler(), NodeSetup::default()]).await;
    let local = nodes[0].mesh.open_link(nodes[1].id(), Bytes::new()).await.unwrap();
    let (mut remote, _) = nodes[1].link().await;
    for index in 0..1000u32 {
        local.tx.send(Bytes::from(index.to_le_bytes().to_vec())).await.unwrap();
    }
    nodes[0].mesh.shutdown().await;
    for index in 0..1000u32 {
        assert_eq!(with_deadline("a frame", remote.rx.recv()).await.unwrap()[..], index.to_le_bytes());
    }
    assert_eq!(with_deadline("the end", remote.rx.recv()).await, None);
    assert_eq!(local.tx.send(Bytes::new()).await, Err(LinkError::Closed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_can_link_to_itself_and_not_to_one_that_does_not_exist() {
    let mut node = NodeSetup::default().start().await;
    let mut local = node.mesh.open_link(node.id(), Bytes::from_static(b"me")).await.unwrap();
    let (mut remote, hello) = node.link().await;
    assert_eq!(&hello[..], b"me");
    local.tx.send(Bytes::from_static(b"ping")).await.unwrap();
    assert_eq!(with_deadline("ping", remote.rx.recv()).await.unwrap(), "ping");
    remote.tx.send(Bytes::from_static(b"pong")).await.unwrap();
    assert_eq!(with_deadline("pong", local.rx.recv()).await.unwrap(), "pong");
    let stranger = starling_core::ids::NodeId([9; 32]);
    let error = with_deadline("an error", node.mesh.open_link(stranger, Bytes::new())).await.unwrap_err();
    assert!(matches!(error, MeshError::NoRoute { .. }), "{error:?}");
}
