//! Tests membership at scale and under partitions and stalls.

use std::time::Duration;

use starling_membership::{Departure, MemberKind};

use super::measure;
use super::network::SimMesh;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn settled(count: u32) -> SimMesh {
    let mut mesh = SimMesh::cluster(1, count);
    mesh.run(seconds(40));
    mesh
}

#[test]
fn an_idle_worker_costs_the_same_in_a_mesh_of_ten_times_the_size() {
    let (small, large) = (measure(0, 12).unwrap(), measure(0, 120).unwrap());
    assert!(large.connections < 10.0 && 2 * large.worker_bytes_per_s < 3 * small.worker_bytes_per_s, "{large:?}");
    assert!(small.killed_noticed_s < 1.5 && small.silent_noticed_s < 5.5, "{small:?}");
    assert!(large.silent_noticed_s > small.silent_noticed_s + 1.0, "{large:?}");
    assert_eq!((small.false_downs, large.false_downs), (0, 0));
}

#[test]
fn departure_reason_spreads_without_the_hub() {
    for departure in [Departure::Left, Departure::Ended, Departure::Silent] {
        for departed in [0, 5] {
            let mut mesh = settled(30);
            mesh.end(departed, departure);
            mesh.run(seconds(20));
            mesh.verdicts.sort_by_key(|(node, ..)| *node);
            let expected = (0..30).filter(|node| *node != departed).map(|node| (node, departed, departure));
            assert_eq!(mesh.verdicts, expected.collect::<Vec<_>>());
        }
    }
}

#[test]
fn rejoining_partitioned_node_evicts_no_member() {
    let mut mesh = settled(30);
    mesh.nodes[7].side = 1;
    mesh.run(seconds(90));
    assert_eq!(mesh.nodes[7].machine.node_count(), 1);
    mesh.verdicts.clear();
    mesh.nodes[7].side = 0;
    assert!(mesh.converge().unwrap() < seconds(3));
    mesh.run(seconds(20));
    assert_eq!(mesh.verdicts, []);
}

#[test]
fn partition_heals_without_the_seed_node() {
    let mut mesh = settled(30);
    mesh.end(0, Departure::Left);
    mesh.nodes[20..].iter_mut().for_each(|node| node.side = 1);
    mesh.run(seconds(90));
    assert_eq!([1, 20].map(|node| mesh.nodes[node].machine.node_count()), [19, 10]);
    mesh.verdicts.clear();
    mesh.nodes.iter_mut().for_each(|node| node.side = 0);
    mesh.converge().unwrap();
    assert_eq!(mesh.verdicts, []);
}

#[test]
fn single_broken_link_raises_no_suspicion() {
    let mut mesh = settled(30);
    mesh.cut_pairs.insert((0, 9));
    mesh.run(seconds(60));
    assert_eq!(mesh.suspicions, 0);
}

#[test]
fn failure_timeout_adapts_to_a_slow_node() {
    for (stalls, is_down) in [(&[12][..], true), (&[1, 1, 2, 2, 12], false)] {
        let mut mesh = settled(20);
        for stall in stalls {
            mesh.nodes[3].stalled_until = mesh.now + seconds(*stall);
            mesh.run(seconds(stall + 1));
        }
        assert_eq!(!mesh.verdicts.is_empty(), is_down);
        assert!(mesh.verdicts.iter().all(|(_, member, _)| *member == 3), "the stalled node blames others");
    }
}

#[test]
fn cpu_starved_hub_stays_a_member_for_new_nodes_too() {
    let mut mesh = settled(30);
    for _ in 0..40 {
        mesh.nodes[0].stalled_until = mesh.now + seconds(2);
        mesh.run(seconds(2));
        mesh.start(MemberKind::Follower, true);
        mesh.run(Duration::from_millis(20));
    }
    assert_eq!((mesh.verdicts.as_slice(), mesh.nodes[0].machine.node_count()), (&[][..], 70));
    assert!(mesh.suspicions <= 30, "{} suspicions", mesh.suspicions);
}

#[test]
fn the_hub_and_the_clients_of_a_large_mesh_may_stall_for_longer_than_a_worker() {
    let mut mesh = settled(100);
    let client = mesh.start(MemberKind::Client, false);
    for (node, is_down) in [(0, false), (client, false), (5, true)] {
        mesh.run(seconds(10));
        mesh.nodes[node].stalled_until = mesh.now + seconds(18);
        mesh.run(seconds(19));
        assert_eq!(!mesh.verdicts.is_empty(), is_down, "node {node}");
    }
}

#[test]
fn a_client_of_a_large_mesh_knows_all_and_is_known_only_to_the_hub() {
    let mut mesh = settled(30);
    let client = mesh.start(MemberKind::Client, false);
    mesh.run(seconds(10));
    assert_eq!(mesh.nodes[client].machine.node_count(), 30);
    assert_eq!((0..30).filter(|node| mesh.knows(*node, client)).collect::<Vec<_>>(), [0]);
    mesh.end(0, Departure::Silent);
    mesh.run(seconds(40));
    assert!(!mesh.knows(client, 0) && mesh.verdicts.iter().all(|(_, member, _)| *member == 0));
}
