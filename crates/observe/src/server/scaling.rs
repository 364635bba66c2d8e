//! The cluster's demand for workers, for autoscalers outside of Starling.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use serde::Serialize;

use super::ServerState;
use crate::source::SourceError;

#[derive(Serialize)]
pub(super) struct ScalingView {
    desired_workers: u64,
    desired_threads: u64,
    /// The surplus workers, cheapest to retire first.
    surplus: Vec<SurplusView>,
}

#[derive(Serialize)]
struct SurplusView {
    node: String,
    name: String,
    nbytes: u64,
}

pub(super) async fn scaling(State(server): State<Arc<ServerState>>) -> Result<Json<ScalingView>, SourceError> {
    let demand = server.watcher.source().demand().await?;
    let surplus = demand.surplus().into_iter();
    let surplus = surplus.map(|worker| SurplusView {
        node: worker.node.to_string(),
        name: worker.name.clone(),
        nbytes: worker.nbytes,
    });
    let (desired_workers, desired_threads) = (demand.desired_workers(), demand.threads);
    Ok(Json(ScalingView { desired_workers, desired_threads, surplus: surplus.collect() }))
}
