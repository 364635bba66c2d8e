//! The membership machine without a network: the tests carry the packets and set the time.

use std::collections::HashSet;

use rand::SeedableRng;

use super::*;
use crate::mesh::Role;

struct Mesh {
    nodes: BTreeMap<NodeId, Membership>,
    now: Instant,
    /// Nodes that neither receive nor send anything.
    cut: HashSet<NodeId>,
    down: Vec<(NodeId, NodeId, DownReason)>,
}

fn node(id: u8) -> NodeId {
    NodeId([id; 32])
}

fn ident(id: u8, incarnation: u64) -> Ident {
    let info = MemberInfo { name: format!("node {id}"), role: Role::Worker, room: 0, keeps: false };
    Ident::new(node(id), incarnation, info, vec!["/ip4/127.0.0.1/tcp/1".parse().unwrap()])
}

fn machine(ident: Ident, seed: u64) -> Membership {
    Membership::new(ident, StdRng::seed_from_u64(seed))
}

impl Mesh {
    /// `count` nodes, each of which has met the first one.
    fn of(count: u8) -> Mesh {
        let nodes = (1..=count).map(|id| (node(id), machine(ident(id, 100), u64::from(id)))).collect();
        let mut mesh = Mesh { nodes, now: Instant::now(), cut: HashSet::new(), down: Vec::new() };
        for id in 2..=count {
            mesh.meet(1, id);
        }
        mesh
    }

    fn meet(&mut self, a: u8, b: u8) {
        self.meet_nodes(node(a), node(b));
    }

    fn meet_nodes(&mut self, a: NodeId, b: NodeId) {
        for (from, to) in [(a, b), (b, a)] {
            let (me, reports) = (self.nodes[&from].me().clone(), self.nodes[&from].reports());
            // The data passes the codec, as it does on a connection.
            let bytes = postcard::to_stdvec(&(me, reports)).unwrap();
            let (me, reports) = postcard::from_bytes(&bytes).unwrap();
            self.nodes.get_mut(&to).unwrap().apply_sync(self.now, Some(me), reports);
        }
    }

    /// Lets time pass in steps of 10 ms, with every packet delivered within its step.
    fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now += Duration::from_millis(10);
            let mut packets = Vec::new();
            for (&id, machine) in &mut self.nodes {
                machine.tick(self.now, |_| false);
                packets.extend(machine.out.packets.drain(..).map(|packet| (id, packet)));
            }
            while let Some((from, (to, data))) = packets.pop() {
                if self.cut.contains(&from) || self.cut.contains(&to) {
                    continue;
                }
                let Some(machine) = self.nodes.get_mut(&to) else { continue };
                machine.packet(self.now, &data);
                packets.extend(machine.out.packets.drain(..).map(|packet| (to, packet)));
            }
            for (&id, machine) in &mut self.nodes {
                self.down.extend(machine.out.down.drain(..).map(|(ident, reason)| (id, ident.node(), reason)));
            }
        }
    }

    fn known(&self, id: u8) -> Vec<u8> {
        let mut known: Vec<_> = self.nodes[&node(id)].live().map(|ident| ident.node().0[0]).collect();
        known.sort_unstable();
        known
    }
}

#[test]
fn nodes_that_met_one_learn_of_all() {
    let mut mesh = Mesh::of(5);
    mesh.run(Duration::from_secs(2));
    for id in 1..=5 {
        assert_eq!(mesh.known(id), (1..=5).filter(|other| *other != id).collect::<Vec<_>>());
    }
    assert!(mesh.down.is_empty());
}

#[test]
fn a_silent_node_is_down_everywhere_within_six_seconds_and_comes_back_later_than_it_was() {
    let mut mesh = Mesh::of(5);
    mesh.run(Duration::from_secs(2));
    mesh.cut.insert(node(3));
    mesh.run(Duration::from_secs(6));
    for id in [1, 2, 4, 5] {
        assert!(!mesh.known(id).contains(&3), "node {id} still knows the silent one");
        assert!(mesh.down.contains(&(node(id), node(3), DownReason::Silent)));
        assert!(mesh.nodes[&node(id)].lost().any(|ident| ident.node() == node(3)));
    }
    // One node meets it again, and tells it that it is taken for down.
    mesh.cut.clear();
    mesh.meet(1, 3);
    assert!(mesh.nodes[&node(3)].out.renewed);
    mesh.meet(1, 3);
    mesh.run(Duration::from_secs(3));
    for id in 1..=5 {
        assert_eq!(mesh.known(id).len(), 4, "node {id} knows {:?}", mesh.known(id));
    }
    assert!(mesh.nodes[&node(3)].me().incarnation() > 100);
}

#[test]
fn a_node_that_says_farewell_has_left_for_those_too_who_did_not_hear_it() {
    let mut mesh = Mesh::of(5);
    mesh.run(Duration::from_secs(2));
    let farewell = mesh.nodes[&node(4)].farewell();
    mesh.nodes.remove(&node(4));
    mesh.nodes.get_mut(&node(1)).unwrap().apply_sync(mesh.now, None, vec![farewell]);
    mesh.run(Duration::from_secs(2));
    for id in [1, 2, 3, 5] {
        assert!(mesh.down.contains(&(node(id), node(4), DownReason::Left)), "node {id}: {:?}", mesh.down);
        assert_eq!(mesh.nodes[&node(id)].lost().count(), 0, "one that left is not looked for");
    }
}

#[test]
fn a_node_that_was_taken_for_silent_has_left_once_another_one_says_so() {
    let mut mesh = Mesh::of(3);
    mesh.run(Duration::from_secs(2));
    let (gone, farewell) = (mesh.nodes[&node(3)].me().clone(), mesh.nodes[&node(3)].farewell());
    let first = mesh.nodes.get_mut(&node(1)).unwrap();
    first.declare_down(mesh.now, &gone);
    first.apply_sync(mesh.now, None, vec![farewell]);
    assert_eq!(first.out.left, [node(3)]);
}

#[test]
fn a_node_whose_process_is_gone_is_down_at_once_for_who_knows_and_soon_for_all() {
    let mut mesh = Mesh::of(4);
    mesh.run(Duration::from_secs(2));
    let gone = mesh.nodes[&node(2)].me().clone();
    mesh.nodes.remove(&node(2));
    mesh.nodes.get_mut(&node(1)).unwrap().declare_down(mesh.now, &gone);
    assert_eq!(mesh.known(1), [3, 4]);
    mesh.run(Duration::from_secs(1));
    assert_eq!(mesh.down.len(), 3);
}

#[test]
fn news_of_an_earlier_run_does_not_bring_down_the_later_one() {
    let mut mesh = Mesh::of(3);
    let earlier = mesh.nodes[&node(2)].me().clone();
    mesh.run(Duration::from_secs(1));
    mesh.nodes.insert(node(2), machine(ident(2, 200), 9));
    mesh.meet(1, 2);
    mesh.nodes.get_mut(&node(1)).unwrap().declare_down(mesh.now, &earlier);
    mesh.run(Duration::from_secs(2));
    assert_eq!(mesh.known(1), [2, 3]);
    assert_eq!(mesh.known(3), [1, 2]);
}

#[test]
fn a_node_whose_clock_went_back_takes_a_later_incarnation_than_its_earlier_run() {
    let mut mesh = Mesh::of(3);
    mesh.run(Duration::from_secs(1));
    mesh.nodes.insert(node(2), machine(ident(2, 5), 9));
    mesh.meet(1, 2);
    assert_eq!(mesh.nodes[&node(2)].me().incarnation(), 101);
    assert!(mesh.nodes[&node(2)].out.renewed);
    mesh.meet(1, 2);
    mesh.run(Duration::from_secs(2));
    assert_eq!(mesh.known(3), [1, 2]);
    let seen = mesh.nodes[&node(3)].live().find(|ident| ident.node() == node(2)).unwrap().incarnation();
    assert_eq!(seen, 101);
}

/// The client with this number.
fn client(number: u32) -> Ident {
    let mut node = [9; 32];
    node[..4].copy_from_slice(&number.to_le_bytes());
    let info = MemberInfo { name: format!("client {number}"), role: Role::Client, room: 0, keeps: false };
    Ident::new(NodeId(node), 100, info, Vec::new())
}

#[test]
fn thousands_of_short_clients_leave_nothing_behind_and_a_newcomer_knows_all_nodes() {
    let mut mesh = Mesh::of(3);
    mesh.run(Duration::from_secs(1));
    for number in 0..NODES_MAX as u32 + 100 {
        let client = client(number);
        mesh.nodes.insert(client.node(), machine(client.clone(), u64::from(number)));
        (1..=3).for_each(|id| mesh.meet_nodes(node(id), client.node()));
        assert_eq!(mesh.nodes[&client.node()].live().filter(|ident| !ident.is_client()).count(), 3);
        mesh.run(Duration::from_millis(30));
        let Some(client) = mesh.nodes.remove(&client.node()) else { panic!("it is gone") };
        for id in 1..=3 {
            let node = mesh.nodes.get_mut(&node(id)).unwrap();
            match number % 2 {
                0 => node.apply_sync(mesh.now, None, vec![client.farewell()]),
                _ => node.declare_down(mesh.now, client.me()),
            }
        }
    }
    // Only the clients of the last seconds are remembered.
    assert!(mesh.nodes[&node(1)].reports().len() < 300, "{}", mesh.nodes[&node(1)].reports().len());
    mesh.nodes.insert(node(4), machine(ident(4, 100), 4));
    mesh.meet(1, 4);
    assert_eq!(mesh.known(4), [1, 2, 3]);
    mesh.run(Duration::from_secs(10));
    for id in 1..=4 {
        assert_eq!(mesh.known(id), (1..=4).filter(|other| *other != id).collect::<Vec<_>>());
        assert_eq!(mesh.nodes[&node(id)].reports().len(), 3);
        assert_eq!(mesh.nodes[&node(id)].codec.lock().clients, 0);
    }
}

#[test]
fn a_client_is_known_from_itself_and_not_from_others() {
    let mut machine = machine(ident(1, 100), 1);
    machine.apply_sync(
        Instant::now(),
        Some(ident(2, 100)),
        vec![MemberReport::alive(client(1)), MemberReport::alive(ident(3, 100))],
    );
    assert_eq!(machine.live().count(), 2);
    machine.apply_sync(Instant::now(), Some(client(1)), Vec::new());
    assert_eq!(machine.live().count(), 3);
    // A node that knows the client believes what others report of it.
    machine.apply_sync(Instant::now(), Some(ident(2, 100)), vec![MemberReport::down(client(1))]);
    assert_eq!(machine.live().count(), 2);
}

#[test]
fn what_is_out_of_bounds_is_not_remembered() {
    let mut machine = machine(ident(1, 1), 1);
    let addr = || "/ip4/127.0.0.1/tcp/1".parse().unwrap();
    let named = |name: &str| MemberInfo { name: name.to_owned(), role: Role::Worker, room: 0, keeps: false };
    let insane = [
        Ident::new(node(2), 1, named(&"x".repeat(NAME_BYTES_MAX + 1)), Vec::new()),
        Ident::new(node(3), 1, named("x"), vec![addr(); ADDRS_MAX + 1]),
        Ident::new(node(4), u64::MAX, named("x"), Vec::new()),
    ];
    machine.apply_sync(Instant::now(), None, insane.into_iter().map(MemberReport::alive).collect());
    assert_eq!(machine.live().count(), 0);
    let many = (0..NODES_MAX as u32 + 10).map(|index| {
        let mut id = [7; 32];
        id[..4].copy_from_slice(&index.to_le_bytes());
        MemberReport::alive(Ident::new(NodeId(id), 1, named("x"), Vec::new()))
    });
    machine.apply_sync(Instant::now(), None, many.collect());
    assert_eq!(machine.live().count(), NODES_MAX);
}

#[test]
fn rubbish_packets_change_nothing() {
    let mut machine = machine(ident(1, 1), 1);
    for length in 0..200 {
        machine.packet(Instant::now(), &vec![length as u8; length]);
    }
    assert_eq!(machine.live().count(), 0);
    assert!(machine.out.packets.is_empty() && machine.out.down.is_empty());
}

#[test]
fn nodes_that_stall_together_take_only_a_silent_one_for_down() {
    let mut mesh = Mesh::of(4);
    mesh.run(Duration::from_secs(2));
    mesh.nodes.remove(&node(4));
    let mut packets: Vec<(NodeId, Bytes)> = Vec::new();
    for _ in 0..100 {
        // Between two stalls, the timers fire and each packet makes one hop.
        mesh.now += Duration::from_secs(3);
        let arriving = std::mem::take(&mut packets);
        for (id, machine) in &mut mesh.nodes {
            machine.tick(mesh.now, |_| false);
            arriving.iter().filter(|(to, _)| to == id).for_each(|(_, data)| machine.packet(mesh.now, data));
            packets.append(&mut machine.out.packets);
        }
    }
    let down = mesh.nodes.values().flat_map(|machine| &machine.out.down).map(|(ident, _)| ident.node());
    assert_eq!(down.collect::<Vec<_>>(), [node(4); 3]);
}

#[test]
fn a_silent_node_is_not_down_while_it_is_known_to_run() {
    let Mesh { mut nodes, mut now, .. } = Mesh::of(2);
    let machine = nodes.get_mut(&node(1)).unwrap();
    for is_running in [true, false] {
        for _ in 0..1_000 {
            now += Duration::from_millis(10);
            machine.tick(now, |_| is_running);
        }
        assert_eq!(machine.out.down.is_empty(), is_running);
    }
}

#[test]
fn a_node_that_refutes_a_suspicion_keeps_its_identity() {
    let mut mesh = Mesh::of(3);
    mesh.run(Duration::from_secs(2));
    mesh.cut.insert(node(3));
    while !mesh.nodes.values().flat_map(Membership::reports).any(|report| report.state() == State::Suspect) {
        mesh.run(Duration::from_millis(10));
    }
    mesh.cut.clear();
    mesh.run(Duration::from_secs(6));
    assert!(mesh.nodes.values().all(|machine| !machine.out.renewed));
    assert_eq!(mesh.down, []);
}
