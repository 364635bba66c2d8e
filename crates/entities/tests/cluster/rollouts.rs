//! Hosts of two versions of a type at the same time.

use std::time::Duration;

use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use starling_entities::{Context, Durable, Entity, EntityError, Handler, entity};

use crate::network::{Node, pass_seconds};

/// Enough keys that most shards have several.
const KEYS: usize = 400;

#[derive(Default, Serialize, Deserialize)]
struct Counter<const VERSION: u32>(u64);

type Old = Counter<1>;
type New = Counter<2>;

impl<const VERSION: u32> Entity for Counter<VERSION> {
    const NAME: &str = "counter";
}

impl<const VERSION: u32> Durable for Counter<VERSION> {
    const VERSION: u32 = VERSION;
}

/// Adds 1 after this many seconds.
#[derive(Serialize, Deserialize)]
struct Increment(u64);

impl<const VERSION: u32> Handler<Increment> for Counter<VERSION> {
    type Reply = u64;

    async fn handle(&mut self, Increment(seconds): Increment, _: &mut Context<Self>) -> u64 {
        pass_seconds(seconds).await;
        self.0 += 1;
        self.0
    }
}

/// Multiplies by 10, and posts that to another counter.
#[derive(Serialize, Deserialize)]
struct Scale(Option<String>);

impl Handler<Scale> for New {
    type Reply = ();

    async fn handle(&mut self, Scale(next): Scale, context: &mut Context<New>) {
        self.0 *= 10;
        if let Some(next) = next {
            context.post(&context.entity::<New>(next), Scale(None)).unwrap();
        }
    }
}

/// Registers a version, whose message `Command` has these variants.
macro_rules! program {
    ($module:ident, $counter:ty, [$($message:ty),+], [$($variant:ident),+]) => {
        mod $module {
            use super::*;

            #[derive(Serialize, Deserialize)]
            pub(super) enum Command { $($variant),+ }

            impl Handler<Command> for $counter {
                type Reply = u32;

                async fn handle(&mut self, _: Command, _: &mut Context<Self>) -> u32 {
                    Self::VERSION
                }
            }

            entity!(durable $counter: Command, $($message),+);
        }
    };
}

program!(old, Old, [Increment], [Known]);
program!(new, New, [Increment, Scale], [Known, Added]);

/// The leader, a host of the old version, and one of the new version.
async fn start_rollout() -> [Node; 3] {
    let leader = Node::leader().await;
    let old = leader.add_host::<Old>(1).await;
    old.entity::<Old>("a").send(Increment(0)).await.unwrap();
    let new = leader.add_host::<New>(2).await;
    [leader, old, new]
}

async fn hosted_and_stored_versions(leader: &Node) -> (u32, u32) {
    let counter = &leader.admin().overview().await.unwrap().types[0];
    (counter.version, counter.stored_version)
}

#[tokio::test(start_paused = true)]
async fn a_new_message_is_served_in_order_and_all_other_entities_can_be_rolled_back() {
    let [leader, old, new] = start_rollout().await;
    assert_eq!(hosted_and_stored_versions(&leader).await, (1, 1));
    let is_scaled = |key: usize| key.is_multiple_of(20);
    let use_counter = async |key: usize| {
        let counter = new.entity::<New>(key.to_string());
        counter.tell(Increment(0)).await?;
        if is_scaled(key) {
            counter.tell(Scale(None)).await?;
        }
        assert_eq!(counter.send(Increment(0)).await?, if is_scaled(key) { 11 } else { 2 });
        counter.flush().await
    };
    try_join_all((0..KEYS).map(use_counter)).await.unwrap();
    let increment = |key: usize| old.entity::<Old>(key.to_string()).send(Increment(0));
    try_join_all((0..KEYS).map(increment)).await.unwrap();
    assert_eq!(hosted_and_stored_versions(&leader).await, (1, 2));
    assert_eq!(new.last_hosted_type().as_deref(), Some("counter"));

    new.leave().await;
    for (key, outcome) in futures::future::join_all((0..KEYS).map(increment)).await.into_iter().enumerate() {
        match is_scaled(key) {
            true => assert!(matches!(outcome, Err(EntityError::Load(_))), "{key}: {outcome:?}"),
            false => assert_eq!(outcome, Ok(4), "{key}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_variant_and_a_new_post_reach_the_new_version() {
    let [_leader, old, new] = start_rollout().await;
    assert_eq!(new.entity::<New>("b").send(new::Command::Known).await, Ok(1));
    assert_eq!(new.entity::<New>("b").send(new::Command::Added).await, Ok(2));
    new.entity::<New>("b").send(Scale(Some("a".to_owned()))).await.unwrap();
    pass_seconds(1).await;
    assert_eq!(old.entity::<Old>("a").send(Increment(0)).await, Ok(11));
}

#[tokio::test(start_paused = true)]
async fn handovers_do_not_starve_long_handlers() {
    let [_leader, old, new] = start_rollout().await;
    let slow = try_join_all((0..KEYS).map(|key| old.entity::<Old>(key.to_string()).send(Increment(8))));
    let scale = async {
        loop {
            pass_seconds(1).await;
            try_join_all(["a", "b", "c"].map(|key| new.entity::<New>(key).send(new::Command::Added))).await.unwrap();
        }
    };
    tokio::select! {
        counts = slow => assert_eq!(counts.unwrap(), [1; KEYS]),
        () = scale => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_host_is_needed_until_another_would_serve_at_once() {
    let [leader, old, new] = start_rollout().await;
    drop(leader.add_host::<Old>(3).await);
    pass_seconds(1).await;
    assert!(old.last_hosted_type().is_some() && new.last_hosted_type().is_none());
    pass_seconds(5).await;
    assert_eq!(old.last_hosted_type(), None);
    old.leave().await;
    assert_eq!(new.entity::<New>("a").deadline(Duration::from_secs(1)).send(Increment(0)).await, Ok(2));
    assert!(new.last_hosted_type().is_some());
}
