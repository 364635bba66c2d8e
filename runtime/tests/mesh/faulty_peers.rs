//! Which misbehaviour gets a peer banned. `actors/tests/faulty_member/` tests a whole cluster with faulty members.

use std::time::Duration;

use bytes::Bytes;
use futures::{AsyncReadExt, AsyncWriteExt};
use starling_runtime::mesh::MeshLimits;

use crate::common::{Node, NodeSetup, cluster, wait_until, with_deadline};

/// More than the number of violations that lead to a ban.
const REPEATS: usize = 20;

/// Writes bytes on a new stream, closes it if asked to, and waits until the other node has closed it.
async fn write_raw(from: &Node, to: &Node, is_link: bool, bytes: &[u8], closes: bool) -> Option<()> {
    let mut stream = from.mesh.open_raw(to.id(), is_link).await.ok()?;
    stream.write_all(bytes).await.ok()?;
    if closes { stream.close().await } else { stream.flush().await }.ok()?;
    with_deadline("the end of the stream", stream.read_to_end(&mut Vec::new())).await.ok().map(drop)
}

fn half_frame(length: u32) -> Vec<u8> {
    [&length.to_le_bytes()[..], &[1; 50]].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_keeps_sending_oversized_frames_is_refused_and_others_are_not() {
    let nodes = cluster(vec![NodeSetup::scheduler(), NodeSetup::default()]).await;
    for _ in 0..REPEATS {
        write_raw(&nodes[1], &nodes[0], true, &half_frame(u32::MAX), false).await;
    }
    wait_until("the disconnection", || nodes[0].mesh.peers().is_empty()).await;
    nodes[1].mesh.join(&nodes[0].addr()).await.unwrap_err();
    NodeSetup::default().start().await.join(&nodes[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_that_break_or_stall_in_a_frame_lead_to_no_ban() {
    let limits = MeshLimits { stall_timeout: Duration::from_millis(40), ..MeshLimits::default() };
    let mut nodes = cluster(vec![NodeSetup { limits, ..NodeSetup::scheduler() }, NodeSetup::default()]).await;
    let mut before = nodes[1].mesh.open_link(nodes[0].id(), Bytes::new()).await.unwrap();
    let (accepted, _) = nodes[0].link().await;
    for (is_link, length, closes) in
        [(true, 100, true), (true, 1 << 20, true), (true, 1 << 20, false), (false, 100, true)]
    {
        for _ in 0..REPEATS {
            write_raw(&nodes[1], &nodes[0], is_link, &half_frame(length), closes).await;
        }
    }
    accepted.tx.send("still open".into()).await.unwrap();
    assert_eq!(with_deadline("a frame", before.rx.recv()).await.unwrap(), "still open");
    nodes[1].join(&nodes[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unread_link_does_not_block_large_frames_on_others() {
    let limits = MeshLimits { frame_bytes_max: 1 << 18, ..MeshLimits::default() };
    let mut nodes = cluster(vec![NodeSetup { limits, ..NodeSetup::scheduler() }, NodeSetup::default()]).await;
    let mut links = Vec::new();
    for _ in 0..4 {
        let opened = nodes[1].mesh.open_link(nodes[0].id(), Bytes::new()).await.unwrap();
        for number in 0..8 {
            opened.tx.send(vec![number; 1 << 18].into()).await.unwrap();
        }
        links.push((opened, nodes[0].link().await.0));
    }
    let reading = links[1..].iter_mut().map(async |(_, link)| {
        for number in 0..8 {
            assert_eq!(link.rx.recv().await.unwrap(), vec![number; 1 << 18]);
        }
    });
    with_deadline("the frames", futures::future::join_all(reading)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_rejoins_repeatedly_keeps_its_links() {
    let mut nodes = cluster(vec![NodeSetup::scheduler(), NodeSetup::default()]).await;
    let opened = nodes[1].mesh.open_link(nodes[0].id(), Bytes::new()).await.unwrap();
    let (mut accepted, _) = nodes[0].link().await;
    for _ in 0..REPEATS {
        nodes[1].join(&nodes[0]).await;
    }
    opened.tx.send("still open".into()).await.unwrap();
    assert_eq!(with_deadline("a frame", accepted.rx.recv()).await.unwrap(), "still open");
}
