//! The HTTP routes. After status 503 or a lost answer, a client repeats its request with the same key, on any node.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures::TryStreamExt;
use serde::Serialize;
use starling::entities::{Entities, EntityError};
use starling::{Node, NodeHandle};

use crate::model::{Order, OrderRequest, Place};
use crate::order::{Conflict, Delete, Get, Status};

type HttpError = (StatusCode, String);

pub(crate) fn create_router(node: &Node) -> Router {
    let probes = Router::new()
        .route("/ready", get(async |State(node): State<NodeHandle>| node.check_ready().map_err(unavailable)))
        .route(
            "/safe-to-stop",
            get(async |State(node): State<NodeHandle>| node.check_safe_to_stop().map_err(unavailable)),
        )
        .with_state(node.handle());
    Router::new()
        .route("/orders/{id}", post(place_order).get(get_order).delete(delete_order))
        .route("/report", get(report_totals))
        .with_state(node.entities().clone())
        .merge(probes)
}

/// Answers once the order is stored. A repeat gets the first answer, even if the order has been paid since.
async fn place_order(
    State(entities): State<Entities>,
    Path(id): Path<String>,
    headers: HeaderMap,
    Json(request): Json<OrderRequest>,
) -> Result<(StatusCode, Json<Order>), HttpError> {
    let Some(key) = headers.get("Idempotency-Key").and_then(|key| key.to_str().ok()) else {
        return Err((StatusCode::BAD_REQUEST, "the header Idempotency-Key is missing".to_owned()));
    };
    let answer = entities.entity::<Order>(id).idempotency_key(key).send(Place::from(request)).await;
    let order = answer.map_err(entity_error)?.map_err(conflict)?;
    Ok((StatusCode::ACCEPTED, Json(order)))
}

async fn get_order(State(entities): State<Entities>, Path(id): Path<String>) -> Result<Json<Order>, HttpError> {
    let order = entities.entity::<Order>(id).send(Get).await.map_err(entity_error)?;
    order.map(Json).ok_or_else(|| (StatusCode::NOT_FOUND, "the order does not exist".to_owned()))
}

async fn delete_order(State(entities): State<Entities>, Path(id): Path<String>) -> Result<StatusCode, HttpError> {
    entities.entity::<Order>(id).send(Delete).await.map_err(entity_error)?.map_err(conflict)?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Default, Serialize)]
struct Total {
    orders: u64,
    cents: u64,
}

/// Adds up the orders of each status, without activating them. During a deploy, this fails on an old process once an order
/// has the new version.
async fn report_totals(State(entities): State<Entities>) -> Result<Json<BTreeMap<Status, Total>>, HttpError> {
    let mut totals = BTreeMap::<Status, Total>::new();
    let mut orders = entities.scan::<Order>();
    while let Some((_, order)) = orders.try_next().await.map_err(unavailable)? {
        let total = totals.entry(order.status).or_default();
        total.orders += 1;
        total.cents += u64::from(order.cents);
    }
    Ok(Json(totals))
}

fn entity_error(error: EntityError) -> HttpError {
    let status = match error {
        // The id or the key is empty or too long.
        EntityError::Invalid(_) => StatusCode::BAD_REQUEST,
        EntityError::IdempotencyKeyReused => StatusCode::UNPROCESSABLE_ENTITY,
        // Nothing has changed, and a retry may succeed.
        EntityError::Failed(_)
        | EntityError::Unavailable(_)
        | EntityError::Full
        | EntityError::DiskFull(_)
        | EntityError::IdempotencyKeysFull { .. } => StatusCode::SERVICE_UNAVAILABLE,
        // The message may have been applied, but the key makes a retry safe.
        EntityError::Deadline { .. } | EntityError::Uncertain(_) | EntityError::Closed => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, error.to_string())
}

fn conflict(Conflict(reason): Conflict) -> HttpError {
    (StatusCode::CONFLICT, reason)
}

fn unavailable(error: impl ToString) -> HttpError {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}
