//! The request handlers of the main routes.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::header::{CONTENT_TYPE, HeaderValue, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use starling_actors::ActorStatus;
use starling_core::explain::Why;
use starling_core::ids::{JobId, TaskId};
use starling_core::query::NbytesOf;
use starling_core::task_state::TaskState;
use tokio::time::timeout;

use super::{ServerState, error_response};
use crate::actor_series;
use crate::actors::{self, ActorMetricsView};
use crate::api::{
    ActorView, Counts, ExchangeView, ExplanationView, GraphNodeView, GraphView, Overview, TaskView, TasksView,
};
use crate::entities::{self, EntitiesView};
use crate::metrics;
use crate::source::{DashboardSource, SourceError};
use crate::watcher::Watcher;

/// The maximum number of tasks that a graph shows one by one.
const GRAPH_TASKS_MAX: u32 = 2_000;
/// The maximum number of tasks in a list.
const TASKS_LISTED_MAX: u32 = 100;
/// The timeout after which the demand is omitted from the metrics. A false 0 would make an autoscaler remove all
/// workers.
const DEMAND_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout after which the actors and the entities are omitted from the metrics.
const ACTORS_TIMEOUT: Duration = Duration::from_secs(4);

/// Exchanges the token of the request for a cookie.
pub(super) async fn session(State(server): State<Arc<ServerState>>, request_headers: HeaderMap) -> Response {
    let cookie = server.access.cookie(&request_headers).and_then(|cookie| HeaderValue::from_str(&cookie).ok());
    let mut headers = HeaderMap::new();
    headers.extend(cookie.map(|cookie| (SET_COOKIE, cookie)));
    (StatusCode::NO_CONTENT, headers).into_response()
}

pub(super) async fn health(State(server): State<Arc<ServerState>>) -> Response {
    // This route needs no token, so the answer omits the cause, which names files.
    let problem = "this node has stopped voting: its log has the cause, and it must be restarted";
    probe_response("ok\n", server.watcher.source().has_failed().then(|| problem.to_owned()))
}

pub(super) async fn ready(State(server): State<Arc<ServerState>>) -> Response {
    let source = server.watcher.source();
    let no_leader = source.status().leader.is_none().then(|| "the cluster has no leader".to_owned());
    probe_response("ready\n", no_leader.or_else(|| source.not_ready()))
}

pub(super) async fn safe_to_stop(State(server): State<Arc<ServerState>>) -> Response {
    probe_response("safe to stop\n", server.watcher.source().unsafe_to_stop())
}

fn probe_response(success: &'static str, problem: Option<String>) -> Response {
    problem.map_or_else(
        || success.into_response(),
        |problem| (StatusCode::SERVICE_UNAVAILABLE, problem + "\n").into_response(),
    )
}

pub(super) async fn metrics_text(State(server): State<Arc<ServerState>>) -> Response {
    let overview = server.watcher.overview().await;
    let source = server.watcher.source();
    let mut text = metrics::text(&overview);
    text += &source.own_entity_metrics();
    if overview.cluster.leader.is_some() {
        let (demand, actors_text, entities_text) = tokio::join!(
            timeout(DEMAND_TIMEOUT, source.demand()),
            timeout(ACTORS_TIMEOUT, actor_series::query_text(source)),
            timeout(ACTORS_TIMEOUT, query_entity_metrics(source)),
        );
        if let Ok(Ok(demand)) = demand {
            text += &metrics::demand_text(&demand);
        }
        if let Ok(Ok(actors_text)) = actors_text {
            text += &actors_text;
        }
        if let Ok(Some(entities_text)) = entities_text {
            text += &entities_text;
        }
    }
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response()
}

/// The leader's metrics of entities. `None` if it has none.
async fn query_entity_metrics(source: &dyn DashboardSource) -> Option<String> {
    let overview = source.entities().await.ok()??;
    let backlog_text = source.entity_backlog_metrics().await;
    Some(starling_actors::metrics::entity_metrics(&overview, &source.status()) + &backlog_text)
}

pub(super) async fn overview(State(server): State<Arc<ServerState>>) -> Json<Overview> {
    Json(server.watcher.overview().await)
}

/// The parameters of a list of tasks.
#[derive(Deserialize)]
pub(super) struct TasksQuery {
    state: TaskStateName,
    job: Option<u32>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum TaskStateName {
    Waiting,
    Queued,
    NoWorker,
    Processing,
    Memory,
    Erred,
    Released,
}

impl From<TaskStateName> for TaskState {
    fn from(name: TaskStateName) -> TaskState {
        match name {
            TaskStateName::Waiting => TaskState::Waiting,
            TaskStateName::Queued => TaskState::Queued,
            TaskStateName::NoWorker => TaskState::NoWorker,
            TaskStateName::Processing => TaskState::Processing,
            TaskStateName::Memory => TaskState::Memory,
            TaskStateName::Erred => TaskState::Erred,
            TaskStateName::Released => TaskState::Released,
        }
    }
}

pub(super) async fn tasks(
    State(server): State<Arc<ServerState>>,
    Query(TasksQuery { state, job }): Query<TasksQuery>,
) -> Result<Json<TasksView>, SourceError> {
    let (tasks, more) = server.watcher.source().tasks_in(state.into(), job.map(JobId), TASKS_LISTED_MAX).await?;
    let tasks = tasks.into_iter().map(|(task, name)| TaskView { task: task.to_string(), name }).collect();
    Ok(Json(TasksView { tasks, more }))
}

pub(super) async fn task(
    State(server): State<Arc<ServerState>>,
    Path(text): Path<String>,
) -> Result<Response, SourceError> {
    let numbers = text.split_once('.').and_then(|(job, index)| Some((job.parse().ok()?, index.parse().ok()?)));
    let Some((job, index)) = numbers else {
        return Ok(error_response(
            StatusCode::BAD_REQUEST,
            "this is not a task id: write it as JOB.INDEX, such as 7.12",
        ));
    };
    Ok(Json(explain(&server.watcher, TaskId::new(JobId(job), index)).await?).into_response())
}

/// Explains a task. One that the scheduler has forgotten may still be among the recent failures.
async fn explain(watcher: &Watcher, task: TaskId) -> Result<ExplanationView, SourceError> {
    let explanation = watcher.source().explain(task).await?;
    let (text, traceback) = match &explanation.why {
        Why::Erred(failure) => (explanation.to_string(), failure.cause.traceback().map(str::to_owned)),
        Why::Forgotten if let Some(event) = watcher.failure_of(task).await => {
            (format!("task {task} has been released after this failure:\n{}", event.text), event.traceback)
        }
        _ => (explanation.to_string(), None),
    };
    let text = watcher.with_node_names(&text);
    Ok(ExplanationView { task: task.to_string(), name: explanation.name, text, traceback })
}

pub(super) async fn graph(
    State(server): State<Arc<ServerState>>,
    Path(job): Path<u32>,
) -> Result<Json<GraphView>, SourceError> {
    let graph = server.watcher.source().graph(JobId(job), GRAPH_TASKS_MAX).await?;
    let nodes = graph.nodes.into_iter().map(|node| GraphNodeView {
        counts: Counts::of(&node.states),
        task: node.task.map(|task| task.to_string()),
        name: node.name,
    });
    Ok(Json(GraphView { nodes: nodes.collect(), edges: graph.edges }))
}

pub(super) async fn outputs(State(server): State<Arc<ServerState>>) -> Result<Json<Vec<NbytesOf>>, SourceError> {
    Ok(Json(server.watcher.source().outputs().await?))
}

pub(super) async fn exchanges(State(server): State<Arc<ServerState>>) -> Result<Json<Vec<ExchangeView>>, SourceError> {
    Ok(Json(server.watcher.source().exchanges().await?.into_iter().map(ExchangeView::from).collect()))
}

pub(super) async fn actors(State(server): State<Arc<ServerState>>) -> Result<Json<Vec<ActorView>>, SourceError> {
    Ok(Json(server.watcher.source().actors().await?.into_iter().map(actor_view).collect()))
}

pub(super) async fn actor_metrics(
    State(server): State<Arc<ServerState>>,
) -> Result<Json<Vec<ActorMetricsView>>, SourceError> {
    Ok(Json(actors::views(actors::query_rows(server.watcher.source()).await?)))
}

pub(super) async fn entities(State(server): State<Arc<ServerState>>) -> Result<Json<EntitiesView>, SourceError> {
    let source = server.watcher.source();
    let (overview, feeds) = match source.entities().await? {
        Some(overview) => (overview, source.entity_feeds().await),
        None => {
            // A leader that does not answer reports no entities either. This query fails or times out then.
            source.shares().await?;
            Default::default()
        }
    };
    Ok(Json(entities::view(&overview, feeds, &source.status())))
}

fn actor_view(actor: ActorStatus) -> ActorView {
    ActorView {
        name: actor.name,
        type_name: actor.type_name,
        node: actor.node_name,
        state: actors::state_name(actor.state),
        restarts: actor.restarts,
        problem: actor.problem,
    }
}
