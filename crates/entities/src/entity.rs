//! The traits that a program implements for an entity, and the macro that registers it.

use std::error::Error;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec;
use crate::context::Context;
use crate::envelope::EncodedMessage;
use crate::registry::EntityType;

type BoxError = Box<dyn Error + Send + Sync>;

/// A type with one actor for each key. An entity always exists: its first message activates it, and it starts as
/// [`Default::default`], which should be deterministic.
///
/// Register the type with [`entity!`](crate::entity!).
#[doc(alias("grain", "virtual actor"))]
pub trait Entity: Default + Send + 'static {
    /// The name of the type in the cluster and in stored data. Keep it when the Rust type is renamed.
    const NAME: &'static str;
    /// The time without messages after which the entity is removed from memory.
    const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
    /// The time after which a handler is cancelled at its next `await`, and fails with
    /// [`EntityError::TimedOut`](crate::EntityError::TimedOut). Without a limit, a stuck handler is only logged.
    const HANDLER_TIMEOUT: Option<Duration> = None;
    /// The largest number of handlers of this type that run at a time on each node. A handler does not count while it
    /// waits for an entity. The wait for a turn does not count toward [`HANDLER_TIMEOUT`](Entity::HANDLER_TIMEOUT).
    const CONCURRENCY_MAX: Option<usize> = None;
}

/// An entity whose serialized fields are stored. An answer leaves only once a quorum of the voters has the state behind
/// it on disk.
pub trait Durable: Entity + Serialize + DeserializeOwned {
    /// The version of the stored state, from 1. Raise it when fields change their type or meaning, for a new message or
    /// enum variant, and when a message gains or loses a field. Within a version, a program keeps the fields of a state that
    /// it does not know.
    const VERSION: u32 = 1;
    /// The time for which a post to this type is retried after its handler has returned `Err`, has panicked, has timed
    /// out, has overfilled the state, or has [asked for that](Context::retry_post). It then becomes a [dead letter](crate::DeadLetter); with zero, at once.
    const POST_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
    /// The time for which an [idempotency key](crate::EntityRef::idempotency_key) is kept after its message was applied.
    const IDEMPOTENCY_KEY_TTL: Duration = Duration::from_hours(24);

    /// Converts the state of an earlier [version](Durable::VERSION). By default, it is decoded as the current type,
    /// which suffices for new fields with `#[serde(default)]`.
    ///
    /// # Errors
    /// An error fails the entity's messages with [`EntityError::Load`](crate::EntityError::Load), and leaves the stored
    /// state as it is.
    fn migrate(state: StoredState<'_>) -> Result<Self, BoxError> {
        state.decode()
    }

    /// Handles a due [reminder](Context::remind_after). If it panics, it is repeated after 10 seconds, or after its
    /// period if that is shorter. A periodic reminder keeps its schedule.
    fn remind(&mut self, name: &str, context: &mut Context<Self>) -> impl Future<Output = ()> + Send {
        let _ = (name, context);
        async {}
    }
}

/// Handles messages of type `M`, one at a time for each key, even across `await`.
pub trait Handler<M>: Entity {
    /// The answer to the sender.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// Handles a message. It must not block its thread. After a panic, a durable entity continues with its state from
    /// before the message, and a volatile one with its default.
    ///
    /// If the entity moves to another node first, the future is dropped, and the message is handled there. So effects
    /// outside of `self` may be repeated, and may outlast a change that is never stored. [`Context::post`] and
    /// [`Context::commit`] tie them to the state.
    fn handle(&mut self, message: M, context: &mut Context<Self>) -> impl Future<Output = Self::Reply> + Send;
}

/// An entity type that [`entity!`](crate::entity!) has registered.
#[diagnostic::on_unimplemented(note = "register it: `starling::entity!(durable {Self}: FirstMessage, SecondMessage);`")]
pub trait Registered: Entity {
    #[doc(hidden)]
    fn definition() -> &'static EntityType;
}

/// An entity type for which [`entity!`](crate::entity!) lists the message `M`.
#[diagnostic::on_unimplemented(note = "add `{M}` to the messages in `starling::entity!(.. {Self}: ..)`")]
pub trait Accepts<M>: Handler<M> + Registered {
    #[doc(hidden)]
    const MESSAGE: &'static str;

    /// Encodes a message, and refuses one that the entity would read as another.
    #[doc(hidden)]
    fn encode_message(message: &M) -> Result<EncodedMessage, String>
    where
        M: Serialize;
}

/// The stored state of an earlier version, for [`Durable::migrate`].
#[derive(Clone, Copy, Debug)]
pub struct StoredState<'a> {
    pub(crate) version: u32,
    pub(crate) bytes: &'a [u8],
}

impl StoredState<'_> {
    /// The [version](Durable::VERSION) that stored it.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Decodes the state as a type with the fields of that version.
    ///
    /// # Errors
    /// If the names or types of the fields do not match.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, BoxError> {
        Ok(codec::decode(self.bytes)?)
    }
}

/// Registers an entity type and its messages: `entity!(durable Cart: Add, List)`, or `entity!(volatile Room: Join)` for
/// a type without stored state.
///
/// Between nodes, a message is identified by its name as it is spelled here.
#[macro_export]
macro_rules! entity {
    (durable $entity:ty: $($message:ty),+ $(,)?) => {
        $crate::entity!(@register $entity, Some($crate::embed::Persistence::of::<$entity>()), $($message),+);
    };
    (volatile $entity:ty: $($message:ty),+ $(,)?) => {
        $crate::entity!(@register $entity, None, $($message),+);
    };
    (@register $entity:ty, $persistence:expr, $($message:ty),+) => {
        const _: () = {
            static DEFINITION: $crate::embed::EntityType = $crate::embed::EntityType::of::<$entity>(
                $persistence,
                &[$($crate::embed::HandlerDef::of::<$entity, $message>()),+],
            );

            impl $crate::Registered for $entity {
                fn definition() -> &'static $crate::embed::EntityType {
                    &DEFINITION
                }
            }

            $(impl $crate::Accepts<$message> for $entity {
                const MESSAGE: &'static str = ::core::stringify!($message);

                fn encode_message(
                    message: &$message,
                ) -> ::core::result::Result<$crate::embed::EncodedMessage, ::std::string::String>
                where
                    // The lifetime defers the bound, which a message that this program never sends may lack.
                    for<'deferred> $message: $crate::embed::Serialize,
                {
                    $crate::embed::encode_message(&DEFINITION, message)
                }
            })+

            $crate::embed::inventory::submit! { $crate::embed::Registration(&DEFINITION) }
        };
    };
}
