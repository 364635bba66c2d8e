//! A request to stop an actor concerns only that actor, and outlasts the leader.

use super::*;

fn stop_spec(id: u64) -> Ask {
    Ask::StopSpec { name: "a".to_owned(), id }
}

/// Stops the actor `a` on node 1, which is still draining it afterwards.
fn begin_drain() -> Env {
    let mut env = Env::new(2);
    env.spawn_on(1, "a", 7);
    let held_names = env.nodes[&1].held_names.clone();
    env.nodes.get_mut(&1).unwrap().is_slow_to_drain = true;
    assert_eq!(env.ask(0, stop_spec(7)), None);
    env.nodes.get_mut(&1).unwrap().held_names = held_names;
    env
}

#[test]
fn a_repeated_stop_spares_the_next_actor_of_the_name() {
    let mut env = Env::new(2);
    assert!(matches!(env.ask(0, Ask::FindSpec("a".to_owned())), Some(Answer::Problem(_))));
    env.spawn_on(1, "a", 7);
    assert_eq!(env.ask(0, Ask::FindSpec("a".to_owned())), Some(Answer::Spec(7)));
    assert_eq!(env.ask(0, stop_spec(7)), Some(Answer::Done));
    assert!(env.holders("a").is_empty());

    env.spawn_on(1, "a", 8);
    assert_eq!(env.ask(0, stop_spec(7)), Some(Answer::Done));
    assert_eq!((env.holders("a"), env.ledger["a"].id), (vec![1], 8));
}

#[test]
fn a_new_leader_lets_a_drain_finish_and_answers_afterwards() {
    let mut env = begin_drain();
    let held_names = env.nodes[&1].held_names.clone();
    env.hand_over(&[0]);
    env.link(0);
    assert_eq!(env.ask(0, stop_spec(7)), None);
    env.link(1);
    assert_eq!((env.last_answer(), env.nodes[&1].dropped_backlogs), (None, 0));

    env.nodes.get_mut(&1).unwrap().held_names = held_names;
    env.end(1, "a", End::Stopped);
    assert_eq!(env.last_answer(), Some(&Answer::Done));
    assert_eq!(env.claim(0, "a"), Some(Answer::Done));
}

#[test]
fn a_drain_is_cut_if_the_name_has_another_holder() {
    for reporters in [[0, 1], [1, 0]] {
        let mut env = begin_drain();
        env.cut_off(1);
        env.advance_time(GRACE_US);
        env.renew(0);
        assert_eq!(env.claim(0, "a"), Some(Answer::Done));

        env.fail_over(&[0, 1]);
        reporters.into_iter().for_each(|number| env.link(number));
        assert_eq!(env.holders("a"), [0]);
        assert_eq!(env.status("a").state, ActorState::Registered);
    }
}

#[test]
fn the_name_of_a_stopped_actor_stays_taken_while_its_node_has_a_lease() {
    let mut env = Env::new(2);
    env.spawn_on(1, "a", 7);
    env.cut_off(1);
    assert_eq!(env.ask(0, stop_spec(7)), None);
    let stop = env.request_count;
    assert_eq!(env.claim(0, "a"), None);
    env.advance_time(GRACE_US - 1);
    assert_eq!((env.answers.get(&stop), env.last_answer()), (None, None));
    env.advance_time(1);
    assert_eq!((env.answers.get(&stop), env.last_answer()), (Some(&Answer::Done), Some(&Answer::Done)));
}
