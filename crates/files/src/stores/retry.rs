//! Retry policy: classifies HTTP responses as throttling or as permanent errors.

use std::time::{Duration, SystemTime};

use object_store::HeaderMap;

use super::authorization::xml_element;
use super::s3::is_region;

/// The maximum total backoff of a throttled request, with and without `Retry-After`.
const RETRY_AFTER_DELAY_MAX: Duration = Duration::from_secs(300);
const BACKOFF_DELAY_MAX: Duration = Duration::from_secs(60);

/// An error that is not retryable.
#[derive(Debug, thiserror::Error)]
pub(super) enum PermanentError {
    #[error(
        "the server says that the bucket is in region {0}, but does not serve it there: set that region's endpoint"
    )]
    Region(String),
    #[error("there is no such bucket: correct its name, or AWS_ENDPOINT_URL, which names the server of the bucket")]
    Bucket,
    #[error("there is no such bucket: correct its name, or create it")]
    GcsBucket,
    #[error("there is no such container: correct its name or that of the storage account, or create it")]
    Container,
    #[error("the upload was aborted, since its write has failed or was cancelled")]
    Stopped,
}

/// The region to which a response of S3 redirects, from its header or its body.
pub(super) fn redirect_region<'a>(status: u16, headers: &'a HeaderMap, body: &'a str) -> Option<&'a str> {
    let in_header = headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
    in_header.or(xml_element(body, "Region")).filter(|region| matches!(status, 301 | 307 | 400) && is_region(region))
}

/// The backoff before retrying a throttled request. Returns `None` if the response is not throttling, or if the total
/// delay would exceed its limit. `total_delay` is the delay so far.
pub(super) fn throttle_backoff(
    status: u16,
    headers: &HeaderMap,
    is_cloud: bool,
    total_delay: Duration,
) -> Option<Duration> {
    if !matches!(status, 429 | 503) {
        return None;
    }
    let requested = headers.get("retry-after").and_then(|value| retry_after(value.to_str().ok()?));
    let requested = requested.filter(|pause| !pause.is_zero());
    let (pause, max) = match requested {
        Some(pause) => (pause, RETRY_AFTER_DELAY_MAX),
        None if status == 429 || is_cloud => {
            // Jitter spreads out the retries of rejected requests.
            let jitter = rand::random_range(0.5..1.0);
            ((total_delay + Duration::from_millis(500)).mul_f64(jitter), BACKOFF_DELAY_MAX)
        }
        None => return None,
    };
    (total_delay.saturating_add(pause) <= max).then_some(pause)
}

/// Parses the header, which holds seconds or a date.
fn retry_after(value: &str) -> Option<Duration> {
    if let Ok(seconds) = value.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = httpdate::parse_http_date(value).ok()?;
    Some(date.duration_since(SystemTime::now()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(retry_after: Option<&str>) -> HeaderMap {
        retry_after.map(|value| ("retry-after".parse().unwrap(), value.parse().unwrap())).into_iter().collect()
    }

    #[test]
    fn a_redirect_names_a_region_and_never_another_host() {
        let header =
            |region: &str| [("x-amz-bucket-region".parse().unwrap(), region.parse().unwrap())].into_iter().collect();
        assert_eq!(redirect_region(301, &header("eu-west-1"), ""), Some("eu-west-1"));
        assert_eq!(redirect_region(400, &headers(None), "<Error><Region>here</Region></Error>"), Some("here"));
        assert_eq!(redirect_region(403, &header("eu-west-1"), ""), None);
        assert_eq!(redirect_region(301, &header("other.example/"), ""), None);
    }

    #[test]
    fn throttling_honours_retry_after() {
        let seconds = Duration::from_secs;
        let none = Duration::ZERO;
        assert_eq!(throttle_backoff(503, &headers(Some("7")), false, none), Some(seconds(7)));
        assert_eq!(throttle_backoff(429, &headers(Some("7")), false, seconds(290)), Some(seconds(7)));
        assert_eq!(throttle_backoff(429, &headers(Some("7")), false, seconds(295)), None);
        assert_eq!(throttle_backoff(429, &headers(Some("99999999999")), false, none), None);
        for format in ["%a, %d %b %Y %T GMT", "%A, %d-%b-%y %T GMT", "%a %b %e %T %Y"] {
            let date = (chrono::Utc::now() + seconds(100)).format(format).to_string();
            let until = throttle_backoff(503, &headers(Some(&date)), false, none).unwrap();
            assert!(until > seconds(90) && until <= seconds(100), "{date}: {until:?}");
        }
        for now in ["Wed, 21 Oct 2015 07:28:00 GMT", "0"] {
            assert_eq!(throttle_backoff(503, &headers(Some(now)), false, none), None);
        }
        // A broken web server returns the same status as a busy S3 server.
        assert_eq!(throttle_backoff(503, &headers(None), false, none), None);
        assert!(
            throttle_backoff(503, &headers(None), true, none).is_some_and(|pause| pause <= Duration::from_millis(500))
        );
        assert_eq!(throttle_backoff(503, &headers(None), true, seconds(60)), None);
        assert_eq!(throttle_backoff(500, &headers(Some("7")), true, none), None);
    }
}
