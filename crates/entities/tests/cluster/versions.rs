//! Programs with different versions of an entity, one after the other on one quorum.

use serde::{Deserialize, Serialize};
use starling_entities::{Accepts, Context, Durable, Entity, EntityError, Handler, StoredState, entity};

use crate::network::Node;

#[derive(Serialize, Deserialize)]
struct Deposit(u64);

/// Defines a version of the entity "account", whose only field is its balance.
macro_rules! account {
    ($name:ident { $(#[$attribute:meta])? $field:ident }, { $($durable:tt)* }) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name {
            $(#[$attribute])?
            $field: u64,
        }

        impl Entity for $name {
            const NAME: &str = "account";
        }

        impl Durable for $name { $($durable)* }

        impl Handler<Deposit> for $name {
            type Reply = u64;

            async fn handle(&mut self, Deposit(amount): Deposit, _: &mut Context<$name>) -> u64 {
                self.$field += amount;
                self.$field
            }
        }

        entity!(durable $name: Deposit);
    };
}

account!(InEuros { euros }, {});
account!(RenamedByMistake { cents }, {});
account!(
    InPoints {
        #[serde(default)]
        points
    },
    {}
);
account!(
    Renamed {
        #[serde(alias = "euros")]
        points
    },
    {}
);
account!(WithoutMigration { cents }, {
    const VERSION: u32 = 2;
});
account!(InCents { cents }, {
    const VERSION: u32 = 2;

    fn migrate(state: StoredState<'_>) -> Result<InCents, Box<dyn std::error::Error + Send + Sync>> {
        assert_eq!(state.version(), 1);
        Ok(InCents { cents: state.decode::<InEuros>()?.euros * 100 })
    }
});

impl Node {
    /// Runs a program with the type `E` for one deposit.
    async fn deposit<E: Accepts<Deposit, Reply = u64>>(&self, amount: u64) -> Result<u64, String> {
        let host = self.add_host::<E>(1).await;
        let outcome = host.entity::<E>("ada").send(Deposit(amount)).await;
        outcome.map_err(|error| match error {
            EntityError::Load(reason) => reason,
            error => panic!("{error}"),
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_is_migrated_or_refused_but_never_reset() {
    let leader = Node::leader().await;
    assert_eq!(leader.deposit::<InEuros>(7).await, Ok(7));
    assert_eq!(
        leader.deposit::<RenamedByMistake>(1).await.unwrap_err(),
        "account \"ada\": missing field `cents`: if the fields have changed, raise VERSION and implement `migrate`"
    );
    assert!(leader.deposit::<WithoutMigration>(1).await.unwrap_err().contains("`migrate` from version 1 failed"));
    assert_eq!(leader.deposit::<InCents>(0).await, Ok(700));
    assert!(leader.deposit::<InEuros>(1).await.unwrap_err().contains("it has version 2, and this binary knows 1"));
    assert_eq!(leader.deposit::<InCents>(1).await, Ok(701));
}

#[tokio::test(start_paused = true)]
async fn a_program_keeps_the_fields_that_it_does_not_know_unless_they_are_in_the_way() {
    let leader = Node::leader().await;
    for round in 1..3 {
        assert_eq!(leader.deposit::<InEuros>(7).await, Ok(7 * round));
        assert_eq!(leader.deposit::<InPoints>(1).await, Ok(round));
    }
    assert_eq!(leader.deposit::<Renamed>(1).await, Ok(3));
}
