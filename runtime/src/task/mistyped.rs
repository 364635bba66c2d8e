//! Futures that were requested by a name, with another type than their task returns.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use starling_core::ids::TaskId;

use super::future::{ClientError, Future, FutureStatus, ResultSource};
use crate::value::{CodecError, Value};

impl<T> Future<T> {
    /// A future of the same task that can be waited for and cancelled, but gives this error in place of its result,
    /// and as an argument.
    #[doc(hidden)]
    pub fn mistyped(self, error: CodecError) -> Future<T> {
        Future::new(self.task(), Arc::new(Mistyped { future: self.untyped(), error }))
    }
}

struct Mistyped {
    future: Future<Value>,
    error: CodecError,
}

impl ResultSource for Mistyped {
    /// The inner future releases the task when it is dropped.
    fn release(&self, _: TaskId) {}

    fn cancel(&self, _: TaskId) {
        self.future.cancel();
    }

    fn result(&self, _: TaskId) -> BoxFuture<'static, Result<Value, ClientError>> {
        std::future::ready(Err(self.error.clone().into())).boxed()
    }

    fn finished(&self, _: TaskId) -> BoxFuture<'static, Result<(), ClientError>> {
        let future = self.future.clone();
        async move { future.wait().await }.boxed()
    }

    fn accepted(&self, _: TaskId) -> BoxFuture<'static, Result<(), ClientError>> {
        let future = self.future.clone();
        async move { future.await.map(drop) }.boxed()
    }

    fn status(&self, _: TaskId) -> FutureStatus {
        self.future.status()
    }

    fn type_error(&self) -> Option<&CodecError> {
        Some(&self.error)
    }
}
