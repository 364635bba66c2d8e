//! Unit tests with one or two state machines. Whole meshes are tested in the `sim` crate.

use super::*;
use crate::{MEMBERS_MAX, MemberKind};

const START: Duration = Duration::ZERO;

/// `None` is an invalid profile.
type TestProfile = Option<MemberKind>;

impl Profile for TestProfile {
    fn kind(&self) -> MemberKind {
        self.unwrap_or(MemberKind::Follower)
    }

    fn is_dialable(&self) -> bool {
        true
    }

    fn is_valid(&self) -> bool {
        self.is_some()
    }
}

fn node(number: usize) -> NodeId {
    let mut id = [0; 32];
    id[..8].copy_from_slice(&(number as u64).to_le_bytes());
    NodeId(id)
}

fn worker(number: usize, incarnation: u64) -> Ident<TestProfile> {
    Ident::new(node(number), incarnation, Some(MemberKind::Follower))
}

fn news(state: State, idents: impl IntoIterator<Item = Ident<TestProfile>>) -> Message<TestProfile> {
    Message::News(idents.into_iter().map(|ident| Report { ident, version: 0, state }).collect())
}

/// Connects two machines, and delivers messages until they are quiescent. Returns the number of reports in `News`.
fn connect_and_deliver(mut pair: [&mut Membership<TestProfile>; 2]) -> usize {
    pair[0].connected(START, pair[1].me().node(), false);
    pair[1].connected(START, pair[0].me().node(), false);
    let mut count = 0;
    while pair.iter().any(|machine| !machine.effects.is_empty()) {
        for effect in pair[0].take_effects() {
            if let Effect::Send { to, message } = effect
                && to.contains(&pair[1].me().node())
            {
                count += if let Message::News(reports) = &message { reports.len() } else { 0 };
                pair[1].receive(START, pair[0].me().node(), &message);
            }
        }
        pair.reverse();
    }
    count
}

fn pair() -> [Membership<TestProfile>; 2] {
    let mut pair = [1, 2].map(|number| Membership::new(worker(number, 100)));
    connect_and_deliver(pair.each_mut());
    pair
}

fn run_until(machine: &mut Membership<TestProfile>, seconds: u64, is_running: bool) {
    while machine.wake_at() < Duration::from_secs(seconds) {
        machine.tick(machine.wake_at().max(machine.health.real_time(machine.now)), |_| is_running);
    }
}

fn departures(machine: &mut Membership<TestProfile>) -> Vec<Departure> {
    let departure = |effect| if let Effect::Down(_, departure) = effect { Some(departure) } else { None };
    machine.take_effects().into_iter().filter_map(departure).collect()
}

#[test]
fn only_a_nodes_first_connection_carries_the_members() {
    let [mut first, mut second, mut third] = [1, 2, 3].map(|number| Membership::new(worker(number, 100)));
    first.receive(START, node(4), &news(State::Alive, (4..1_000).map(|number| worker(number, 100))));
    assert!(
        connect_and_deliver([&mut first, &mut second]) > 990 && connect_and_deliver([&mut first, &mut third]) > 990
    );
    assert_eq!(connect_and_deliver([&mut second, &mut third]), 0);
    assert_eq!((second.node_count(), third.node_count()), (999, 999));
}

#[test]
fn a_restarted_node_supersedes_its_old_incarnation_despite_clock_skew() {
    let [mut first, _] = pair();
    connect_and_deliver([&mut first, &mut Membership::new(worker(2, 5))]);
    assert_eq!(first.member(node(2)).unwrap().incarnation(), 101);
}

#[test]
fn a_down_report_for_an_old_incarnation_is_ignored() {
    let [mut first, old_incarnation] = pair();
    first.disconnected(START, node(2), Disconnect::HungUp);
    connect_and_deliver([&mut first, &mut Membership::new(worker(2, 200))]);
    first.receive(START, node(3), &old_incarnation.goodbye_message());
    run_until(&mut first, 2, false);
    assert_eq!(departures(&mut first), []);
}

#[test]
fn an_aborted_handshake_does_not_mean_exit() {
    let [mut first, _] = pair();
    first.receive(START, node(2), &news(State::Alive, [worker(3, 100)]));
    first.connected(START, node(3), false);
    first.disconnected(START, node(3), Disconnect::HungUp);
    run_until(&mut first, 2, false);
    assert_eq!(departures(&mut first), []);
}

#[test]
fn a_disconnect_from_a_frozen_node_does_not_mean_exit() {
    let [mut first, _] = pair();
    first.disconnected(Duration::from_secs(30), node(2), Disconnect::HungUp);
    run_until(&mut first, 60, false);
    assert_eq!(departures(&mut first), [Departure::Silent]);
}

#[test]
fn a_silent_node_is_not_down_while_it_is_known_to_run_and_may_turn_out_to_have_left() {
    let [mut first, second] = pair();
    run_until(&mut first, 20, true);
    assert_eq!(departures(&mut first), []);
    run_until(&mut first, 21, false);
    assert_eq!(departures(&mut first), [Departure::Silent]);
    assert!(first.wanted().any(|ident| ident.node() == node(2)));
    first.receive(first.now, node(3), &second.goodbye_message());
    assert_eq!(departures(&mut first), [Departure::Left]);
    assert_eq!(first.wanted().count(), 0);
}

#[test]
fn a_node_that_refutes_a_suspicion_keeps_its_incarnation() {
    let [mut first, mut second] = pair();
    let suspicion = news(State::Suspect { accuser: 3, hung_up: false, slowness: 0 }, [worker(2, 100)]);
    first.receive(START, node(3), &suspicion);
    second.receive(START, node(3), &suspicion);
    connect_and_deliver([&mut first, &mut second]);
    assert_eq!((first.detector.state(node(2)), second.me().incarnation()), (State::Alive, 100));
}

#[test]
fn a_client_is_not_gossiped_and_is_soon_forgotten() {
    let [mut first, _] = pair();
    let client = Ident::new(node(3), 100, Some(MemberKind::Client));
    first.receive(START, node(2), &news(State::Alive, [client.clone()]));
    assert!(first.member(node(3)).is_none());
    connect_and_deliver([&mut first, &mut Membership::new(client)]);
    assert!(first.member(node(3)).is_some());
    first.disconnected(START, node(3), Disconnect::HungUp);
    run_until(&mut first, 8, false);
    assert!(first.table.get(node(3)).is_none());
}

#[test]
fn reports_beyond_the_limits_are_ignored() {
    let mut machine = Membership::new(worker(0, 1));
    machine.receive(START, node(1), &news(State::Alive, [Ident::new(node(1), 1, None), worker(2, u64::MAX)]));
    assert_eq!(machine.node_count(), 1);
    machine.receive(START, node(1), &news(State::Alive, (1..MEMBERS_MAX + 10).map(|number| worker(number, 1))));
    assert_eq!(machine.node_count(), MEMBERS_MAX);
}
