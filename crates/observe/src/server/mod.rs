//! The HTTP server: routing, middleware and error responses.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::StatusCode;
use axum::http::header::{HeaderName, HeaderValue, WWW_AUTHENTICATE};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use starling_actors::{NodeHandle, ServedDashboard};
use starling_runtime::command::command_name;
use starling_runtime::secret::ClusterSecret;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::access::{Access, AccessDecision, TokenSource};
use crate::api::Problem;
use crate::assets;
use crate::listener::{LimitedListener, PeerAddr};
use crate::names::local_host_names;
use crate::source::{ClusterHandle, ClusterSource, DashboardSource, FaultToleranceFn, SourceError};
use crate::watcher::Watcher;

mod computations;
mod handlers;
mod largest;
mod live;
mod nodes;
mod profile;
mod scaling;
mod summaries;

/// The default port of the dashboard.
pub const PORT_DEFAULT: u16 = 8787;

/// The number of ports that are tried after the first one.
const PORTS_TRIED: u16 = 20;
/// The response timeout. Queries to a cluster without a leader block until it has one.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of a dashboard.
pub struct DashboardConfig {
    /// The address to listen on. If its port is in use, the next free one is taken.
    pub listen: SocketAddr,
    /// A secret from which to derive the token if the node has none; without either, no token is needed. The token of a
    /// node that has a secret always comes from that, and follows its rotations.
    pub secret: Option<ClusterSecret>,
    /// Describes the failures that a cluster with this status would not survive, in sentences.
    pub losses: FaultToleranceFn,
}

/// An error starting the dashboard. The node can run without it.
#[derive(Debug, thiserror::Error)]
pub enum DashboardError {
    /// The address cannot be used.
    #[error("the dashboard cannot listen on {addr}: {source}; pass another --dashboard-address")]
    Listen {
        /// The address.
        addr: SocketAddr,
        /// The system's error.
        source: std::io::Error,
    },
}

/// A running dashboard. Dropping it shuts it down.
pub struct Dashboard {
    addr: SocketAddr,
    tokens: Option<TokenSource>,
    /// Dropping this sender stops all of the dashboard's tasks.
    _shutdown_tx: watch::Sender<()>,
}

/// The shared state of the request handlers.
pub(crate) struct ServerState {
    watcher: Arc<Watcher>,
    access: Access,
    profiles: Semaphore,
    closed: watch::Receiver<()>,
}

impl Dashboard {
    /// Serves the dashboard of a node's cluster on the current tokio runtime.
    ///
    /// # Errors
    /// The address cannot be used.
    pub async fn start(node: NodeHandle, config: DashboardConfig) -> Result<Dashboard, DashboardError> {
        let source = ClusterSource { handle: ClusterHandle::Node(node.clone()), losses: config.losses };
        let tokens = match node.mesh().secret() {
            Some(_) => Some(TokenSource::Rotating(node.mesh().clone())),
            None => config.secret.map(TokenSource::Fixed),
        };
        let dashboard = Dashboard::of_source(Box::new(source), config.listen, tokens.clone()).await?;
        let token_for = Box::new(move |ticket| tokens.as_ref()?.token_text(ticket));
        node.announce_dashboard(ServedDashboard { addr: dashboard.addr, token_for });
        Ok(dashboard)
    }

    pub(crate) async fn of_source(
        source: Box<dyn DashboardSource>,
        listen: SocketAddr,
        tokens: Option<TokenSource>,
    ) -> Result<Dashboard, DashboardError> {
        let listen_error = |source| DashboardError::Listen { addr: listen, source };
        let listener = bind(listen).await.map_err(listen_error)?;
        let addr = listener.local_addr().map_err(listen_error)?;
        let (shutdown_tx, mut closed) = watch::channel(());
        let watcher = Arc::new(Watcher::new(source));
        tokio::spawn(Arc::clone(&watcher).run(closed.clone()));
        let access = Access::new(tokens.clone(), addr.port(), local_host_names());
        let server = Arc::new(ServerState {
            watcher,
            access,
            profiles: Semaphore::new(profile::CONCURRENT_PROFILES_MAX),
            closed: closed.clone(),
        });
        let service = router(server).into_make_service_with_connect_info::<PeerAddr>();
        let serving = axum::serve(LimitedListener::new(listener), service).with_graceful_shutdown(async move {
            // The sender sends nothing, so this returns when it is dropped.
            let _ = closed.changed().await;
        });
        tokio::spawn(async move {
            if let Err(error) = serving.await {
                tracing::warn!(%error, "the dashboard server has failed");
            }
        });
        Ok(Dashboard { addr, tokens, _shutdown_tx: shutdown_tx })
    }

    /// The address on which the dashboard listens.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The token that requests need; `None` in a cluster without a secret. Keep it out of logs.
    pub fn token(&self) -> Option<String> {
        self.tokens.as_ref()?.token_text(None)
    }
}

/// Listens on the address, or on the next free port.
async fn bind(addr: SocketAddr) -> std::io::Result<TcpListener> {
    let mut next = addr;
    loop {
        match TcpListener::bind(next).await {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
                let port = next.port().checked_add(1).filter(|port| port - addr.port() <= PORTS_TRIED);
                let Some(port) = port else { return Err(error) };
                next.set_port(port);
            }
            Ok(listener) if next != addr => {
                tracing::warn!(
                    wanted = addr.port(),
                    port = next.port(),
                    "the dashboard's port is in use, so it listens on another"
                );
                return Ok(listener);
            }
            other => return other,
        }
    }
}

fn router(server: Arc<ServerState>) -> Router {
    let protected = Router::new()
        .route("/metrics", get(handlers::metrics_text))
        .route("/api/session", post(handlers::session))
        .route("/api/v1/overview", get(handlers::overview))
        .route("/api/v1/stream", get(live::stream))
        .route("/api/v1/tasks", get(handlers::tasks))
        .route("/api/v1/tasks/{task}", get(handlers::task))
        .route("/api/v1/jobs/{job}/graph", get(handlers::graph))
        .route("/api/v1/jobs/{job}/native-calls", get(summaries::native_calls))
        .route("/api/v1/jobs/{job}/store-traffic", get(summaries::store_traffic))
        .route("/api/v1/outputs", get(handlers::outputs))
        .route("/api/v1/outputs/largest", get(largest::largest))
        .route("/api/v1/exchanges", get(handlers::exchanges))
        .route("/api/v1/client-computations", get(computations::client_computations))
        .route("/api/v1/computations", get(summaries::computations))
        .route("/api/v1/resumed-runs", get(summaries::resumed_runs))
        .route("/api/v1/logs", get(nodes::logs))
        .route("/api/v1/round-trips", get(nodes::round_trips))
        .route("/api/v1/scaling", get(scaling::scaling))
        .route("/api/v1/actors", get(handlers::actors))
        .route("/api/v1/actor-metrics", get(handlers::actor_metrics))
        .route("/api/v1/entities", get(handlers::entities))
        .route_layer(middleware::from_fn(limit_time))
        // This handler has its own timeout.
        .route("/api/v1/profile", get(profile::profile))
        .route_layer(middleware::from_fn_with_state(Arc::clone(&server), authenticate));
    Router::new()
        .route("/", get(assets::index))
        // Dask's dashboard links end in this path.
        .route("/status", get(assets::index))
        .route("/app.js", get(assets::script))
        .route("/app.css", get(assets::style))
        .route("/api/openapi.json", get(assets::openapi))
        .route("/health", get(handlers::health))
        .route("/ready", get(handlers::ready))
        .route("/safe-to-stop", get(handlers::safe_to_stop))
        .merge(protected)
        .fallback(not_found)
        .layer(middleware::map_response(add_security_headers))
        .with_state(server)
}

/// The error message for an unrecognized `Host` header, which may be DNS rebinding.
const UNKNOWN_HOST_MESSAGE: &str = "this cluster has no secret, so its dashboard does not answer to this name: open it by the \
                          machine's IP address or own name, or run the cluster with a secret";

/// The authentication middleware.
async fn authenticate(
    State(server): State<Arc<ServerState>>,
    ConnectInfo(PeerAddr(peer)): ConnectInfo<PeerAddr>,
    request: Request,
    next: Next,
) -> Response {
    let text = match server.access.authorize(request.headers()) {
        AccessDecision::Allowed => return next.run(request).await,
        AccessDecision::CrossSite => return error_response(StatusCode::FORBIDDEN, "cross-site requests are refused"),
        AccessDecision::UnknownHost => return error_response(StatusCode::FORBIDDEN, UNKNOWN_HOST_MESSAGE),
        AccessDecision::NoToken => format!(
            "a token is required: `{} dashboard` prints a link with it, and Python has `client.dashboard_link`",
            command_name()
        ),
        AccessDecision::WrongToken => {
            tracing::warn!(%peer, "rejected an invalid dashboard token");
            server.access.delay_rejection().await;
            format!(
                "this token is invalid, expired, or for another cluster: `{} dashboard` prints a link with the \
                 right one",
                command_name()
            )
        }
    };
    let mut response = error_response(StatusCode::UNAUTHORIZED, text);
    response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    response
}

/// The timeout middleware. It covers only the start of a response, so the live stream is not cut off.
async fn limit_time(request: Request, next: Next) -> Response {
    with_timeout(RESPONSE_TIMEOUT, next.run(request)).await
}

async fn with_timeout(limit: Duration, response_future: impl Future<Output = Response>) -> Response {
    timeout(limit, response_future).await.unwrap_or_else(|_| {
        let command = command_name();
        let text =
            format!("the cluster does not answer in time: it is busy, or has no leader; check `{command} status`");
        error_response(StatusCode::GATEWAY_TIMEOUT, text)
    })
}

/// Adds security headers that prevent framing, cross-origin reads and foreign scripts.
async fn add_security_headers(mut response: Response) -> Response {
    const HEADERS: [(&str, &str); 5] = [
        (
            "content-security-policy",
            "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
             base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        ),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "no-referrer"),
        ("x-content-type-options", "nosniff"),
        ("x-frame-options", "DENY"),
    ];
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    response
}

fn error_response(status: StatusCode, text: impl Into<String>) -> Response {
    (status, Json(Problem { error: text.into() })).into_response()
}

impl IntoResponse for SourceError {
    fn into_response(self) -> Response {
        error_response(StatusCode::SERVICE_UNAVAILABLE, self.to_string())
    }
}

async fn not_found() -> Response {
    error_response(StatusCode::NOT_FOUND, "there is no such page: /api/openapi.json lists them")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cluster_that_does_not_answer_is_a_timeout() {
        assert_eq!(with_timeout(Duration::ZERO, std::future::pending()).await.status(), StatusCode::GATEWAY_TIMEOUT);
    }
}
