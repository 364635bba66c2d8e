//! Messages whose fields differ between the programs of their sender and of their host.

use serde::{Deserialize, Serialize};
use starling_entities::{Context, Durable, Entity, EntityError, Handler, entity};

use crate::network::{Node, pass_seconds};

/// A program with this `VERSION`, whose message `Bill` has a discount or not.
macro_rules! program {
    ($module:ident, $version:literal $(, $discount:ident)?) => {
        mod $module {
            use super::*;

            #[derive(Default, Serialize, Deserialize)]
            pub(super) struct Invoice(u64);

            impl Entity for Invoice {
                const NAME: &str = "invoice";
            }

            impl Durable for Invoice {
                const VERSION: u32 = $version;
            }

            #[derive(Serialize, Deserialize)]
            pub(super) struct Bill {
                pub(super) cents: u64,
                $(
                    #[serde(default)]
                    pub(super) $discount: u64,
                )?
            }

            impl Handler<Bill> for Invoice {
                type Reply = (u32, u64);

                async fn handle(&mut self, bill: Bill, _: &mut Context<Invoice>) -> (u32, u64) {
                    self.0 += bill.cents $(- bill.$discount)?;
                    ($version, self.0)
                }
            }

            entity!(durable Invoice: Bill);
        }
    };
}

program!(first, 1);
program!(unversioned, 1, discount);
program!(second, 2, discount);
program!(third, 3);

#[tokio::test(start_paused = true)]
async fn a_new_field_moves_the_entity_only_if_it_lacks_its_default() {
    let leader = Node::leader().await;
    let (old, new) = (leader.add_host::<first::Invoice>(1).await, leader.add_host::<second::Invoice>(2).await);
    let bill = |key, discount| new.entity::<second::Invoice>(key).send(second::Bill { cents: 1_000, discount });
    assert_eq!((bill("plain", 0).await, bill("reduced", 300).await), (Ok((1, 1_000)), Ok((2, 700))));
    new.leave().await;
    assert_eq!(old.entity::<first::Invoice>("plain").send(first::Bill { cents: 1 }).await, Ok((1, 1_001)));
}

#[tokio::test(start_paused = true)]
async fn a_new_field_without_a_new_version_is_refused_by_name() {
    let leader = Node::leader().await;
    let (_old, new) = (leader.add_host::<first::Invoice>(1).await, leader.add_host::<unversioned::Invoice>(2).await);
    let mut refused = 0;
    for key in 0..20 {
        let invoice = new.entity::<unversioned::Invoice>(key.to_string());
        match invoice.send(unversioned::Bill { cents: 1_000, discount: 300 }).await {
            Err(EntityError::Message(why)) if why.contains("discount") => refused += 1,
            answer => assert_eq!(answer, Ok((1, 700))),
        }
    }
    assert!((1..20).contains(&refused), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn a_later_version_ignores_the_field_that_it_has_removed() {
    let leader = Node::leader().await;
    let (old, _new) = (leader.add_host::<second::Invoice>(1).await, leader.add_host::<third::Invoice>(2).await);
    leader.admin().accept_version("invoice", 3).await.unwrap();
    pass_seconds(1).await;
    let invoice = old.entity::<second::Invoice>("a");
    assert_eq!(invoice.send(second::Bill { cents: 1_000, discount: 300 }).await, Ok((3, 1_000)));
}

#[tokio::test(start_paused = true)]
async fn a_repeat_from_a_program_with_an_added_default_is_the_same_message() {
    let leader = Node::leader().await;
    let (old, new) = (leader.add_host::<first::Invoice>(1).await, leader.add_host::<second::Invoice>(2).await);
    let answer = old.entity::<first::Invoice>("a").idempotency_key("k").send(first::Bill { cents: 5 }).await;
    let keyed = new.entity::<second::Invoice>("a").idempotency_key("k");
    assert_eq!((answer, keyed.send(second::Bill { cents: 5, discount: 0 }).await), (Ok((1, 5)), Ok((1, 5))));
    assert_eq!(keyed.send(second::Bill { cents: 5, discount: 1 }).await, Err(EntityError::IdempotencyKeyReused));
}
