//! Dashboard authentication. In a cluster with a secret, every request needs a token. That includes requests from this
//! machine, which may come from another user, or through a proxy.
//!
//! A cluster without a secret allows all requests except cross-site ones. To prevent DNS rebinding, the `Host` header
//! must then be an IP address or one of this machine's names.
//!
//! The token is derived from the cluster's secret with an HMAC, so every node knows it and it does not reveal the
//! secret. It grants read-only access, and changes with the secret. A ticket holder gets a separate token, which starts
//! with the ticket's id and expires with the ticket. The page receives the token in the URL fragment, which browsers
//! never send, and exchanges it for a cookie.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use axum::http::HeaderMap;
use axum::http::header::{AUTHORIZATION, COOKIE, HOST};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use starling_runtime::mesh::Mesh;
use starling_runtime::secret::{ClusterSecret, TicketId};
use tokio::sync::Semaphore;

/// The delay before a wrong token is rejected.
const WRONG_TOKEN_DELAY: Duration = Duration::from_secs(1);
/// The number of wrong tokens that are rejected per delay. Further ones are queued.
const CONCURRENT_REJECTIONS_MAX: usize = 16;

/// The length of a [`Token`] as text.
const TOKEN_DIGITS: usize = 64;

/// A token that grants read access to a cluster's dashboards.
#[derive(Clone, PartialEq, Eq)]
pub struct Token([u8; 32]);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

impl fmt::Display for Token {
    /// Formats the token as it appears in URLs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl Token {
    /// The token of the cluster with this secret.
    pub fn of(secret: &ClusterSecret) -> Token {
        Token::derive(secret, "starling dashboard token 1")
    }

    fn derive(secret: &ClusterSecret, purpose: &str) -> Token {
        let key = secret.to_text().as_bytes();
        let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("hmac takes keys of every length");
        mac.update(purpose.as_bytes());
        Token(mac.finalize().into_bytes().into())
    }
}

/// The source of a dashboard's tokens.
#[derive(Clone, Debug)]
pub(crate) enum TokenSource {
    /// A secret that never changes.
    Fixed(ClusterSecret),
    /// The current secret of a mesh, which also knows the revoked tickets.
    Rotating(Mesh),
}

impl TokenSource {
    /// The token for a ticket holder, or else for holders of the secret. `None` if the ticket is no longer valid.
    pub(crate) fn token_text(&self, ticket: Option<TicketId>) -> Option<String> {
        let secret = match self {
            TokenSource::Fixed(secret) => ticket.is_none().then(|| secret.clone()),
            TokenSource::Rotating(mesh) => mesh.secret().filter(|_| ticket.is_none_or(|ticket| mesh.honours(ticket))),
        }?;
        let is_bound = |id| matches!(self, TokenSource::Rotating(mesh) if mesh.is_own_ticket(id));
        Some(match ticket {
            // Another cluster with this secret expects the token of the next case, which the holder never gets.
            Some(id) if is_bound(id) => {
                format!("{id}{}", Token::derive(&secret, &format!("starling dashboard token of bound ticket {id}")))
            }
            Some(id) => format!("{id}{}", Token::derive(&secret, &format!("starling dashboard token of ticket {id}"))),
            None => Token::of(&secret).to_string(),
        })
    }

    /// True if `text` is a valid token. The comparison takes constant time.
    fn accept(&self, text: &str) -> bool {
        let ticket = text.len().checked_sub(TOKEN_DIGITS).and_then(|end| text.get(..end)?.parse().ok());
        self.token_text(ticket).is_some_and(|expected| {
            expected.len() == text.len()
                && expected.bytes().zip(text.bytes()).fold(0, |diff, (a, b)| diff | (a ^ b)) == 0
        })
    }
}

/// The authorization decision for a protected route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessDecision {
    Allowed,
    /// There is no token.
    NoToken,
    WrongToken,
    /// The request is cross-site.
    CrossSite,
    /// The `Host` header is not one of this machine's names, which may be DNS rebinding.
    UnknownHost,
}

/// The access policy of a dashboard.
#[derive(Debug)]
pub(crate) struct Access {
    /// `None` in a cluster without a secret, where no authentication is needed.
    tokens: Option<TokenSource>,
    /// The name of the cookie. Browsers share cookies between the ports of a host, so it names the port.
    cookie: String,
    /// The names of this machine in lower case.
    names: Vec<String>,
    rejection_permits: Semaphore,
}

impl Access {
    pub(crate) fn new(tokens: Option<TokenSource>, port: u16, names: Vec<String>) -> Access {
        let cookie = format!("starling-{port}");
        Access { tokens, cookie, names, rejection_permits: Semaphore::new(CONCURRENT_REJECTIONS_MAX) }
    }

    pub(crate) fn authorize(&self, headers: &HeaderMap) -> AccessDecision {
        if header_text(headers, "sec-fetch-site") == Some("cross-site") {
            return AccessDecision::CrossSite;
        }
        let Some(tokens) = &self.tokens else {
            return if self.is_local_host(&host_of(headers)) {
                AccessDecision::Allowed
            } else {
                AccessDecision::UnknownHost
            };
        };
        match self.request_token(headers) {
            Some(token) if tokens.accept(token) => AccessDecision::Allowed,
            Some(_) => AccessDecision::WrongToken,
            None => AccessDecision::NoToken,
        }
    }

    /// True for host names that are safe from DNS rebinding.
    fn is_local_host(&self, host: &str) -> bool {
        is_loopback_name(host) || host.parse::<IpAddr>().is_ok() || self.names.iter().any(|name| name == host)
    }

    fn request_token<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        let bearer = header_text(headers, AUTHORIZATION.as_str()).and_then(|value| value.strip_prefix("Bearer "));
        let cookies = header_text(headers, COOKIE.as_str()).unwrap_or_default().split(';');
        let mut cookie_values =
            cookies.filter_map(|cookie| cookie.trim().strip_prefix(&self.cookie)?.strip_prefix('='));
        bearer.map(str::trim).or_else(|| cookie_values.next())
    }

    /// The session cookie for a browser. `None` for a request without the token, and in a cluster without a secret.
    pub(crate) fn cookie(&self, headers: &HeaderMap) -> Option<String> {
        let tokens = self.tokens.as_ref()?;
        let token = self.request_token(headers).filter(|request_token| tokens.accept(request_token))?;
        // A proxy such as JupyterHub's serves other users' servers under other paths, which must not receive the token.
        // Without a path, the cookie applies to the request's directory as the browser sees it: `PREFIX/api`.
        let path = if is_forwarded(headers) { "" } else { "; Path=/" };
        Some(format!("{}={token}{path}; Max-Age=31536000; HttpOnly; SameSite=Strict", self.cookie))
    }

    /// Delays the rejection of a wrong token, to slow down guessing.
    pub(crate) async fn delay_rejection(&self) {
        let _permit = self.rejection_permits.acquire().await;
        tokio::time::sleep(WRONG_TOKEN_DELAY).await;
    }
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// The request's host, in lower case and without the port. Empty if there is none.
fn host_of(headers: &HeaderMap) -> String {
    let host = header_text(headers, HOST.as_str()).unwrap_or_default();
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => host.split(':').next(),
    };
    name.unwrap_or_default().trim_end_matches('.').to_ascii_lowercase()
}

/// True for loopback host names.
fn is_loopback_name(host: &str) -> bool {
    let is_address = || host.parse::<IpAddr>().is_ok_and(|addr| addr.is_loopback());
    host == "localhost" || host.ends_with(".localhost") || is_address()
}

/// True if the request has proxy headers.
fn is_forwarded(headers: &HeaderMap) -> bool {
    let is_proxy_header =
        |name: &str| matches!(name, "forwarded" | "via" | "x-real-ip") || name.starts_with("x-forwarded-");
    headers.keys().any(|name| is_proxy_header(name.as_str()))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;
    use starling_runtime::secret::SecretSource;

    use super::*;

    fn secret() -> ClusterSecret {
        ClusterSecret::from_text("a secret of more than thirty-two characters", SecretSource::Environment).unwrap()
    }

    fn authorize(headers: &[(&'static str, &str)]) -> AccessDecision {
        access(Some(&secret())).authorize(&header_map(headers))
    }

    fn access(secret: Option<&ClusterSecret>) -> Access {
        Access::new(secret.cloned().map(TokenSource::Fixed), 8787, vec!["alpha".to_owned()])
    }

    fn header_map(headers: &[(&'static str, &str)]) -> HeaderMap {
        let headers =
            headers.iter().map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_str(value).unwrap()));
        headers.collect()
    }

    /// The decision on a request for this host, in a cluster without a secret.
    fn authorize_insecure(host: &str) -> AccessDecision {
        access(None).authorize(&header_map(&[("host", host)]))
    }

    #[test]
    fn requests_for_every_host_need_a_token() {
        for host in ["localhost:8787", "127.0.0.1:8787", "[::1]:8787", "alpha", "10.12.0.10:8787", "other.example"] {
            assert_eq!(authorize(&[("host", host)]), AccessDecision::NoToken, "{host}");
        }
    }

    #[test]
    fn a_token_in_a_header_is_accepted() {
        let token = format!("Bearer {}", Token::of(&secret()));
        assert_eq!(
            authorize(&[("host", "10.12.0.10:8787"), ("authorization", token.as_str())]),
            AccessDecision::Allowed
        );
    }

    #[test]
    fn the_cookie_is_accepted() {
        let bearer = HeaderValue::from_str(&format!("Bearer {}", Token::of(&secret()))).unwrap();
        let headers = HeaderMap::from_iter([(AUTHORIZATION, bearer)]);
        let cookie = access(Some(&secret())).cookie(&headers).unwrap();
        let sent = format!("other=1; {}", cookie.split(';').next().unwrap());
        assert_eq!(authorize(&[("host", "10.12.0.10:8787"), ("cookie", sent.as_str())]), AccessDecision::Allowed);
    }

    #[test]
    fn without_the_token_there_is_no_cookie() {
        assert_eq!(access(Some(&secret())).cookie(&HeaderMap::new()), None);
    }

    #[test]
    fn a_wrong_token_is_noticed() {
        let headers = [("host", "10.12.0.10:8787"), ("authorization", "Bearer 0123")];
        assert_eq!(authorize(&headers), AccessDecision::WrongToken);
    }

    #[test]
    fn the_secret_is_not_accepted_as_a_token() {
        let token = format!("Bearer {}", secret().to_text());
        assert_eq!(
            authorize(&[("host", "10.12.0.10:8787"), ("authorization", token.as_str())]),
            AccessDecision::WrongToken
        );
    }

    #[test]
    fn behind_a_proxy_the_cookie_stays_under_the_proxys_path() {
        let bearer = format!("Bearer {}", Token::of(&secret()));
        let cookie = |headers: &[(&'static str, &str)]| access(Some(&secret())).cookie(&header_map(headers)).unwrap();
        assert!(cookie(&[("authorization", &bearer)]).contains("; Path=/;"));
        for name in ["forwarded", "via", "x-real-ip", "x-forwarded-prefix"] {
            assert!(!cookie(&[("authorization", &bearer), (name, "proxy")]).contains("Path"), "{name}");
        }
    }

    #[test]
    fn cross_site_requests_are_rejected() {
        let headers = [("host", "localhost:8787"), ("sec-fetch-site", "cross-site")];
        assert_eq!(authorize(&headers), AccessDecision::CrossSite);
    }

    #[test]
    fn an_insecure_cluster_accepts_addresses_and_own_host_names() {
        let hosts = ["10.12.0.10:8787", "[fd00::10]:8787", "localhost:8787", "Alpha:8787", "alpha."];
        assert_eq!(hosts.map(authorize_insecure), [AccessDecision::Allowed; 5]);
    }

    #[test]
    fn an_insecure_cluster_rejects_foreign_host_names() {
        let hosts = ["other.example:8787", "alpha.other.example", "localhost.other.example", ""];
        assert_eq!(hosts.map(authorize_insecure), [AccessDecision::UnknownHost; 4]);
    }
}
