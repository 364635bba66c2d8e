//! The steps of an order. No handler waits for the provider, so an order stays readable while it is charged.
//!
//! ```text
//! Absent --Place--> Charging --receipt--> Paid
//!                      +------failure--> Cancelling --> Cancelled
//! ```

use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use starling::entities::{Context, EntityError, Handler, PostOutcome};

use crate::model::{Order, Place};
use crate::payment::{Cancel, Charge, Payment, Provider, Receipt};

const CANCEL_RETRY_TIMEOUT: Duration = Duration::from_hours(24);

starling::entity!(durable Order: Place, Get, Delete, PostOutcome<Charge, Receipt>, PostOutcome<Cancel>);

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Status {
    /// The order was never placed, or is deleted.
    #[default]
    Absent,
    Charging,
    Paid,
    Cancelling,
    Cancelled,
}

/// A refusal because of the order's status. Like any answer, it is stored with the request's idempotency key.
#[derive(Serialize, Deserialize)]
pub(crate) struct Conflict(pub(crate) String);

impl Handler<Place> for Order {
    type Reply = Result<Order, Conflict>;

    async fn handle(&mut self, place: Place, context: &mut Context<Order>) -> Self::Reply {
        if self.status != Status::Absent {
            return Err(Conflict("the order already exists".to_owned()));
        }
        *self = Order::new(place, context.now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64);

        // The id of a deleted order may be used again, but the reference of its payment must not.
        let payment = context.entity::<Payment>(format!("{}@{}", context.key(), self.placed_at_ms));
        let retry_timeout = Provider::of(context).charge_retry_timeout;
        let charge = context.prepare_post(&payment, Charge { cents: self.cents });
        if let Err(error) = charge.retry_for(retry_timeout).report_outcome::<Receipt>().send() {
            // Unlike an `Err` in the answer, this undoes the order, and lets the client retry with the same key.
            context.fail(error);
        }
        Ok(self.clone())
    }
}

impl Handler<PostOutcome<Charge, Receipt>> for Order {
    type Reply = Result<(), EntityError>;

    async fn handle(&mut self, outcome: PostOutcome<Charge, Receipt>, context: &mut Context<Order>) -> Self::Reply {
        match outcome.result {
            Ok(receipt) => {
                self.status = Status::Paid;
                self.charge_id = Some(receipt.id);
            }
            Err(_) => {
                // The provider may have charged the card although no answer has arrived.
                let payment = context.entity::<Payment>(outcome.key);
                context.prepare_post(&payment, Cancel).retry_for(CANCEL_RETRY_TIMEOUT).report_outcome::<()>().send()?;
                self.status = Status::Cancelling;
            }
        }
        Ok(())
    }
}

impl Handler<PostOutcome<Cancel>> for Order {
    type Reply = ();

    async fn handle(&mut self, outcome: PostOutcome<Cancel>, _: &mut Context<Order>) {
        match outcome.result {
            Ok(()) => self.status = Status::Cancelled,
            Err(error) => tracing::error!(reference = outcome.key, %error, "a payment must be cancelled by hand"),
        }
    }
}

/// Returns the order, if it exists.
#[derive(Serialize, Deserialize)]
pub(crate) struct Get;

impl Handler<Get> for Order {
    type Reply = Option<Order>;

    async fn handle(&mut self, _: Get, _: &mut Context<Order>) -> Option<Order> {
        (self.status != Status::Absent).then(|| self.clone())
    }
}

/// Deletes a finished order.
#[derive(Serialize, Deserialize)]
pub(crate) struct Delete;

impl Handler<Delete> for Order {
    type Reply = Result<(), Conflict>;

    async fn handle(&mut self, _: Delete, context: &mut Context<Order>) -> Self::Reply {
        if matches!(self.status, Status::Charging | Status::Cancelling) {
            return Err(Conflict("the payment is in progress".to_owned()));
        }
        context.delete();
        Ok(())
    }
}
