//! A name has one active holder, whatever happens to links and leaders.

use super::*;
use crate::directory::leases::UNLEASED_GRACE_US;
use crate::directory::spawned::LOAD_RETRY_US;

impl Env {
    /// The nodes on which an actor of this name may start a handler, whether they have a link or not.
    fn active_holders(&self, name: &str) -> Vec<u8> {
        let is_active = |node: &NodeModel| {
            node.held_names.contains_key(name) && self.now < node.lease_ends_at && !node.unconfirmed.contains(name)
        };
        self.nodes.iter().filter(|(_, node)| is_active(node)).map(|(number, _)| *number).collect()
    }

    /// Makes membership declare a node dead, although it keeps running.
    pub(super) fn cut_off(&mut self, number: u8) {
        self.event(Event::NodeDown { node: node(number) });
        self.nodes.get_mut(&number).unwrap().link = None;
    }

    /// Replaces the leader by one that knows these nodes, and not who else has a lease. No node has a link to it yet.
    pub(super) fn fail_over(&mut self, known: &[u8]) {
        let term = self.directory.term.after(1);
        self.directory = Directory::new(term, self.now, known.iter().copied().map(node));
        self.directory.expect_unknown_lease_holders();
        self.nodes.values_mut().for_each(|node| node.link = None);
        for spec in self.ledger.values().cloned().collect::<Vec<_>>() {
            self.directory.handle(self.now, Event::Restored(spec), &mut self.effects);
        }
    }

    /// As [`Env::fail_over`], but the old leader passes its list of lease holders on.
    pub(super) fn hand_over(&mut self, known: &[u8]) {
        let holders = self.directory.lease_holders();
        self.fail_over(known);
        if let Some(holders) = holders {
            self.event(Event::LeaseHolders(holders));
        }
    }

    /// Gives a node a new link, over which it has not reported its names yet.
    fn begin_report(&mut self, number: u8) {
        self.link_count += 1;
        let link = LinkId(self.link_count);
        self.nodes.get_mut(&number).unwrap().link = Some(link);
        self.event(Event::Linked { link, node: node(number) });
    }

    pub(super) fn last_answer(&self) -> Option<&Answer> {
        self.answers.get(&self.request_count)
    }

    pub(super) fn spawn_on(&mut self, host: u8, name: &str, id: u64) {
        self.spawn(host, ActorSpec { id, placement: Placement::Near(node(host)), ..spec(name, RESTART_TWICE) });
        self.start_actors(host);
    }
}

#[test]
fn a_node_that_seems_dead_keeps_its_names_until_its_lease_has_expired() {
    let mut env = Env::new(2);
    env.claim(0, "registered");
    env.spawn_on(0, "spawned", 7);
    env.advance_time(1_000_000);
    env.renew(0);
    env.advance_time(1_000_000);
    env.cut_off(0);

    env.advance_time(GRACE_US - 1_000_001);
    assert_eq!(env.claim(1, "registered"), None);
    assert!(env.nodes[&1].starting.is_empty());
    env.advance_time(1);
    assert_eq!(env.last_answer(), Some(&Answer::Done));
    assert_eq!(env.claim(1, "registered"), Some(Answer::Done));
    env.start_actors(1);

    env.link(0);
    assert_eq!((env.active_holders("registered"), env.active_holders("spawned")), (vec![1], vec![1]));
}

#[test]
fn a_node_that_has_left_or_restarted_frees_its_names_at_once() {
    let mut env = Env::new(3);
    env.claim(0, "left");
    env.claim(1, "restarted");
    env.down(0);
    env.cut_off(1);
    env.nodes.insert(1, NodeModel::default());
    env.link(1);
    assert_eq!([env.claim(2, "left"), env.claim(2, "restarted")], [Some(Answer::Done), Some(Answer::Done)]);
}

#[test]
fn a_claim_that_waits_for_a_lost_holder_is_refused_if_that_comes_back() {
    let mut env = Env::new(2);
    env.claim(0, "a");
    env.cut_off(0);
    assert_eq!(env.claim(1, "a"), None);
    env.link(0);
    assert_eq!(env.last_answer(), Some(&Answer::Taken(node(0))));
}

#[test]
fn restarts_of_a_node_within_its_lease_are_no_failures_of_its_actors() {
    let mut env = Env::new(1);
    env.spawn_on(0, "a", 7);
    for _ in 0..5 {
        env.cut_off(0);
        env.nodes.insert(0, NodeModel::default());
        env.link(0);
        env.advance_time(1);
        env.start_actors(0);
        assert_eq!(env.active_holders("a"), [0]);
    }
}

#[test]
fn a_node_of_the_previous_protocol_gets_the_time_to_suspend_its_actors() {
    let mut env = Env::new(2);
    env.nodes.insert(0, NodeModel { is_unleased: true, ..NodeModel::default() });
    env.link(0);
    env.claim(0, "a");
    env.cut_off(0);
    env.advance_time(UNLEASED_GRACE_US - 1);
    assert_eq!(env.claim(1, "a"), None);
    env.advance_time(1);
    assert_eq!(env.last_answer(), Some(&Answer::Done));
}

#[test]
fn no_lease_is_granted_before_the_report_is_complete() {
    let mut directory = linked_directory(&[]);
    let renewal = Renewal { number: 1, sent_at_us: 9 };
    receive(&mut directory, 0, 0, report(0..1, false));
    assert_eq!(receive(&mut directory, 0, 0, FromNode::RenewLease(renewal)), []);
    receive(&mut directory, 0, 0, report(1..2, true));
    assert_eq!(receive(&mut directory, 0, 0, FromNode::RenewLease(renewal)), [ToNode::LeaseGranted(renewal)]);
}

#[test]
fn a_new_leader_waits_for_the_lease_of_a_node_that_it_does_not_know() {
    let mut env = Env::new(2);
    env.claim(0, "registered");
    env.spawn_on(0, "spawned", 7);
    env.claim(1, "kept");
    env.fail_over(&[1]);
    env.link(1);
    assert_eq!(env.ask(1, Ask::Find("registered".to_owned())), Some(Answer::Held(None)));
    assert_eq!(env.claim(1, "registered"), None);

    env.advance_time(LEASE_US - 1);
    env.renew(1);
    env.advance_time(GRACE_US - LEASE_US);
    assert!(env.last_answer().is_none() && env.nodes[&1].starting.is_empty());
    assert_eq!(env.active_holders("kept"), [1], "a node with a valid lease does not pause");
    env.advance_time(1);
    assert_eq!((env.last_answer(), env.nodes[&1].starting.len()), (Some(&Answer::Done), 1));
}

#[test]
fn after_a_handover_the_leader_waits_only_for_the_nodes_with_names() {
    let mut env = Env::new(4);
    env.claim(0, "a");
    env.claim(2, "b");
    env.hand_over(&[1, 3]);
    env.link(1);
    env.advance_time(RECOVERY_US);
    assert_eq!(env.claim(1, "b"), None);
    assert_eq!(env.directory.lease_holders(), None, "its own list would be incomplete");
    env.link(0);
    assert_eq!(env.last_answer(), None);
    env.down(2);
    assert_eq!(env.last_answer(), Some(&Answer::Done));
}

#[test]
fn a_former_holder_does_not_win_its_name_back_by_reporting_first() {
    let mut env = Env::new(2);
    env.claim(0, "a");
    env.cut_off(0);
    env.advance_time(GRACE_US);
    env.renew(1);
    env.claim(1, "a");

    env.fail_over(&[0, 1]);
    env.link(0);
    assert_eq!(env.active_holders("a"), [1]);
    env.link(1);
    assert_eq!((env.holders("a"), env.active_holders("a")), (vec![1], vec![1]));
}

#[test]
fn the_report_of_a_former_holder_does_not_free_the_name_of_the_present_one() {
    let mut env = Env::new(2);
    env.claim(0, "a");
    env.cut_off(0);
    env.advance_time(GRACE_US);
    env.renew(1);
    env.claim(1, "a");

    env.fail_over(&[0, 1]);
    env.link(0);
    env.begin_report(0);
    env.link(1);
    env.from(0, FromNode::Names { names: Vec::new(), is_last: true });
    env.advance_time(GRACE_US);
    assert_eq!(env.claim(0, "a"), Some(Answer::Taken(node(1))));
}

#[test]
fn a_state_that_could_not_be_stored_without_a_link_is_no_failure() {
    let mut env = Env::new(1);
    env.spawn(0, spec("a", Restart::Never));
    env.start_actors(0);
    env.unlink(0);
    let (_, incarnation) = env.nodes.get_mut(&0).unwrap().held_names.remove("a").unwrap().spawned.unwrap();

    env.begin_report(0);
    let outcome = Err(format!("{STATE_NOT_STORED}it is too large"));
    env.from(0, FromNode::Started { name: "a".to_owned(), incarnation, outcome });
    env.from(0, FromNode::Names { names: Vec::new(), is_last: true });
    env.advance_time(1_000_000);
    env.start_actors(0);
    assert_eq!(env.holders("a"), [0]);
}

#[test]
fn a_node_whose_lease_has_expired_in_an_election_resumes_with_its_names() {
    let mut env = Env::new(2);
    env.claim(0, "a");
    env.now.0 += 2 * LEASE_US;
    env.fail_over(&[0, 1]);
    env.link(0);
    assert!(env.active_holders("a").is_empty());
    env.advance_time(GRACE_US);
    env.renew(0);
    assert_eq!(env.active_holders("a"), [0]);
}

#[test]
fn a_claim_that_is_withdrawn_while_it_waits_takes_no_name() {
    let mut env = Env::new(2);
    env.fail_over(&[]);
    (0..2).for_each(|number| env.link(number));
    assert_eq!(env.claim(0, "a"), None);
    env.from(0, FromNode::Released { name: "a".to_owned(), actor: 1 });
    env.advance_time(GRACE_US);
    assert_eq!(env.claim(1, "a"), Some(Answer::Done));
}

#[test]
fn a_start_that_outlasts_two_leaders_does_not_displace_a_holder_with_a_lease() {
    let mut env = Env::new(2);
    env.spawn(0, spec("a", Restart::Always));
    env.fail_over(&[]);
    env.link(1);
    env.advance_time(GRACE_US);
    // Each node has an order to start the actor, from another leader.
    env.fail_over(&[]);
    env.start_all_actors();
    env.link(0);
    env.advance_time(GRACE_US);
    env.renew(0);
    assert_eq!(env.active_holders("a"), [0]);

    env.cut_off(0);
    env.link(1);
    assert_eq!(env.active_holders("a"), [0]);
}

#[test]
fn a_first_start_is_known_to_be_repeated_after_the_loss_of_its_node() {
    let mut env = Env::new(3);
    env.spawn(2, ActorSpec { placement: Placement::Near(node(0)), ..spec("a", Restart::Always) });
    assert_eq!(env.directory.start_kind("a"), StartKind::First);
    env.down(0);
    env.advance_time(GRACE_US);
    assert_eq!(env.directory.start_kind("a"), StartKind::RepeatedFirst);
    env.start_all_actors();
    assert_eq!(env.directory.start_kind("a"), StartKind::Restart);
}

#[test]
fn a_repeated_first_start_that_cannot_load_its_state_is_retried() {
    let mut env = Env::new(2);
    env.spawn(1, ActorSpec { placement: Placement::Near(node(0)), ..spec("a", Restart::Always) });
    let spawn_request = env.request_count;
    env.down(0);
    env.advance_time(GRACE_US);

    let (_, incarnation) = env.nodes.get_mut(&1).unwrap().starting.pop().unwrap();
    let outcome = Err(format!("{STATE_UNAVAILABLE}a voter does not answer"));
    env.from(1, FromNode::Started { name: "a".to_owned(), incarnation, outcome });
    assert!(env.ledger.contains_key("a"), "the voters would delete the snapshots of the earlier attempt");

    env.advance_time(LOAD_RETRY_US);
    env.start_all_actors();
    assert!(matches!(env.answers[&spawn_request], Answer::Held(Some(_))));
}

#[derive(Clone, Debug)]
enum Step {
    Claim(u8, u8),
    Spawn(u8, u8),
    Stop(u8, u8),
    Panic(u8, u8),
    StartActors(u8),
    Renew(u8),
    Link(u8),
    Unlink(u8),
    CutOff(u8),
    Leave(u8),
    AdvanceTime(u64),
    FailOver(Vec<u8>),
    HandOver(Vec<u8>),
}

fn step() -> impl Strategy<Value = Step> {
    let node = || 0..3_u8;
    let name = || 0..2_u8;
    let known = || prop::collection::vec(node(), 0..3);
    prop_oneof![
        4 => (node(), name()).prop_map(|(node, name)| Step::Claim(node, name)),
        2 => (node(), name()).prop_map(|(node, name)| Step::Spawn(node, name)),
        1 => (node(), name()).prop_map(|(node, name)| Step::Stop(node, name)),
        1 => (node(), name()).prop_map(|(node, name)| Step::Panic(node, name)),
        4 => node().prop_map(Step::StartActors),
        6 => node().prop_map(Step::Renew),
        6 => node().prop_map(Step::Link),
        1 => node().prop_map(Step::Unlink),
        2 => node().prop_map(Step::CutOff),
        1 => node().prop_map(Step::Leave),
        5 => (0..3_000_000_u64).prop_map(Step::AdvanceTime),
        1 => known().prop_map(Step::FailOver),
        1 => known().prop_map(Step::HandOver),
    ]
}

proptest! {
    #[test]
    fn a_name_never_has_two_active_holders(steps in prop::collection::vec(step(), 1..150)) {
        let mut env = Env::new(3);
        let name = |number: u8| format!("name-{number}");
        for (id, step) in (0..).zip(steps) {
            match step {
                Step::Claim(node, number) if env.nodes[&node].held_names.contains_key(&name(number)) => {}
                Step::Claim(node, number) => drop(env.claim(node, &name(number))),
                Step::Spawn(node, number) => {
                    env.spawn(node, ActorSpec { id, ..spec(&name(number), Restart::Always) });
                }
                Step::Stop(node, number) => drop(env.ask(node, Ask::Stop(name(number)))),
                Step::Panic(node, number) => env.end(node, &name(number), End::Panicked),
                Step::StartActors(node) => env.start_actors(node),
                Step::Renew(node) => env.renew(node),
                Step::Link(node) => env.link(node),
                Step::Unlink(node) => env.unlink(node),
                Step::CutOff(node) => env.cut_off(node),
                Step::Leave(node) => env.down(node),
                Step::AdvanceTime(us) => env.advance_time(us),
                Step::FailOver(known) => env.fail_over(&known),
                Step::HandOver(known) => env.hand_over(&known),
            }
            for number in 0..2 {
                let holders = env.active_holders(&name(number));
                prop_assert!(holders.len() <= 1, "{number}: {holders:?}");
            }
        }
    }
}
