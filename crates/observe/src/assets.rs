//! The static assets of the dashboard.

use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use starling_page::{INDEX, SCRIPT, STYLE};

const OPENAPI: &str = include_str!("../openapi.json");

/// Serves an embedded file. Browsers must revalidate it each time, since it may change with the release.
fn file(content_type: &'static str, text: &'static str) -> Response {
    ([(CONTENT_TYPE, content_type), (CACHE_CONTROL, "no-cache")], text).into_response()
}

pub(crate) async fn index() -> Response {
    file("text/html; charset=utf-8", INDEX)
}

pub(crate) async fn script() -> Response {
    file("text/javascript; charset=utf-8", SCRIPT)
}

pub(crate) async fn style() -> Response {
    file("text/css; charset=utf-8", STYLE)
}

pub(crate) async fn openapi() -> Response {
    file("application/json", OPENAPI)
}
