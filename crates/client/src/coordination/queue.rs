//! Distributed FIFO queues: [`Queue`].

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use starling_core::coordination::{Ask, Change, Outcome, Read, VALUE_BYTES_MAX};
use starling_runtime::value::{CodecError, Data, Encoded};

use super::CoordinationError;
use crate::cluster::Cluster;

/// A cluster-wide FIFO queue: [`Cluster::queue`]. Each value is delivered once. Getting a value as another type than
/// it was put is an error.
pub struct Queue<T> {
    cluster: Cluster,
    name: String,
    maxsize: u64,
    values: PhantomData<fn(T) -> T>,
}

/// The most bytes that the length of a part of an [`Encoded`] takes, in a value within the limit.
const LENGTH_BYTES_MAX: usize = 3;

/// Encodes a value together with its buffers and the layout of its type.
pub(super) fn encode<T: Data>(value: &T) -> Result<Bytes, CoordinationError> {
    let encoded = Encoded::checked::<T, T>(value)?;
    let length_bytes = LENGTH_BYTES_MAX * (encoded.buffers.len() + 2);
    let encoded = encoded.with_full_layout::<T>(VALUE_BYTES_MAX.saturating_sub(length_bytes));
    let bytes = postcard::to_stdvec(&encoded)
        .map_err(|source| CodecError::Encode { type_name: std::any::type_name::<T>(), source })?;
    Ok(bytes.into())
}

pub(super) fn decode<T: Data>(bytes: &Bytes) -> Result<T, CoordinationError> {
    let encoded: Encoded = postcard::from_bytes(bytes).map_err(|source| CodecError::Decode {
        type_name: std::any::type_name::<T>(),
        nbytes: bytes.len() as u64,
        source,
    })?;
    Ok(encoded.decode()?)
}

impl<T: Data> Queue<T> {
    pub(crate) fn new(cluster: Cluster, name: String, maxsize: u64) -> Queue<T> {
        Queue { cluster, name, maxsize, values: PhantomData }
    }

    /// Adds a value at the end, as soon as the queue has fewer than `maxsize` values. When this returns, the value is
    /// in the queue.
    ///
    /// # Errors
    /// [`Refused::TooLarge`](super::Refused::TooLarge) if the value has more than 1 MiB.
    /// [`Refused::OutOfRoom`](super::Refused::OutOfRoom) if all queues and variables together have 64 MiB. Otherwise
    /// another [`CoordinationError`].
    pub async fn put(&self, value: &T) -> Result<(), CoordinationError> {
        self.put_within(value, None).await.map(drop)
    }

    /// Adds a value if the queue is not full, and nobody else waits to add one. Returns whether it did.
    ///
    /// # Errors
    /// See [`Queue::put`].
    pub async fn try_put(&self, value: &T) -> Result<bool, CoordinationError> {
        self.put_within(value, Some(Duration::ZERO)).await
    }

    /// Like [`Queue::put`], with a timeout. Returns whether the value was added. Takes longer if the scheduler is
    /// lost in the meantime.
    ///
    /// # Errors
    /// See [`Queue::put`].
    pub async fn put_timeout(&self, value: &T, timeout: Duration) -> Result<bool, CoordinationError> {
        self.put_within(value, Some(timeout)).await
    }

    async fn put_within(&self, value: &T, timeout: Option<Duration>) -> Result<bool, CoordinationError> {
        let change = Change::Put { queue: self.name.clone(), maxsize: self.maxsize, value: encode(value)? };
        Ok(self.cluster.coordination()?.ask(Ask::Change(change), timeout).await? == Outcome::Done)
    }

    /// Removes the first value, waiting until there is one. If this future is dropped, the value stays at the front of
    /// the queue, unless the client dies at that moment.
    ///
    /// # Errors
    /// Any [`CoordinationError`]. A value that is not a `T` stays at the front of the queue, for a reader that has its
    /// type. [`Queue::discard_first`] removes it.
    pub async fn get(&self) -> Result<T, CoordinationError> {
        loop {
            if let Some(value) = self.get_within(None).await? {
                return Ok(value);
            }
        }
    }

    /// Takes the first value out if there is one, and nobody else waits for one.
    ///
    /// # Errors
    /// See [`Queue::get`].
    pub async fn try_get(&self) -> Result<Option<T>, CoordinationError> {
        self.get_within(Some(Duration::ZERO)).await
    }

    /// Like [`Queue::get`], with a timeout. `None` on timeout. Takes longer if the scheduler is lost
    /// in the meantime.
    ///
    /// # Errors
    /// See [`Queue::get`].
    pub async fn get_timeout(&self, timeout: Duration) -> Result<Option<T>, CoordinationError> {
        self.get_within(Some(timeout)).await
    }

    async fn get_within(&self, timeout: Option<Duration>) -> Result<Option<T>, CoordinationError> {
        let get = Change::Get { queue: self.name.clone() };
        let session = self.cluster.coordination()?;
        let Outcome::Value(value) = session.ask(Ask::Change(get), timeout).await? else { return Ok(None) };
        let decoded = decode(&value);
        if decoded.is_err() {
            // Unlike a request, this is not cancelled if the future is dropped.
            session.send_one_way(Change::PutBack { queue: self.name.clone(), value });
            // The program may end at this error, so a round trip makes sure that the value has arrived.
            self.len().await?;
        }
        decoded.map(Some)
    }

    /// Removes the first value without decoding it, unless somebody waits for one. Returns whether it did.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn discard_first(&self) -> Result<bool, CoordinationError> {
        let get = Ask::Change(Change::Get { queue: self.name.clone() });
        Ok(matches!(self.cluster.coordination()?.ask(get, Some(Duration::ZERO)).await?, Outcome::Value(_)))
    }

    /// The number of values in the queue.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn len(&self) -> Result<u64, CoordinationError> {
        let len = Ask::Read(Read::Len(self.name.clone()));
        Ok(count(&self.cluster.coordination()?.ask(len, None).await?))
    }

    /// Returns whether the queue is empty.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn is_empty(&self) -> Result<bool, CoordinationError> {
        Ok(self.len().await? == 0)
    }

    /// Removes all values, and returns their number.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn clear(&self) -> Result<u64, CoordinationError> {
        let clear = Ask::Change(Change::ClearQueue(self.name.clone()));
        Ok(count(&self.cluster.coordination()?.ask(clear, None).await?))
    }
}

pub(super) fn count(outcome: &Outcome) -> u64 {
    if let Outcome::Count(count) = outcome { *count } else { 0 }
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Queue<T> {
        Queue { cluster: self.cluster.clone(), name: self.name.clone(), maxsize: self.maxsize, values: PhantomData }
    }
}

impl<T> fmt::Debug for Queue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Queue({:?})", self.name)
    }
}
