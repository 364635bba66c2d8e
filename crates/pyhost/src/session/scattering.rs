//! Values that the client puts on workers. It keeps as many as fit its budget, and sends them again when their workers
//! are lost. The others get a second copy.

use std::sync::Arc;
use std::time::Duration;

use starling_runtime::memory::SystemLimits;

use super::lineage::{Budget, KeptValue, Lineage};
use super::options::Request;
use super::replies::{Ends, Failure, Reply};
use super::{Output, OutputState, Session, Whereabouts};
use crate::error::HostError;
use crate::frame::Frame;
use crate::task;

/// The divisor of the program's memory that gives the size of the values that it keeps.
const KEPT_PART: u64 = 8;
/// The variable that sets this size in bytes instead.
const KEPT_BYTES: &str = "STARLING_CLIENT_KEEPS_BYTES";
/// The size up to which a value may pass the scheduler, as the argument of a task.
const DURABLE_BYTES_MAX: usize = 1024 * 1024;
/// The time between two questions whether the scheduler knows a holder of a value.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);

impl Whereabouts {
    pub(super) fn budget(self) -> Arc<Budget> {
        let given = || std::env::var(KEPT_BYTES).ok()?.parse().ok();
        let share = || SystemLimits::read().of_each(1).map_or(0, |(nbytes, _)| nbytes / KEPT_PART);
        Budget::new(if self == Whereabouts::Apart { given().unwrap_or_else(share) } else { 0 })
    }
}

impl Session {
    pub(super) fn scatter(&self, frame: Frame) -> Result<(), HostError> {
        let number = frame.number;
        let Request { options, value, .. } = Request::read(frame.body, frame.descriptor)?.resolve_workers(self);
        let (cluster, replies) = (self.cluster(), self.replies.clone());
        if options.as_ref().is_ok_and(|options| options.durable) && value.nbytes() <= DURABLE_BYTES_MAX {
            let future = cluster.submit_heard(task::returning(value), Arc::<Ends>::clone(&self.ends), number);
            self.keep(number, Output::of(OutputState::Submitted(future)));
            return Ok(());
        }
        let scattered = options.and_then(|options| {
            let scattered = cluster.scatter_resendable(&value, options.for_scatter());
            Ok((scattered.map_err(|error| Failure::from(&error))?, options))
        });
        let ((future, value), options) = match scattered {
            Ok(scattered) => scattered,
            Err(failure) => {
                self.refuse(number, failure);
                return Ok(());
            }
        };
        let kept = KeptValue::new(value, &self.budget);
        let lineage = Some(Lineage::of_value(Arc::clone(&kept)));
        self.keep(number, Output { state: OutputState::Submitted(future.clone()), lineage, watch: None });
        let needs_copy = !kept.stays() && self.whereabouts != Whereabouts::WithWorkers;
        // This goes on after a release, since tasks may need the value.
        self.runtime.spawn(async move {
            if let Err(error) = future.wait().await {
                return drop(replies.send(Reply::Failed { number, failure: (&error).into() }).await);
            }
            // Copies that fail now are made later, when the scheduler looks after them.
            if options.copies_to_all() {
                let _ = cluster.replicate([&future], u32::MAX).await;
            }
            let _ = replies.send(Reply::Ended { number }).await;
            if needs_copy && options.may_be_copied() {
                let _ = cluster.replicate([&future], 2).await;
            }
            if !kept.stays() {
                // If the worker was let go meanwhile, the scheduler asks for the value again.
                while cluster.who_has([&future]).await.is_ok_and(|held| held.is_empty()) && future.wait().await.is_ok()
                {
                    tokio::time::sleep(CONFIRM_INTERVAL).await;
                }
                kept.value.give_up();
            }
        });
        Ok(())
    }
}
