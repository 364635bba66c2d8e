//! Type-erased entity types, which [`entity!`](crate::entity!) defines.

use std::any::Any;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::de::DeserializeOwned;

use crate::codec;
use crate::context::{Context, Invocation};
use crate::entity::{Accepts, Durable, Entity, StoredState};
use crate::error::EntityError;
use crate::idempotency;
use crate::ids::NAME_BYTES_MAX;
use crate::receipts::Outcome;

/// The largest size of an encoded state.
pub(crate) const STATE_BYTES_MAX: usize = 1024 * 1024;

/// An entity in memory.
pub(crate) type Instance = Box<dyn Any + Send>;

/// Runs a handler with an encoded message, or with the name of a reminder. Fails if the handler has not run.
pub(crate) type HandlerFn =
    for<'a> fn(&'a mut Instance, &'a [u8], Invocation) -> BoxFuture<'a, Result<(Outcome, Invocation), EntityError>>;

/// The definition of an entity type.
pub struct EntityType {
    pub(crate) name: &'static str,
    pub(crate) idle_timeout: Duration,
    pub(crate) handler_timeout: Option<Duration>,
    pub(crate) concurrency_max: Option<usize>,
    pub(crate) create: fn() -> Instance,
    /// `None` for a volatile type.
    pub(crate) persistence: Option<Persistence>,
    handlers: &'static [HandlerDef],
}

/// An entity type that is linked into the program.
pub struct Registration(pub &'static EntityType);

inventory::collect!(Registration);

impl EntityType {
    /// Defines the type `E`.
    pub const fn of<E: Entity>(persistence: Option<Persistence>, handlers: &'static [HandlerDef]) -> EntityType {
        assert!(!E::NAME.is_empty() && E::NAME.len() <= NAME_BYTES_MAX, "the NAME of an entity has 1 to 255 bytes");
        assert!(!matches!(E::CONCURRENCY_MAX, Some(0)), "the CONCURRENCY_MAX of an entity is at least 1");
        EntityType {
            name: E::NAME,
            idle_timeout: E::IDLE_TIMEOUT,
            handler_timeout: E::HANDLER_TIMEOUT,
            concurrency_max: E::CONCURRENCY_MAX,
            create: || Box::new(E::default()),
            persistence,
            handlers,
        }
    }

    /// All types of this program.
    pub fn linked() -> Vec<&'static EntityType> {
        inventory::iter::<Registration>().map(|registration| registration.0).collect()
    }

    /// The version of the stored state; 0 for a volatile type.
    pub(crate) fn version(&self) -> u32 {
        self.persistence.as_ref().map_or(0, |persistence| persistence.version)
    }

    pub(crate) fn is_durable(&self) -> bool {
        self.persistence.is_some()
    }

    pub(crate) fn handler(&self, message: &str) -> Result<&'static HandlerDef, EntityError> {
        let message = message.strip_suffix(idempotency::NAME_SUFFIX).unwrap_or(message);
        let found = self.handlers.iter().find(|handler| handler.message == message);
        found.ok_or_else(|| EntityError::UnknownMessage {
            entity: self.name.to_owned(),
            message: message.chars().take(200).collect(),
        })
    }
}

impl fmt::Debug for EntityType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// The handler of one message type.
pub struct HandlerDef {
    pub(crate) message: &'static str,
    pub(crate) run: HandlerFn,
}

impl HandlerDef {
    /// Defines the handler of `E` for `M`.
    pub const fn of<E: Accepts<M>, M: DeserializeOwned + Send>() -> HandlerDef {
        HandlerDef {
            message: E::MESSAGE,
            run: |instance, payload, invocation| {
                Box::pin(async move {
                    let message: M = invocation.run.decode_message(payload)?;
                    let mut context = Context::<E>::new(invocation);
                    let reply = downcast::<E>(instance).handle(message, &mut context).await;
                    let outcome = context.invocation.run.encode_answer(&reply);
                    Ok((outcome, context.invocation))
                })
            },
        }
    }
}

/// The functions of a durable type.
pub struct Persistence {
    pub(crate) version: u32,
    pub(crate) post_retry_timeout: Duration,
    pub(crate) idempotency_key_ttl: Duration,
    /// Encodes a state that was just loaded or created.
    pub(crate) encode: fn(&mut Instance) -> Result<Bytes, String>,
    /// Encodes a state that will be stored, given its previous encoding. Refuses one that would load as another.
    pub(crate) encode_checked: fn(&mut Instance, &[u8]) -> Result<Bytes, String>,
    /// Decodes a state, and migrates that of an earlier version.
    pub(crate) decode: fn(StoredState<'_>) -> Result<Instance, String>,
    pub(crate) remind: HandlerFn,
}

impl Persistence {
    /// Defines the functions of `E`.
    pub const fn of<E: Durable>() -> Persistence {
        assert!(E::VERSION > 0, "the VERSION of an entity starts at 1");
        Persistence {
            version: E::VERSION,
            post_retry_timeout: E::POST_RETRY_TIMEOUT,
            idempotency_key_ttl: E::IDEMPOTENCY_KEY_TTL,
            encode: |instance| codec::encode(downcast::<E>(instance)),
            encode_checked: |instance, previous| codec::encode_checked(downcast::<E>(instance), previous),
            decode: |state| Ok(Box::new(decode_state::<E>(state)?)),
            remind: |instance, name, invocation| {
                Box::pin(async move {
                    let mut context = Context::<E>::new(invocation);
                    downcast::<E>(instance).remind(&String::from_utf8_lossy(name), &mut context).await;
                    Ok((Ok(Bytes::new()), context.invocation))
                })
            },
        }
    }

    /// Returns a new encoding if it differs from `previous`. Fails unless it can be stored and loaded again.
    pub(crate) fn check_change(
        &self,
        encoded: Result<Bytes, String>,
        previous: &[u8],
    ) -> Result<Option<Bytes>, EntityError> {
        let encoded = encoded.map_err(EntityError::StateEncoding)?;
        if encoded == previous {
            return Ok(None);
        }
        if encoded.len() > STATE_BYTES_MAX {
            return Err(EntityError::StateTooLarge { bytes: encoded.len() as u64, max: STATE_BYTES_MAX as u64 });
        }
        (self.decode)(StoredState { version: self.version, bytes: &encoded }).map_err(EntityError::StateEncoding)?;
        Ok(Some(encoded))
    }
}

pub(crate) fn decode_state<E: Durable>(state: StoredState<'_>) -> Result<E, String> {
    let (stored, current) = (state.version, E::VERSION);
    match stored.cmp(&current) {
        std::cmp::Ordering::Equal => codec::decode(state.bytes)
            .map_err(|why| format!("{why}: if the fields have changed, raise VERSION and implement `migrate`")),
        std::cmp::Ordering::Less => {
            E::migrate(state).map_err(|error| format!("`migrate` from version {stored} failed: {error}"))
        }
        std::cmp::Ordering::Greater => {
            Err(format!("it has version {stored}, and this binary knows {current}: start a node with the newer binary"))
        }
    }
}

fn downcast<E: Entity>(instance: &mut Instance) -> &mut E {
    instance.downcast_mut().expect("an instance is used only with the functions of its own type")
}
