//! `scatter`. The client retains as many values as fit its budget, and resends them if their workers are lost. The
//! other values are replicated to a second worker.

use std::sync::Arc;
use std::time::Duration;

use starling_runtime::memory::SystemLimits;

use super::lineage::{Lineage, RetainedValue, RetentionBudget};
use super::options::Request;
use super::replies::{Completions, Failure, Reply};
use super::{ClientLocation, Output, OutputState, Session};
use crate::error::HostError;
use crate::frame::Frame;
use crate::task;

/// The budget for retained values is the program's memory divided by this.
const BUDGET_DIVISOR: u64 = 8;
/// The environment variable that overrides the budget, in bytes.
const BUDGET_ENV: &str = "STARLING_CLIENT_KEEPS_BYTES";
/// The maximum size of a value that goes through the scheduler as a task argument.
const DURABLE_BYTES_MAX: usize = 1024 * 1024;
/// From this size on, a value is broadcast in rounds, in each of which every holder sends one copy.
const ROUNDS_BYTES_MIN: usize = 4 * 1024 * 1024;
/// The interval for polling whether the scheduler knows a holder of a value.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);

impl ClientLocation {
    pub(super) fn budget(self) -> Arc<RetentionBudget> {
        let configured = || std::env::var(BUDGET_ENV).ok()?.parse().ok();
        let default_budget = || SystemLimits::read().of_each(1).map_or(0, |(nbytes, _)| nbytes / BUDGET_DIVISOR);
        RetentionBudget::new(if self == ClientLocation::OwnProcess {
            configured().unwrap_or_else(default_budget)
        } else {
            0
        })
    }
}

impl Session {
    pub(super) fn scatter(&self, frame: Frame) -> Result<(), HostError> {
        let number = frame.number;
        let Request { options, value, .. } = Request::read(frame.body, frame.descriptor)?.resolve_workers(self);
        let (cluster, replies) = (self.cluster(), self.replies.clone());
        if options.as_ref().is_ok_and(|options| options.durable) && value.nbytes() <= DURABLE_BYTES_MAX {
            let future = cluster.submit_with_listener(
                task::returning(value),
                Arc::<Completions>::clone(&self.completions),
                number,
            );
            self.register_output(number, Output::of(OutputState::Submitted(future)));
            return Ok(());
        }
        let is_large = value.nbytes() >= ROUNDS_BYTES_MIN;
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
        let retained = RetainedValue::new(value, &self.budget);
        let lineage = Some(Lineage::of_value(Arc::clone(&retained)));
        self.register_output(number, Output { state: OutputState::Submitted(future.clone()), lineage, watcher: None });
        let needs_copy = !retained.is_retained() && self.location != ClientLocation::WithWorkers;
        // This continues after a release, since tasks may need the value.
        self.runtime.spawn(async move {
            if let Err(error) = future.wait().await {
                return drop(replies.send(Reply::Failed { number, failure: (&error).into() }).await);
            }
            // If replication fails now, the scheduler repairs it later.
            if options.copies_to_all() {
                let mut copies = 2_u32;
                while is_large && cluster.replicate([&future], copies).await.is_ok_and(|added| added > 0) {
                    copies = copies.saturating_mul(2);
                }
                let _ = cluster.replicate([&future], u32::MAX).await;
            }
            let _ = replies.send(Reply::Ended { number }).await;
            if needs_copy && options.may_be_copied() {
                let _ = cluster.replicate([&future], 2).await;
            }
            if !retained.is_retained() {
                // If the worker was retired meanwhile, the scheduler requests the value again.
                while cluster.who_has([&future]).await.is_ok_and(|holders| holders.is_empty())
                    && future.wait().await.is_ok()
                {
                    tokio::time::sleep(CONFIRM_INTERVAL).await;
                }
                retained.value.give_up();
            }
        });
        Ok(())
    }
}
