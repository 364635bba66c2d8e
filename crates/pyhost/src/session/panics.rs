//! Converts a panic in a request handler into an error, so that the client does not wait forever.

use std::panic::AssertUnwindSafe;

use futures::FutureExt;

use super::replies::Failure;

/// The outcome of `work`, or the failure that describes its panic.
pub(super) async fn catch_panic<T>(work: impl Future<Output = T>) -> Result<T, Failure> {
    AssertUnwindSafe(work).catch_unwind().await.map_err(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
        Failure::other(format!("the request ended in a panic, which is a bug: {}", message.unwrap_or("no message")))
    })
}
