//! The calls to the payment provider. A handler that returns `Err` or times out is retried with the same message id, and
//! the provider applies each `Idempotency-Key` once.
//!
//! | request | effect |
//! |---|---|
//! | `POST /charges` with `reference` and `cents` | charges the card and returns an `id`, or declines it with status 402 |
//! | `POST /cancellations` with `reference` | refunds that reference's charge, and refuses one that arrives later |

use std::sync::Arc;
use std::time::Duration;

use reqwest::{Client, RequestBuilder, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::json;
use starling::entities::{Context, Durable, Entity, Handler};

/// The payment of one order. Its key is its reference at the provider.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Payment {}

impl Entity for Payment {
    const NAME: &str = "payment";
    const HANDLER_TIMEOUT: Option<Duration> = Some(Duration::from_secs(10));
    /// After an outage, all waiting payments would otherwise call the provider at once.
    const CONCURRENCY_MAX: Option<usize> = Some(16);
}

impl Durable for Payment {}

starling::entity!(durable Payment: Charge, Cancel);

#[derive(Serialize, Deserialize)]
pub(crate) struct Charge {
    pub(crate) cents: u32,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(crate) id: String,
}

impl Handler<Charge> for Payment {
    type Reply = Result<Receipt, String>;

    async fn handle(&mut self, Charge { cents }: Charge, context: &mut Context<Payment>) -> Self::Reply {
        let request = prepare_request(context, "charges").json(&json!({ "reference": context.key(), "cents": cents }));
        let response = request.send().await.map_err(describe_error)?;
        if response.status() == StatusCode::PAYMENT_REQUIRED {
            // This failure is final, so the order learns of it without any retry.
            context.fail("the card was declined");
        }
        let response = response.error_for_status().map_err(describe_error)?;
        response.json().await.map_err(describe_error)
    }
}

/// Undoes the charge, if there was one.
#[derive(Serialize, Deserialize)]
pub(crate) struct Cancel;

impl Handler<Cancel> for Payment {
    type Reply = Result<(), String>;

    async fn handle(&mut self, _: Cancel, context: &mut Context<Payment>) -> Self::Reply {
        let request = prepare_request(context, "cancellations").json(&json!({ "reference": context.key() }));
        let response = request.send().await.map_err(describe_error)?;
        response.error_for_status().map_err(describe_error)?;
        Ok(())
    }
}

/// The provider's client and settings, which each node has as a resource.
pub(crate) struct Provider {
    pub(crate) client: Client,
    pub(crate) url: String,
    pub(crate) charge_retry_timeout: Duration,
}

impl Provider {
    pub(crate) fn of<E>(context: &Context<E>) -> Arc<Provider> {
        context.resource().expect("every node starts with a provider")
    }
}

fn prepare_request(context: &Context<Payment>, path: &str) -> RequestBuilder {
    let provider = Provider::of(context);
    let message_id = context.message_id().expect("only a reminder has no id");
    provider.client.post(format!("{}/{path}", provider.url)).header("Idempotency-Key", message_id.to_string())
}

/// Returns the error and its causes as a string, since an answer must be serializable.
fn describe_error(error: reqwest::Error) -> String {
    format!("{:#}", anyhow::Error::new(error))
}
