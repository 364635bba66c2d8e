//! Tests of the actor directory, with simulated nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;

use super::*;

mod leases;
mod stopping;

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

/// Nodes, their links, and a directory.
struct Env {
    directory: Directory,
    now: Time,
    effects: Effects,
    link_count: u64,
    nodes: BTreeMap<u8, NodeModel>,
    /// The actors in the ledger.
    ledger: BTreeMap<String, Arc<ActorSpec>>,
    /// True if the ledger can be written.
    has_quorum: bool,
    answers: BTreeMap<u64, Answer>,
    request_count: u64,
}

/// A simulated node that follows the protocol.
#[derive(Default)]
struct NodeModel {
    link: Option<LinkId>,
    held_names: BTreeMap<String, HeldName>,
    /// The actors that the node was told to start. They start when the test calls `start_actors`.
    starting: Vec<(Arc<ActorSpec>, Incarnation)>,
    actors: u64,
    /// True if the node does not report the end of a stopped actor by itself.
    is_slow_to_drain: bool,
    /// True for a node of protocol 15.
    is_unleased: bool,
    lease_ends_at: Time,
    /// The spawned actors that have started since the last renewal.
    unconfirmed: BTreeSet<String>,
    /// The number of actors that were told to stop without a drain.
    dropped_backlogs: usize,
}

impl Env {
    fn new(nodes: u8) -> Env {
        let mut env = Env {
            directory: Directory::new(Term(1), Time(0), []),
            now: Time(0),
            effects: Effects::default(),
            link_count: 0,
            nodes: (0..nodes).map(|number| (number, NodeModel::default())).collect(),
            ledger: BTreeMap::new(),
            has_quorum: true,
            answers: BTreeMap::new(),
            request_count: 0,
        };
        env.event(Event::Tick);
        (0..nodes).for_each(|number| env.link(number));
        env
    }

    fn event(&mut self, event: Event) {
        self.directory.handle(self.now, event, &mut self.effects);
        self.directory.check();
        self.settle();
    }

    /// Executes all effects of the directory.
    fn settle(&mut self) {
        loop {
            let effects = std::mem::take(&mut self.effects);
            if effects.to_nodes.is_empty() && effects.to_log.is_empty() && effects.to_close.is_empty() {
                return;
            }
            for link in effects.to_close {
                self.nodes.values_mut().filter(|node| node.link == Some(link)).for_each(|node| node.link = None);
            }
            for (link, message) in effects.to_nodes {
                // The message is encoded and decoded, as on the wire.
                let message = postcard::from_bytes(&postcard::to_stdvec(&message).unwrap()).unwrap();
                if let Some(node) = self.nodes.values_mut().find(|node| node.link == Some(link)) {
                    match message {
                        ToNode::Answer { ask, answer } => drop(self.answers.insert(ask, answer)),
                        ToNode::Confirmed => {}
                        ToNode::LeaseGranted(renewal) => {
                            node.lease_ends_at = Time(renewal.sent_at_us + LEASE_US);
                            node.unconfirmed.clear();
                        }
                        ToNode::Start { spec, incarnation } => node.starting.push((spec, incarnation)),
                        ToNode::Stop { name, actor, is_over } => {
                            node.dropped_backlogs += usize::from(!is_over);
                            let stopped = node
                                .held_names
                                .extract_if(.., |_, held| held.name == name && held.actor == actor)
                                .next();
                            let spawned = stopped.and_then(|(_, held)| held.spawned);
                            if let Some((_, incarnation)) = spawned.filter(|_| is_over && !node.is_slow_to_drain) {
                                let message = FromNode::Ended { name, incarnation, end: End::Stopped };
                                self.directory.handle(self.now, Event::FromNode { link, message }, &mut self.effects);
                                self.directory.check();
                            }
                        }
                    }
                }
            }
            for entry in effects.to_log {
                let event = if self.has_quorum {
                    match entry.clone() {
                        LedgerEntry::Actor(spec) => drop(self.ledger.insert(spec.name.clone(), spec)),
                        LedgerEntry::ForgetActor(name) => drop(self.ledger.remove(&name)),
                        other => panic!("{other:?}"),
                    }
                    Event::Logged(entry)
                } else {
                    Event::NotLogged { entry, problem: "no quorum".to_owned() }
                };
                self.directory.handle(self.now, event, &mut self.effects);
                self.directory.check();
            }
        }
    }

    fn advance_time(&mut self, us: u64) {
        self.now.0 += us;
        self.event(Event::Tick);
    }

    fn link(&mut self, number: u8) {
        self.link_count += 1;
        let link = LinkId(self.link_count);
        let model = self.nodes.get_mut(&number).unwrap();
        model.link = Some(link);
        // The directory orders unfinished actors again if it still wants them.
        model.starting.clear();
        let names = model.held_names.values().cloned().collect();
        let is_valid = self.now < model.lease_ends_at;
        let announcement = (!model.is_unleased).then_some(FromNode::AnnounceLease { is_valid });
        self.event(Event::Linked { link, node: node(number) });
        announcement.into_iter().for_each(|announcement| self.from(number, announcement));
        let info = NodeInfo { name: format!("n{number}"), can_host: true, types: vec!["Counter".to_owned()] };
        self.from(number, FromNode::Introduce(info));
        self.from(number, FromNode::Names { names, is_last: true });
        self.renew(number);
    }

    fn renew(&mut self, number: u8) {
        if !self.nodes[&number].is_unleased {
            self.from(number, FromNode::RenewLease(Renewal { number: 1, sent_at_us: self.now.0 }));
        }
    }

    fn unlink(&mut self, number: u8) {
        if let Some(link) = self.nodes.get_mut(&number).unwrap().link.take() {
            self.event(Event::Unlinked { link });
        }
    }

    /// Makes a node stop its actors and leave.
    fn down(&mut self, number: u8) {
        self.nodes.insert(number, NodeModel::default());
        self.event(Event::NodeLeft { node: node(number) });
    }

    fn from(&mut self, number: u8, message: FromNode) {
        if let Some(link) = self.nodes[&number].link {
            self.event(Event::FromNode { link, message });
        }
    }

    fn ask(&mut self, number: u8, question: Ask) -> Option<Answer> {
        self.request_count += 1;
        let ask = self.request_count;
        self.from(number, FromNode::Ask { ask, question });
        self.answers.get(&ask).cloned()
    }

    fn claim(&mut self, number: u8, name: &str) -> Option<Answer> {
        let model = self.nodes.get_mut(&number).unwrap();
        model.actors += 1;
        let actor = model.actors;
        let question = Ask::Claim { name: name.to_owned(), actor, type_name: "Counter".to_owned() };
        let answer = self.ask(number, question);
        if answer == Some(Answer::Done) {
            let held_name = HeldName { name: name.to_owned(), actor, type_name: "Counter".to_owned(), spawned: None };
            self.nodes.get_mut(&number).unwrap().held_names.insert(name.to_owned(), held_name);
        }
        answer
    }

    fn spawn(&mut self, number: u8, spec: ActorSpec) -> Option<Answer> {
        self.ask(number, Ask::Spawn(Arc::new(spec)))
    }

    /// Starts a node's pending actors.
    fn start_actors(&mut self, number: u8) {
        let model = self.nodes.get_mut(&number).unwrap();
        let mut started = Vec::new();
        for (spec, incarnation) in std::mem::take(&mut model.starting) {
            model.actors += 1;
            let held_name = HeldName {
                name: spec.name.clone(),
                actor: model.actors,
                type_name: spec.type_name.clone(),
                spawned: Some((spec.id, incarnation)),
            };
            started.push((spec.name.clone(), incarnation, model.actors));
            model.held_names.insert(spec.name.clone(), held_name);
            model.unconfirmed.insert(spec.name.clone());
        }
        for (name, incarnation, actor) in started {
            self.from(number, FromNode::Started { name, incarnation, outcome: Ok(actor) });
            self.renew(number);
        }
    }

    fn start_all_actors(&mut self) {
        let numbers: Vec<u8> = self.nodes.keys().copied().collect();
        numbers.into_iter().for_each(|number| self.start_actors(number));
    }

    fn end(&mut self, number: u8, name: &str, end: End) {
        let Some(held_name) = self.nodes.get_mut(&number).unwrap().held_names.remove(name) else { return };
        match held_name.spawned {
            Some((_, incarnation)) => {
                self.from(number, FromNode::Ended { name: name.to_owned(), incarnation, end });
            }
            None => self.from(number, FromNode::Released { name: name.to_owned(), actor: held_name.actor }),
        }
    }

    /// The nodes with a link that have an actor with this name.
    fn holders(&self, name: &str) -> Vec<u8> {
        let holds = self.nodes.iter().filter(|(_, node)| node.link.is_some() && node.held_names.contains_key(name));
        holds.map(|(number, _)| *number).collect()
    }

    fn status(&mut self, name: &str) -> ActorStatus {
        let Some(Answer::Listed(listed)) = self.ask(0, Ask::List) else { panic!("nothing is listed") };
        listed.into_iter().find(|status| status.name == name).unwrap()
    }
}

fn spec(name: &str, restart: Restart) -> ActorSpec {
    ActorSpec {
        name: name.to_owned(),
        id: 7,
        type_name: "Counter".to_owned(),
        args: bytes::Bytes::from_static(b"abc"),
        placement: Placement::Any,
        restart,
    }
}

const RESTART_TWICE: Restart = Restart::OnFailure { max: 2, within: Duration::from_secs(60) };

#[test]
fn first_claim_holds_a_name_until_it_is_released() {
    let mut env = Env::new(2);
    assert_eq!(env.claim(0, "a"), Some(Answer::Done));
    assert_eq!(env.claim(1, "a"), Some(Answer::Taken(node(0))));
    let Some(Answer::Held(Some(holder))) = env.ask(1, Ask::Find("a".to_owned())) else { panic!("not found") };
    assert_eq!((holder.node, holder.type_name.as_str()), (node(0), "Counter"));
    // Reports of another node about this actor do not count.
    env.from(1, FromNode::Released { name: "a".to_owned(), actor: 1 });
    assert_eq!(env.claim(1, "a"), Some(Answer::Taken(node(0))));
    env.end(0, "a", End::Stopped);
    assert_eq!(env.claim(1, "a"), Some(Answer::Done));
    assert!(matches!(env.claim(1, ""), Some(Answer::Problem(_))));
    assert!(matches!(env.claim(1, &"x".repeat(257)), Some(Answer::Problem(_))));
}

#[test]
fn node_keeps_its_names_only_for_the_grace_period() {
    let mut env = Env::new(2);
    env.claim(0, "a");
    env.unlink(0);
    env.advance_time(GRACE_US - 1);
    assert_eq!(env.claim(1, "a"), Some(Answer::Taken(node(0))));
    env.link(0);
    env.advance_time(GRACE_US * 2);
    assert_eq!(env.holders("a"), [0]);
    env.unlink(0);
    env.advance_time(GRACE_US);
    assert_eq!(env.claim(1, "a"), Some(Answer::Done));
    env.link(0);
    assert_eq!(env.holders("a"), [1]);
    // A node that has left loses its names immediately.
    env.down(1);
    assert_eq!(env.claim(0, "a"), Some(Answer::Done));
}

#[test]
fn new_directory_waits_for_node_reports() {
    let mut env = Env::new(2);
    env.claim(0, "a");
    env.directory = Directory::new(Term(2), env.now, [node(0), node(1)]);
    env.link(1);
    assert_eq!(env.claim(1, "a"), None, "it waits");
    env.link(0);
    assert_eq!(env.answers.values().last(), Some(&Answer::Taken(node(0))));
    // The directory does not wait forever for a node that never comes.
    env.directory = Directory::new(Term(3), env.now, [node(0), node(1)]);
    env.link(1);
    assert_eq!(env.claim(1, "a"), None);
    env.advance_time(GRACE_US);
    assert_eq!(env.answers.values().last(), Some(&Answer::Done));
    env.nodes.get_mut(&1).unwrap().held_names.insert(
        "a".to_owned(),
        HeldName { name: "a".to_owned(), actor: 2, type_name: "Counter".to_owned(), spawned: None },
    );
    env.link(0);
    assert_eq!(env.holders("a"), [1], "the first claim wins");
}

#[test]
fn a_lookup_waits_until_an_actor_from_the_ledger_runs_or_cannot_be_started() {
    for (type_name, is_found) in [("Counter", true), ("Unknown", false)] {
        let mut env = Env::new(1);
        env.directory = Directory::new(Term(2), env.now, [node(0), node(9)]);
        env.event(Event::Restored(Arc::new(ActorSpec { type_name: type_name.to_owned(), ..spec("a", RESTART_TWICE) })));
        env.link(0);
        env.ask(0, Ask::Find("a".to_owned()));
        env.advance_time(RECOVERY_US);
        env.ask(0, Ask::Find("a".to_owned()));
        assert!(env.answers.is_empty());

        env.advance_time(GRACE_US - RECOVERY_US);
        env.start_all_actors();
        let found: Vec<_> = env.answers.values().map(|answer| matches!(answer, Answer::Held(Some(_)))).collect();
        assert_eq!(found, [is_found; 2]);
    }
}

#[test]
fn actor_starts_on_the_least_loaded_eligible_node_after_the_commit() {
    let mut env = Env::new(3);
    for name in ["a", "b", "c"] {
        assert_eq!(env.spawn(0, spec(name, RESTART_TWICE)), None);
        assert!(env.ledger.contains_key(name));
        env.start_all_actors();
        assert!(matches!(env.answers.values().last(), Some(Answer::Held(Some(_)))));
    }
    let hosts: BTreeSet<u8> = ["a", "b", "c"].into_iter().flat_map(|name| env.holders(name)).collect();
    assert_eq!(hosts.len(), 3);
    // A repeated request finds the same actor.
    assert!(matches!(env.spawn(1, spec("a", RESTART_TWICE)), Some(Answer::Held(Some(_)))));
    assert!(matches!(env.spawn(1, ActorSpec { id: 8, ..spec("a", RESTART_TWICE) }), Some(Answer::Taken(_))));
    assert!(matches!(env.claim(1, "a"), Some(Answer::Taken(_))));
    // The placement decides the node.
    let placed = |placement| ActorSpec { placement, ..spec("d", RESTART_TWICE) };
    env.spawn(0, placed(Placement::Node("n2".to_owned())));
    env.start_all_actors();
    assert_eq!(env.holders("d"), [2]);
    let near = ActorSpec { name: "e".to_owned(), ..placed(Placement::Near(node(2))) };
    env.spawn(0, near);
    env.start_all_actors();
    assert_eq!(env.holders("e"), [2]);
    for (spec, problem) in [
        (
            ActorSpec { placement: Placement::Node("x".to_owned()), ..spec("f", RESTART_TWICE) },
            "no node that hosts actors is called x",
        ),
        (
            ActorSpec { type_name: "my::Other".to_owned(), ..spec("f", RESTART_TWICE) },
            "[n0, n1, n2] cannot create actors of type my::Other",
        ),
        (
            ActorSpec { args: vec![0; ARGS_BYTES_MAX + 1].into(), ..spec("f", RESTART_TWICE) },
            "over the limit of 1048576",
        ),
    ] {
        let answer = env.spawn(0, spec);
        assert!(matches!(&answer, Some(Answer::Problem(text)) if text.contains(problem)), "{answer:?}");
    }
    assert!(!env.ledger.contains_key("f"));
}

#[test]
fn panicking_actor_restarts_on_its_node_up_to_the_limit() {
    let mut env = Env::new(3);
    env.spawn(0, spec("a", RESTART_TWICE));
    env.start_all_actors();
    let host = env.holders("a")[0];
    for restarts in 1..=2 {
        env.end(host, "a", End::Panicked);
        assert_eq!(env.ask(0, Ask::Find("a".to_owned())), Some(Answer::Held(None)));
        env.advance_time(1_000_000);
        env.start_all_actors();
        assert_eq!(env.holders("a"), [host]);
        let status = env.status("a");
        assert_eq!((status.state, status.restarts), (ActorState::Running, restarts));
        assert_eq!(status.problem.as_deref(), Some("it panicked"));
    }
    env.end(host, "a", End::Panicked);
    env.advance_time(60_000_000);
    env.start_all_actors();
    assert!(env.holders("a").is_empty() && env.ledger.is_empty());
    let answer = env.ask(0, Ask::Find("a".to_owned()));
    assert!(matches!(&answer, Some(Answer::GivenUp(why)) if why.contains("failed 3 times within 60 s")), "{answer:?}");
    assert_eq!(env.claim(1, "a"), Some(Answer::Done), "the name is free");
}

#[test]
fn restart_policy_decides_what_follows_an_exit() {
    for (restart, after_stop, after_panic) in
        [(Restart::Never, false, false), (RESTART_TWICE, false, true), (Restart::Always, true, true)]
    {
        for (end, is_restarted) in [(End::Stopped, after_stop), (End::Panicked, after_panic)] {
            let mut env = Env::new(2);
            env.spawn(0, spec("a", restart));
            env.start_all_actors();
            let host = env.holders("a")[0];
            env.end(host, "a", end.clone());
            env.advance_time(1_000_000);
            env.start_all_actors();
            assert_eq!(env.holders("a") == [host], is_restarted, "{restart:?} {end:?}");
            assert_eq!(env.ledger.contains_key("a"), is_restarted);
        }
    }
}

#[test]
fn actor_of_a_lost_node_restarts_elsewhere_even_after_a_failover() {
    let mut env = Env::new(3);
    env.spawn(0, spec("a", RESTART_TWICE));
    env.start_all_actors();
    let first = env.holders("a")[0];
    env.down(first);
    env.advance_time(1);
    env.start_all_actors();
    let second = env.holders("a")[0];
    assert_ne!(first, second);
    // The scheduler's node is lost together with the holder.
    env.directory = Directory::new(Term(2), env.now, (0..3).filter(|number| *number != first).map(node));
    for spec in env.ledger.values().cloned().collect::<Vec<_>>() {
        env.event(Event::Restored(spec));
    }
    env.down(second);
    let third = 3 - first - second;
    env.link(third);
    env.advance_time(1);
    env.start_all_actors();
    assert_eq!(env.holders("a"), [third]);
    // A holder that was cut off and comes back is told to stop, and the later one stays.
    let old = env.nodes[&third].held_names["a"].clone();
    let held_name = HeldName { actor: 99, spawned: Some((7, Incarnation { term: Term(1), number: 1 })), ..old };
    env.nodes.get_mut(&second).unwrap().held_names.insert("a".to_owned(), held_name);
    env.link(second);
    assert_eq!(env.holders("a"), [third]);
}

#[test]
fn an_actor_that_must_be_on_a_node_waits_for_it() {
    let mut env = Env::new(2);
    env.spawn(0, ActorSpec { placement: Placement::Node("n1".to_owned()), ..spec("a", RESTART_TWICE) });
    env.start_all_actors();
    env.down(1);
    env.advance_time(1_000_000);
    let status = env.status("a");
    assert_eq!(
        (status.state, status.problem.as_deref()),
        (ActorState::Waiting, Some("no node that hosts actors is called n1"))
    );
    env.link(1);
    env.advance_time(1_000_000);
    env.start_all_actors();
    assert_eq!(env.holders("a"), [1]);
}

#[test]
fn failed_start_fails_the_spawn_and_later_counts_as_a_failure() {
    let mut env = Env::new(1);
    env.spawn(0, spec("a", RESTART_TWICE));
    let fail = |env: &mut Env| {
        let (_, incarnation) = env.nodes.get_mut(&0).unwrap().starting.remove(0);
        env.from(0, FromNode::Started { name: "a".to_owned(), incarnation, outcome: Err("no disk".to_owned()) });
    };
    fail(&mut env);
    assert_eq!(env.answers.values().last(), Some(&Answer::Problem("no disk".to_owned())));
    assert!(env.ledger.is_empty());
    env.spawn(0, spec("a", RESTART_TWICE));
    env.start_all_actors();
    env.end(0, "a", End::Panicked);
    for _ in 0..2 {
        env.advance_time(1_000_000);
        fail(&mut env);
    }
    let answer = env.ask(0, Ask::Find("a".to_owned()));
    assert!(matches!(&answer, Some(Answer::GivenUp(why)) if why.contains("no disk")), "{answer:?}");
}

#[test]
fn stop_by_name_retries_until_the_ledger_commits() {
    let mut env = Env::new(2);
    env.spawn(0, spec("a", Restart::Always));
    env.start_all_actors();
    env.has_quorum = false;
    assert_eq!(env.ask(1, Ask::Stop("a".to_owned())), None);
    env.has_quorum = true;
    env.advance_time(1_000_000);
    assert_eq!(env.answers.values().last(), Some(&Answer::Done));
    assert!(env.holders("a").is_empty() && env.ledger.is_empty());
    for (name, problem) in [("a", "no actor named a is spawned"), ("b", "registered by its node")] {
        env.claim(1, "b");
        let answer = env.ask(0, Ask::Stop(name.to_owned()));
        assert!(matches!(&answer, Some(Answer::Problem(text)) if text.contains(problem)), "{answer:?}");
    }
    // An actor that is still starting is stopped once it runs.
    env.spawn(0, spec("c", Restart::Always));
    assert_eq!(env.ask(1, Ask::Stop("c".to_owned())), Some(Answer::Done));
    env.start_all_actors();
    assert!(env.holders("c").is_empty());
}

#[test]
fn a_stop_waits_for_a_node_that_drains_even_across_a_new_link() {
    for loses_node in [false, true] {
        let mut env = Env::new(2);
        env.spawn(0, ActorSpec { placement: Placement::Near(node(1)), ..spec("a", Restart::Always) });
        env.start_all_actors();
        env.nodes.get_mut(&1).unwrap().is_slow_to_drain = true;
        let holder = env.nodes[&1].held_names.clone();
        assert_eq!(env.ask(0, Ask::Stop("a".to_owned())), None);
        let stop = env.request_count;
        assert_eq!(env.claim(0, "a"), Some(Answer::Taken(node(1))));

        env.nodes.get_mut(&1).unwrap().held_names = holder.clone();
        env.link(1);
        assert!(env.holders("a").is_empty() && !env.answers.contains_key(&stop), "the order is repeated");
        env.nodes.get_mut(&1).unwrap().held_names = holder;
        if loses_node {
            env.down(1)
        } else {
            env.end(1, "a", End::Stopped)
        }
        assert_eq!((env.answers[&stop].clone(), env.claim(0, "a")), (Answer::Done, Some(Answer::Done)));
    }
}

#[test]
fn the_ledger_bounds_the_actors_that_were_given_up_and_prefers_those_with_snapshots() {
    use crate::protocol::{LedgerState, SnapshotFloor};

    let mut ledger = LedgerState::default();
    let floor = SnapshotFloor { spec: 0, incarnation: Incarnation::default(), number: 1 };
    let actor = |id| Arc::new(ActorSpec { id, ..spec("a", RESTART_TWICE) });
    for id in 0..1_100 {
        ledger.apply(LedgerEntry::Actor(actor(id)));
        ledger.apply(LedgerEntry::SnapshotFloor("a".to_owned(), floor));
        ledger.apply(LedgerEntry::GiveUpActor { name: "a".to_owned(), reason: String::new(), is_replaced: false });
    }
    assert!(ledger.actors.is_empty() && ledger.actor_specs().eq([0].into_iter().chain(77..1_100)));
    assert_eq!(postcard::from_bytes(&postcard::to_stdvec(&ledger).unwrap()), Ok(ledger.clone()));
    ledger.apply(LedgerEntry::Actor(actor(0)));
    assert_eq!((ledger.snapshot_floor("a"), ledger.given_up().len()), (Some(floor), 1_023));
    ledger.apply(LedgerEntry::DiscardActor("a".to_owned()));
    assert_eq!(ledger.actor_specs().count(), 0);
    assert_eq!(postcard::from_bytes(&postcard::to_stdvec(&ledger).unwrap()), Ok(ledger));
}

#[derive(Clone, Debug)]
enum FuzzStep {
    Claim(u8, u8),
    Spawn(u8, u8, u8),
    Stop(u8, u8),
    End(u8, u8, bool),
    StartActors(u8),
    Unlink(u8),
    Link(u8),
    Down(u8),
    AdvanceTime(u64),
    Quorum(bool),
    NewLeader(u8),
}

fn step() -> impl Strategy<Value = FuzzStep> {
    let node = || 0..4_u8;
    let name = || 0..3_u8;
    prop_oneof![
        3 => (node(), name()).prop_map(|(node, name)| FuzzStep::Claim(node, name)),
        3 => (node(), name(), 0..3_u8).prop_map(|(node, name, restart)| FuzzStep::Spawn(node, name, restart)),
        1 => (node(), name()).prop_map(|(node, name)| FuzzStep::Stop(node, name)),
        3 => (node(), name(), any::<bool>()).prop_map(|(node, name, panics)| FuzzStep::End(node, name, panics)),
        4 => node().prop_map(FuzzStep::StartActors),
        2 => node().prop_map(FuzzStep::Unlink),
        4 => node().prop_map(FuzzStep::Link),
        1 => node().prop_map(FuzzStep::Down),
        4 => (0..6_000_000_u64).prop_map(FuzzStep::AdvanceTime),
        1 => any::<bool>().prop_map(FuzzStep::Quorum),
        1 => node().prop_map(FuzzStep::NewLeader),
    ]
}

proptest! {
    #[test]
    fn name_has_one_holder_among_reachable_nodes(steps in prop::collection::vec(step(), 1..80)) {
        let mut env = Env::new(4);
        let name = |number: u8| format!("name-{number}");
        for step in steps {
            match step {
                FuzzStep::Claim(node, number) if !env.nodes[&node].held_names.contains_key(&name(number)) => {
                    env.claim(node, &name(number));
                }
                FuzzStep::Claim(..) => {}
                FuzzStep::Spawn(node, number, restart) => {
                    let restart = [Restart::Never, RESTART_TWICE, Restart::Always][usize::from(restart)];
                    let id = env.now.0;
                    env.spawn(node, ActorSpec { id, ..spec(&name(number), restart) });
                }
                FuzzStep::Stop(node, number) => drop(env.ask(node, Ask::Stop(name(number)))),
                FuzzStep::End(node, number, panics) => {
                    env.end(node, &name(number), if panics { End::Panicked } else { End::Stopped });
                }
                FuzzStep::StartActors(node) => env.start_actors(node),
                FuzzStep::Unlink(node) => env.unlink(node),
                FuzzStep::Link(node) => env.link(node),
                FuzzStep::Down(node) => env.down(node),
                FuzzStep::AdvanceTime(us) => env.advance_time(us),
                FuzzStep::Quorum(has_quorum) => env.has_quorum = has_quorum,
                FuzzStep::NewLeader(term) => {
                    let numbers: Vec<u8> = env.nodes.keys().copied().collect();
                    env.directory = Directory::new(Term(u64::from(term) + env.now.0), env.now, numbers.iter().copied().map(node));
                    for spec in env.ledger.values().cloned().collect::<Vec<_>>() {
                        env.event(Event::Restored(spec));
                    }
                    numbers.into_iter().for_each(|number| env.link(number));
                }
            }
            for number in 0..3 {
                let holders = env.holders(&name(number));
                prop_assert!(holders.len() <= 1, "{number}: {holders:?}");
            }
        }
        // When all links work again, the actors in the ledger run, and no other spawned ones.
        env.has_quorum = true;
        (0..4).for_each(|number| env.link(number));
        for _ in 0..8 {
            env.advance_time(13_000_000);
            env.start_all_actors();
        }
        for number in 0..3 {
            let name = name(number);
            let spawned = env.holders(&name).iter().any(|node| env.nodes[node].held_names[&name].spawned.is_some());
            prop_assert_eq!(spawned, env.ledger.contains_key(&name));
        }
    }
}

#[test]
fn new_holder_counts_as_a_restart_but_a_new_link_does_not() {
    let mut env = Env::new(2);
    env.claim(1, "a");
    env.link(1);
    assert_eq!(env.status("a").restarts, 0);
    env.down(1);
    env.claim(0, "a");
    assert_eq!(env.status("a").restarts, 1);
}

/// A directory with links of the nodes 0 and 1, without the checks of [`Env`], which take time for each name.
fn linked_directory(expected: &[NodeId]) -> Directory {
    let mut directory = Directory::new(Term(2), Time(0), expected.iter().copied());
    for number in 0..2 {
        let linked = Event::Linked { link: LinkId(number.into()), node: node(number) };
        directory.handle(Time(0), linked, &mut Effects::default());
    }
    directory
}

fn report(numbers: std::ops::Range<usize>, is_last: bool) -> FromNode {
    let held =
        |number| HeldName { name: format!("room-{number:07}"), actor: 1, type_name: String::new(), spawned: None };
    FromNode::Names { names: numbers.map(held).collect(), is_last }
}

fn claim_of(name: &str) -> FromNode {
    FromNode::Ask { ask: 0, question: Ask::Claim { name: name.to_owned(), actor: 2, type_name: String::new() } }
}

/// Returns all messages that the directory sends in response.
fn receive(directory: &mut Directory, now_us: u64, link: u64, message: FromNode) -> Vec<ToNode> {
    let mut effects = Effects::default();
    directory.handle(Time(now_us), Event::FromNode { link: LinkId(link), message }, &mut effects);
    effects.to_nodes.into_iter().map(|(_, message)| message).collect()
}

#[test]
fn recovery_lasts_while_a_report_makes_progress() {
    let mut directory = linked_directory(&[node(1)]);
    assert_eq!(receive(&mut directory, 0, 1, claim_of("room-0000009")), []);
    for number in 0..9 {
        let now_us = number as u64 * (RECOVERY_US - 1);
        assert_eq!(receive(&mut directory, now_us, 0, report(number..number + 1, false)), []);
    }
    let now_us = 9 * (RECOVERY_US - 1);
    assert_eq!(receive(&mut directory, now_us, 1, report(0..0, true)), [ToNode::Confirmed]);

    let messages = receive(&mut directory, now_us, 0, report(9..10, true));
    assert_eq!(messages, [ToNode::Confirmed, ToNode::Answer { ask: 0, answer: Answer::Taken(node(0)) }]);
}

#[test]
fn a_report_without_new_names_does_not_prolong_the_recovery() {
    let mut directory = linked_directory(&[node(0)]);
    receive(&mut directory, 0, 0, report(0..1, false));
    receive(&mut directory, 0, 1, FromNode::Ask { ask: 0, question: Ask::Find("free".to_owned()) });

    let messages = receive(&mut directory, RECOVERY_US, 0, report(0..1, false));
    assert_eq!(messages, [ToNode::Answer { ask: 0, answer: Answer::Held(None) }]);
}

#[test]
fn a_list_that_is_cut_has_the_spawned_actors_and_every_host() {
    let mut directory = linked_directory(&[]);
    directory.handle(Time(0), Event::Restored(Arc::new(spec("spawned", RESTART_TWICE))), &mut Effects::default());
    receive(&mut directory, 0, 0, report(0..LISTED_MAX, true));
    receive(&mut directory, 0, 1, claim_of("tail"));

    let names: Vec<String> = directory.list().into_iter().map(|actor| actor.name).collect();
    assert_eq!((names.len(), names[0].as_str()), (LISTED_MAX, "room-0000000"));
    assert_eq!(names[LISTED_MAX - 2..], ["spawned", "tail"]);
}
