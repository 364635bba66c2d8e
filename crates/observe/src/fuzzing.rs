//! A fuzz target for the request headers that authentication reads.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use starling_runtime::secret::{ClusterSecret, SecretSource};
use starling_testing::fuzzing::decoder;

use crate::access::{Access, AccessDecision, Token, TokenSource};

starling_testing::watch_allocations!();

/// The HTTP server refuses a request with more headers.
const HEADERS_MAX: usize = 100;

fn secret() -> ClusterSecret {
    ClusterSecret::from_text("a secret of more than thirty-two characters", SecretSource::Environment)
        .expect("the secret is long enough")
}

fn parse_header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(": ")?;
    Some((name.parse().ok()?, value.parse().ok()?))
}

decoder!(request_headers, "nodes", {
    let token = Token::of(&secret());
    [
        format!("host: alpha.:8787\nauthorization: Bearer {token}"),
        format!("host: [::1]:8787\ncookie: other=1; starling-8787={token}\nvia: proxy"),
        format!("host: a.localhost\nsec-fetch-site: same-origin\nauthorization: Bearer {:024x}{token}", 7),
    ]
});

fn request_headers(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let headers: HeaderMap = text.lines().filter_map(parse_header).take(HEADERS_MAX).collect();
    let has_token = text.contains(&Token::of(&secret()).to_string());
    let access = Access::new(Some(TokenSource::Fixed(secret())), 8787, Vec::new());
    let is_allowed = access.authorize(&headers) == AccessDecision::Allowed || access.cookie(&headers).is_some();
    assert!(has_token || !is_allowed, "a request without the token is admitted");
    let without_secret = Access::new(None, 8787, vec!["alpha".to_owned()]);
    assert!(!matches!(without_secret.authorize(&headers), AccessDecision::NoToken | AccessDecision::WrongToken));
}
