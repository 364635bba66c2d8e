//! The profiling route.
//!
//! Workers sample only on request, so limiting the duration and concurrency of profiles bounds the overhead.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use starling_actors::Profile;

use super::{ServerState, error_response, with_timeout};
use crate::api::{ProfileView, StackView};

/// The number of profiles that are taken at the same time.
pub(super) const CONCURRENT_PROFILES_MAX: usize = 2;
/// The default length of a profile in seconds.
const DEFAULT_SECONDS: f32 = 5.0;
const SECONDS_MIN: f32 = 0.1;
const SECONDS_MAX: f32 = 15.0;
/// The timeout for a profile and its response, which is shorter than the connection's idle timeout. It allows for a
/// worker loading its program's symbols on the first profile.
const PROFILE_TIMEOUT: Duration = Duration::from_secs(28);

/// The parameters of a profile.
#[derive(Deserialize)]
pub(super) struct ProfileQuery {
    seconds: Option<f32>,
    /// A prefix of a node's id. All workers are sampled without it.
    node: Option<String>,
}

/// Samples the running tasks for some seconds.
pub(super) async fn profile(
    State(server): State<Arc<ServerState>>,
    Query(ProfileQuery { seconds, node }): Query<ProfileQuery>,
) -> Response {
    let seconds = seconds.unwrap_or(DEFAULT_SECONDS);
    if !(SECONDS_MIN..=SECONDS_MAX).contains(&seconds) {
        return error_response(
            StatusCode::BAD_REQUEST,
            format!("a profile takes {SECONDS_MIN} to {SECONDS_MAX} seconds"),
        );
    }
    let source = server.watcher.source();
    let find_node =
        |text: &String| source.status().members.iter().map(|member| member.node).find(|id| id.to_string() == *text);
    let id = node.as_ref().and_then(find_node);
    if node.is_some() && id.is_none() {
        return error_response(StatusCode::NOT_FOUND, "there is no such node: /api/v1/overview lists them");
    }
    let Ok(_permit) = server.profiles.try_acquire() else {
        return error_response(StatusCode::TOO_MANY_REQUESTS, "other profiles are running: try again in a few seconds");
    };
    let response = async {
        match source.profile(id, seconds).await {
            Ok(profile) => Json(view(profile)).into_response(),
            Err(error) => error.into_response(),
        }
    };
    with_timeout(PROFILE_TIMEOUT, response).await
}

fn view(profile: Profile) -> ProfileView {
    let stacks = profile.stacks.into_iter().map(|stack| StackView {
        function: stack.function,
        frames: stack.frames,
        samples: stack.samples,
    });
    ProfileView { samples: profile.samples, stacks: stacks.collect() }
}
