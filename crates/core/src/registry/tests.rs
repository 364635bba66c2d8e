//! Tests of gossip convergence and of the size limits of the registry.

use proptest::prelude::*;
use smallvec::SmallVec;

use super::*;
use crate::ids::JobId;
use crate::wire::KeptName;

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn task(index: u32) -> TaskId {
    TaskId::new(JobId(0), index)
}

/// Registries of this many nodes, which all know each other.
fn mesh(nodes: u8) -> Vec<Registry> {
    let mut registries: Vec<Registry> = (0..nodes).map(|number| Registry::new(node(number), 0)).collect();
    for registry in &mut registries {
        (0..nodes).for_each(|number| registry.node_up(node(number)));
    }
    registries
}

/// Sends `to` the changes that it lacks from `from`, encoded as on the wire.
fn pull_changes(registries: &mut [Registry], to: usize, from: usize, changes_max: usize) -> bool {
    let digest = registries[to].sparse_digest();
    let deltas = registries[from].lacking(&digest, changes_max);
    let deltas: Vec<Delta> = postcard::from_bytes(&postcard::to_stdvec(&deltas).unwrap()).unwrap();
    let mut is_new = false;
    for delta in &deltas {
        is_new |= registries[to].merge(delta);
        registries[to].check_invariants();
    }
    is_new
}

fn converge(registries: &mut [Registry], changes_max: usize) {
    let nodes = registries.len();
    let mut is_new = true;
    while is_new {
        is_new = false;
        for pair in 0..nodes * nodes {
            is_new |= pull_changes(registries, pair / nodes, pair % nodes, changes_max);
        }
    }
}

fn assert_same(registries: &[Registry]) {
    for registry in registries {
        assert_eq!(registry.holders, registries[0].holders);
        assert_eq!(registry.digest(), registries[0].digest());
    }
}

#[test]
fn gossip_reaches_every_node_through_a_third() {
    let mut registries = mesh(3);
    registries[0].publish(task(7), 100);
    registries[2].publish(task(7), 100);
    pull_changes(&mut registries, 1, 0, 10);
    pull_changes(&mut registries, 2, 1, 10);
    assert_eq!(registries[2].who_has(task(7)), [(node(0), 100), (node(2), 100)]);
    registries[0].withdraw(task(7));
    converge(&mut registries, 10);
    assert_same(&registries);
    assert_eq!(registries[1].who_has(task(7)), [(node(2), 100)]);
}

#[test]
fn entries_and_late_deltas_of_a_down_node_are_dropped() {
    let mut registries = mesh(3);
    registries[0].publish(task(1), 5);
    let late = registries[0].lacking(&Digest::new(), 10);
    pull_changes(&mut registries, 1, 0, 10);
    registries[1].node_down(node(0));
    assert_eq!(registries[1].who_has(task(1)), []);
    assert!(!late.iter().any(|delta| registries[1].merge(delta)));
    registries[1].node_up(node(0));
    assert!(pull_changes(&mut registries, 1, 0, 10));
    assert_eq!(registries[1].who_has(task(1)), [(node(0), 5)]);
}

#[test]
fn peer_that_lacks_dropped_tombstones_gets_a_snapshot() {
    let mut registries = mesh(2);
    registries[0].publish(task(0), 1);
    converge(&mut registries, 100);
    registries[0].withdraw(task(0));
    for index in 1..=WITHDRAWN_MAX as u32 {
        registries[0].publish(task(index), 1);
        registries[0].withdraw(task(index));
    }
    registries[0].publish(task(9_999), 1);
    registries[0].check_invariants();
    assert_eq!(registries[1].who_has(task(0)), [(node(0), 1)]);
    converge(&mut registries, 100);
    assert_same(&registries);
    assert_eq!(registries[1].who_has(task(0)), []);
    assert_eq!(registries[1].len(), 1);
}

#[test]
fn restarted_node_is_accepted_with_new_change_numbers() {
    let mut registries = mesh(2);
    registries[0].publish(task(1), 1);
    registries[0].publish(task(2), 1);
    converge(&mut registries, 10);
    registries[0] = Registry::new(node(0), 1_000);
    registries[0].node_up(node(1));
    registries[0].publish(task(3), 1);
    converge(&mut registries, 10);
    assert_eq!(registries[1].who_has(task(1)), []);
    assert_eq!(registries[1].who_has(task(3)), [(node(0), 1)]);
}

fn kept_holding(attempt: u32, name: &str, partition: u32) -> Holding {
    let set = Arc::new(KeptSet { name: KeptName::DataSet(name.to_owned()), partitions: 3 });
    Holding { attempt: Attempt(attempt), nbytes: 10, places: SmallVec::from([KeptPlace { set, partition }]) }
}

#[test]
fn quota_prefers_named_then_largest_outputs_and_refills() {
    let mut registries = mesh(2);
    let count = TOLD_MAX as u32 + 10;
    (0..count).for_each(|index| registries[0].publish(task(index), u64::from(index) + 100));
    registries[0].hold(task(count), kept_holding(1, "a", 0));
    converge(&mut registries, 1_000);
    assert_same(&registries);
    let peer = &registries[1];
    assert_eq!((peer.len(), peer.left_out()), (TOLD_MAX, [(node(0), 11)].into()));
    assert_eq!((peer.who_has(task(10)), peer.who_has(task(11))), (vec![], vec![(node(0), 111)]));
    assert_eq!(peer.who_has(task(count)), [(node(0), 10)]);
    (20..31).for_each(|index| registries[0].withdraw(task(index)));
    converge(&mut registries, 1_000);
    assert_same(&registries);
    assert_eq!((registries[1].len(), registries[1].left_out()), (TOLD_MAX, BTreeMap::new()));
    assert_eq!(registries[1].who_has(task(0)), [(node(0), 100)]);
}

#[test]
fn larger_output_displaces_a_smaller_one_at_the_quota() {
    let mut registries = mesh(2);
    (1..=TOLD_MAX as u32).for_each(|index| registries[0].publish(task(index), 100));
    converge(&mut registries, 1_000);
    registries[0].publish(task(0), 1_000);
    converge(&mut registries, 1_000);
    assert_same(&registries);
    assert_eq!((registries[1].len(), registries[1].left_out()), (TOLD_MAX, [(node(0), 1)].into()));
    assert_eq!(registries[1].who_has(task(0)), [(node(0), 1_000)]);
}

#[test]
fn quota_shrinks_with_the_number_of_nodes() {
    let mut registry = Registry::new(node(0), 0);
    (0..5_000).for_each(|index| registry.publish(task(index), 1));
    (1..64).for_each(|number| registry.node_up(node(number)));
    registry.check_invariants();
    assert_eq!(registry.len(), ENTRIES_MAX / 64);
    (1..64).for_each(|number| registry.node_down(node(number)));
    registry.check_invariants();
    assert_eq!(registry.len(), 5_000);
}

#[test]
fn entries_beyond_the_per_peer_limit_are_ignored() {
    let mut registries = mesh(2);
    let count = ACCEPTED_MAX as u64 + 5;
    let change = |number: u64| Change {
        task: task(number as u32),
        number,
        nbytes: Some(1),
        attempt: Attempt(1),
        places: SmallVec::from([(7, 0)]),
    };
    let changes = (1..=count).map(change).collect();
    let delta =
        Delta { origin: node(0), after: 0, upto: count, is_whole: false, left_out: 0, sets: Vec::new(), changes };
    assert!(registries[1].merge(&delta));
    registries[1].check_invariants();
    assert_eq!(registries[1].len(), ACCEPTED_MAX);
}

#[test]
fn data_sets_converge_and_the_later_attempt_wins() {
    let mut registries = mesh(3);
    registries[0].hold(task(4), kept_holding(1, "a", 0));
    registries[0].hold(task(5), kept_holding(3, "a", 2));
    registries[1].hold(task(5), kept_holding(3, "a", 2));
    registries[2].hold(task(5), kept_holding(2, "a", 2));
    registries[2].publish(task(9), 100);
    converge(&mut registries, 10);
    let sets = registries[1].data_sets();
    assert_eq!(sets, registries[2].data_sets());
    let [set, other] = sets.as_slice() else { panic!("{sets:?}") };
    assert_eq!((&set.name, set.len), (&DataName::Kept(KeptName::DataSet("a".to_owned())), 3));
    let partitions = set.partitions.iter().map(|(number, it)| (*number, it.task, it.holders.len()));
    assert_eq!(partitions.collect::<Vec<_>>(), [(0, task(4), 1), (2, task(5), 2)]);
    assert_eq!((&other.name, other.len, other.nbytes()), (&DataName::OfJob(JobId(0)), 1, 100));
    assert_eq!(registries[0].who_has_try(task(5).part(3), Attempt(3)), [node(0), node(1)]);
    assert_eq!(registries[0].who_has_try(task(5), Attempt(1)), []);
}

proptest! {
    #[test]
    fn merging_converges_in_any_order_with_losses_and_repeats(
        steps in proptest::collection::vec((0..4_usize, 0..4_usize, 0..12_u32, 0..4_u8, 1..4_usize), 1..200)
    ) {
        let mut registries = mesh(4);
        let mut delayed_deltas: Vec<(usize, Delta)> = Vec::new();
        for (one, other, index, action, changes_max) in steps {
            match action {
                0 => registries[one].publish(task(index), u64::from(index)),
                1 => registries[one].withdraw(task(index)),
                2 => {
                    pull_changes(&mut registries, one, other, changes_max);
                }
                // The message is sent now, and arrives late and twice.
                _ => {
                    let digest = registries[one].digest();
                    let deltas = registries[other].lacking(&digest, changes_max);
                    delayed_deltas.extend(deltas.into_iter().map(|delta| (one, delta)));
                }
            }
            registries.iter().for_each(Registry::check_invariants);
        }
        for (to, delta) in delayed_deltas.iter().rev().chain(&delayed_deltas) {
            registries[*to].merge(delta);
            prop_assert!(!registries[*to].merge(delta), "a duplicate delta must change nothing");
            registries[*to].check_invariants();
        }
        converge(&mut registries, 3);
        assert_same(&registries);
    }
}

/// A delta of node 1 that lists one output for each of these numbers.
fn delta_with_numbers(numbers: &[u64]) -> Delta {
    let change = |(index, &number)| Change {
        task: task(index),
        number,
        nbytes: Some(1),
        attempt: Attempt(0),
        places: SmallVec::new(),
    };
    let changes = (0..).zip(numbers).map(change).collect();
    Delta { origin: node(1), after: 0, upto: u64::MAX, is_whole: false, left_out: 0, sets: Vec::new(), changes }
}

#[test]
fn duplicate_change_numbers_do_not_bypass_the_limit() {
    let registry = &mut mesh(2)[0];
    registry.merge(&delta_with_numbers(&[1; 3]));
    registry.check_invariants();
    assert_eq!(registry.len(), 1);
}

#[test]
fn change_with_the_maximum_number_is_forwarded() {
    let (registry, delta) = (&mut mesh(2)[0], delta_with_numbers(&[u64::MAX]));
    registry.merge(&delta);
    assert_eq!(registry.lacking(&Digest::new(), 10), [delta]);
}
