//! Distributed variables: [`Variable`].

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use starling_core::coordination::{Ask, Change, Outcome, Read};
use starling_runtime::value::Data;

use super::CoordinationError;
use super::queue::{decode, encode};
use crate::cluster::Cluster;

/// A cluster-wide variable: [`Cluster::variable`]. Reading it as another type than it was set is an error.
pub struct Variable<T> {
    cluster: Cluster,
    name: String,
    value: PhantomData<fn(T) -> T>,
}

impl<T: Data> Variable<T> {
    pub(crate) fn new(cluster: Cluster, name: String) -> Variable<T> {
        Variable { cluster, name, value: PhantomData }
    }

    /// Sets the value.
    ///
    /// # Errors
    /// [`Refused::TooLarge`](super::Refused::TooLarge) if the value has more than 1 MiB.
    /// [`Refused::OutOfRoom`](super::Refused::OutOfRoom) if all queues and variables together have 64 MiB. Otherwise
    /// another [`CoordinationError`].
    pub async fn set(&self, value: &T) -> Result<(), CoordinationError> {
        let set = Change::SetVariable { name: self.name.clone(), value: encode(value)? };
        self.cluster.coordination()?.ask(Ask::Change(set), None).await.map(drop)
    }

    /// Returns the value, as soon as the variable has one.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn get(&self) -> Result<T, CoordinationError> {
        loop {
            if let Some(value) = self.get_within(None).await? {
                return Ok(value);
            }
        }
    }

    /// Returns the value if the variable has one.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn try_get(&self) -> Result<Option<T>, CoordinationError> {
        self.get_within(Some(Duration::ZERO)).await
    }

    /// Like [`Variable::get`], with a timeout. `None` on timeout. Takes longer if the scheduler is
    /// lost in the meantime.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn get_timeout(&self, timeout: Duration) -> Result<Option<T>, CoordinationError> {
        self.get_within(Some(timeout)).await
    }

    async fn get_within(&self, timeout: Option<Duration>) -> Result<Option<T>, CoordinationError> {
        let read = Ask::Read(Read::Variable(self.name.clone()));
        match self.cluster.coordination()?.ask(read, timeout).await? {
            Outcome::Value(value) => decode(&value).map(Some),
            _ => Ok(None),
        }
    }

    /// Removes the value. Returns whether there was one.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn delete(&self) -> Result<bool, CoordinationError> {
        let delete = Ask::Change(Change::DeleteVariable(self.name.clone()));
        Ok(self.cluster.coordination()?.ask(delete, None).await? == Outcome::Flag(true))
    }
}

impl<T> Clone for Variable<T> {
    fn clone(&self) -> Variable<T> {
        Variable { cluster: self.cluster.clone(), name: self.name.clone(), value: PhantomData }
    }
}

impl<T> fmt::Debug for Variable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Variable({:?})", self.name)
    }
}
