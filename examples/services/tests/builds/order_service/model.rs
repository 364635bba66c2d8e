//! The data of an order in version 2, which adds a note to the request, the message and the state.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use starling::entities::{Durable, Entity};

use crate::order::Status;

/// The state of an order. Its key is the id in the URL.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) status: Status,
    pub(crate) cents: u32,
    pub(crate) placed_at_ms: u64,
    /// The provider's id of the charge, once the order is paid.
    pub(crate) charge_id: Option<String>,
    #[serde(default)]
    note: Option<String>,
}

impl Entity for Order {
    const NAME: &str = "order";
}

impl Durable for Order {
    const VERSION: u32 = 2;
}

impl Order {
    pub(crate) fn new(Place { cents, note }: Place, placed_at_ms: u64) -> Order {
        Order { status: Status::Charging, cents, placed_at_ms, charge_id: None, note }
    }
}

/// The message that places an order.
#[derive(Serialize, Deserialize)]
pub(crate) struct Place {
    cents: u32,
    #[serde(default)]
    note: Option<String>,
}

/// The body of `POST /orders/ID`. During a deploy, an old process must refuse a new field instead of dropping it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct OrderRequest {
    cents: NonZeroU32,
    note: Option<String>,
}

impl From<OrderRequest> for Place {
    fn from(OrderRequest { cents, note }: OrderRequest) -> Place {
        Place { cents: cents.get(), note }
    }
}
