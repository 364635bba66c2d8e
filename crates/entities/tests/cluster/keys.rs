//! Idempotency keys, and calls that fail on purpose.

use std::time::Duration;

use futures::future::join;
use serde::{Deserialize, Serialize};
use starling_entities::embed::ServiceConfig;
use starling_entities::{
    Context, Durable, Entities, Entity, EntityError, Handler, MessageId, Registered, TestEntities, entity,
};

use crate::network::{Node, pass_seconds};

#[derive(Default, Serialize, Deserialize)]
struct Wallet(u64);

impl Entity for Wallet {
    const NAME: &str = "wallet";
}

impl Durable for Wallet {}

#[derive(Clone, Serialize, Deserialize)]
enum Command {
    Add(u64),
    AddSlowly(u64),
    /// Also posts the amount to the wallet "other".
    AddAndFail(u64),
    AddCommitAndHang(u64),
    Delete,
}

impl Handler<Command> for Wallet {
    type Reply = (u64, Option<MessageId>);

    async fn handle(&mut self, command: Command, context: &mut Context<Wallet>) -> Self::Reply {
        match command {
            Command::Add(amount) => self.0 += amount,
            Command::AddSlowly(amount) => {
                pass_seconds(2).await;
                self.0 += amount;
            }
            Command::AddAndFail(amount) => {
                self.0 += amount;
                context.post(&context.entity::<Wallet>("other"), Command::Add(amount)).unwrap();
                context.fail("no cover");
                assert!(context.commit(self).await.is_err());
            }
            Command::AddCommitAndHang(amount) => {
                self.0 += amount;
                context.commit(self).await.unwrap();
                std::future::pending().await
            }
            Command::Delete => context.delete(),
        }
        (self.0, context.message_id())
    }
}

entity!(durable Wallet: Command);

async fn send(entities: &Entities, key: &str, command: Command) -> Result<u64, EntityError> {
    entities.entity::<Wallet>("ada").idempotency_key(key).send(command).await.map(|(balance, _)| balance)
}

async fn balance(entities: &Entities, wallet: &str) -> u64 {
    entities.entity::<Wallet>(wallet).send(Command::Add(0)).await.unwrap().0
}

#[tokio::test(start_paused = true)]
async fn a_repeat_gets_the_first_answer_while_it_runs_and_after_its_host_is_lost() {
    let leader = Node::leader().await;
    let (first, second) = (leader.add_host::<Wallet>(1).await, leader.add_host::<Wallet>(2).await);
    let pay = |node: &Node, wallet| node.entity::<Wallet>(wallet).idempotency_key("k").send(Command::AddSlowly(5));
    let (answer, repeat) = join(pay(&first, "ada"), pay(&second, "ada")).await;
    assert_eq!((answer.as_ref().unwrap().0, &repeat), (5, &answer));
    drop((first, second));

    let third = leader.add_host::<Wallet>(3).await;
    assert_eq!((&pay(&third, "ada").await, balance(&third, "ada").await), (&answer, 5));
    let (other_balance, other_id) = pay(&third, "bob").await.unwrap();
    assert!(other_balance == 5 && other_id != answer.unwrap().1, "a key belongs to one entity");
}

#[tokio::test(start_paused = true)]
async fn a_key_refuses_another_message_outlives_its_entity_and_expires() {
    let entities = TestEntities::start().await;
    assert_eq!(send(&entities, "k", Command::Add(5)).await, Ok(5));
    assert_eq!(send(&entities, "k", Command::Add(6)).await, Err(EntityError::IdempotencyKeyReused));
    assert!(matches!(send(&entities, "", Command::Add(6)).await, Err(EntityError::Invalid(_))));
    entities.entity::<Wallet>("ada").send(Command::Delete).await.unwrap();
    entities.advance(Duration::from_hours(23)).await;
    assert_eq!((send(&entities, "k", Command::Add(5)).await, balance(&entities, "ada").await), (Ok(5), 0));
    entities.advance(Duration::from_hours(2)).await;
    assert_eq!(send(&entities, "k", Command::Add(6)).await, Ok(6));
    pass_seconds(5).await;
    assert_eq!(send(&entities, "k", Command::Add(6)).await, Ok(6), "the sweep has removed the key's second use");
}

#[tokio::test(start_paused = true)]
async fn at_the_limit_new_keys_are_refused_and_old_ones_stay_until_they_expire() {
    let entities = TestEntities::start().await;
    entities.set_idempotency_limit(1_000);
    let mut stored = 0;
    let error = loop {
        match send(&entities, &stored.to_string(), Command::Add(1)).await {
            Ok(_) => stored += 1,
            Err(error) => break error,
        }
    };
    assert_eq!((error, balance(&entities, "ada").await), (EntityError::IdempotencyKeysFull { max: 1_000 }, stored));
    assert_eq!(send(&entities, "0", Command::Add(1)).await, Ok(1));
    entities.advance(Duration::from_hours(25)).await;
    pass_seconds(5).await;
    assert_eq!(entities.admin().backlog().await.unwrap().idempotency_key_bytes, 0);
    assert_eq!(send(&entities, "new", Command::Add(1)).await, Ok(stored + 1));
}

#[tokio::test(start_paused = true)]
async fn a_failed_call_is_undone_with_its_posts_and_leaves_its_key_unused() {
    let entities = TestEntities::start().await;
    assert_eq!(send(&entities, "k", Command::AddAndFail(5)).await, Err(EntityError::Failed("no cover".to_owned())));
    entities.settle().await;
    assert_eq!((balance(&entities, "ada").await, balance(&entities, "other").await), (0, 0));
    assert_eq!(send(&entities, "k", Command::Add(7)).await, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn a_call_that_has_committed_and_was_lost_is_not_applied_again() {
    let entities = TestEntities::start().await;
    let crash = async {
        pass_seconds(3).await;
        entities.reload();
    };
    let (first, ()) = join(send(&entities, "k", Command::AddCommitAndHang(5)), crash).await;
    assert!(matches!(first, Err(EntityError::Interrupted(_))), "{first:?}");
    assert_eq!((send(&entities, "k", Command::AddCommitAndHang(5)).await, balance(&entities, "ada").await), (first, 5));
}

#[tokio::test(start_paused = true)]
async fn new_features_are_refused_while_a_node_speaks_protocol_15_and_shut_it_out_afterwards() {
    let leader = Node::leader().await;
    let host = leader.add_host::<Wallet>(1).await;
    let caller = || ServiceConfig { is_host: false, ..ServiceConfig::new(vec![Wallet::definition()]) };
    let old = leader.add_node(2, 15, caller()).await;
    assert_eq!(balance(&old, "ada").await, 0);
    let keyed = send(&host, "k", Command::Add(5)).await;
    let failed = host.entity::<Wallet>("ada").send(Command::AddAndFail(5)).await.map(|(balance, _)| balance);
    for refusal in [keyed, failed] {
        assert!(matches!(&refusal, Err(EntityError::Unsupported(why)) if why.contains("runs 0.5.0")), "{refusal:?}");
    }
    assert!(host.changes::<Wallet>("sql").await.unwrap_err().to_string().contains("runs 0.5.0"));
    assert_eq!(balance(&host, "ada").await, 0);

    drop(old);
    pass_seconds(1).await;
    assert_eq!(send(&host, "k", Command::Add(5)).await, Ok(5));
    let old = leader.add_node(2, 15, caller()).await;
    assert!(matches!(old.entity::<Wallet>("ada").send(Command::Add(1)).await, Err(EntityError::Unavailable(_))));
}
