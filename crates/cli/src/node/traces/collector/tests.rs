use super::*;
use crate::node::traces::mock_collector::{HANG_UP, MockCollector};

const THROTTLED: &str = "429 Too Many Requests\r\nretry-after: 2";

fn start(responses: &'static [&'static str]) -> (Collector, MockCollector) {
    let mock = MockCollector::start(responses);
    (Collector::new(mock.url.clone(), HeaderMap::new(), "alpha".to_owned()).unwrap(), mock)
}

fn failure(status: u16, retry_after: &str) -> ExportFailure {
    let headers = HeaderMap::from_iter([(RETRY_AFTER, retry_after.parse().unwrap())]);
    ExportFailure::of_response(StatusCode::from_u16(status).unwrap(), &headers)
}

#[tokio::test]
async fn a_bad_request_is_not_repeated() {
    let (mut collector, mock) = start(&["400 Bad Request"]);
    collector.send(&[]).await;
    assert_eq!(mock.requests().len(), 1);
    assert!(collector.has_warned);
}

#[tokio::test]
async fn a_collector_that_disconnects_causes_a_dropped_batch_and_a_warning() {
    let (mut collector, mock) = start(&[HANG_UP; 4]);
    collector.send(&[]).await;
    assert_eq!(mock.requests().len(), 3);
    assert!(collector.has_warned);
}

#[tokio::test]
async fn a_retry_waits_as_long_as_the_collector_asks() {
    let (mut collector, mock) = start(&[THROTTLED]);
    collector.send(&[]).await;
    let requests = mock.requests();
    assert_eq!(requests.len(), 2);
    assert!(requests[1].at - requests[0].at >= Duration::from_secs(2));
    assert!(!collector.has_warned);
}

#[tokio::test]
async fn the_pause_after_a_dropped_batch_holds_for_the_next_one() {
    let (mut collector, mock) = start(&[HANG_UP, HANG_UP, THROTTLED]);
    collector.send(&[]).await;
    collector.send(&[]).await;
    let requests = mock.requests();
    assert_eq!(requests.len(), 4);
    assert!(requests[3].at - requests[2].at >= Duration::from_secs(2));
}

#[test]
fn only_transient_statuses_are_retried() {
    let retried: Vec<u16> = (300..600).filter(|&status| failure(status, "5").retry_delay.is_some()).collect();
    assert_eq!(retried, [429, 502, 503, 504]);
}

#[test]
fn retry_after_may_be_a_date() {
    let date = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(120));
    assert!((60..=120).contains(&failure(503, &date).retry_delay.unwrap().as_secs()));
}

#[test]
fn retry_after_is_bounded() {
    for value in ["0", "-5", "soon", "Sun, 06 Nov 1994 08:49:37 GMT"] {
        assert_eq!(failure(503, value).retry_delay, Some(RETRY_DELAY_MIN), "{value}");
    }
    assert_eq!(failure(503, &u64::MAX.to_string()).retry_delay, Some(RETRY_DELAY_MAX));
}
