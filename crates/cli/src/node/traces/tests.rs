use starling_core::ids::JobId;
use starling_runtime::spans::{Span, Subject};

use super::mock_collector::MockCollector;
use super::*;

fn url(text: &str) -> String {
    parse_endpoint(text).unwrap().0.unwrap().to_string()
}

fn plan(argument: Option<&str>, variable: Option<&str>, in_file: Option<&str>) -> Option<String> {
    let options = TraceOptions { otlp_endpoint: argument.map(|text| parse_endpoint(text).unwrap()) };
    let file = ConfigFile { otlp_endpoint: in_file.map(str::to_owned), ..ConfigFile::default() };
    let endpoint = variable.map(|text| ("VARIABLE", text.to_owned()));
    let environment = Environment { endpoint, ..Environment::default() };
    options.plan_with(&environment, &file).unwrap().0.and_then(|(url, _)| url.host_str().map(str::to_owned))
}

fn plan_for(endpoint: &str, environment: &Environment) -> TracePlan {
    let options = TraceOptions { otlp_endpoint: Some(parse_endpoint(endpoint).unwrap()) };
    options.plan_with(environment, &ConfigFile::default()).unwrap()
}

#[test]
fn the_usual_path_is_added() {
    assert_eq!(url("http://localhost:4318/"), "http://localhost:4318/v1/traces");
}

#[test]
fn a_path_that_is_there_stays() {
    assert_eq!(url("https://x.invalid/otlp/v1/traces"), "https://x.invalid/otlp/v1/traces");
}

#[test]
fn an_address_without_http_is_refused() {
    assert!(parse_endpoint("localhost:4318").unwrap_err().contains("write it as http://HOST:4318"));
}

#[test]
fn the_command_line_overrides_the_environment() {
    assert_eq!(plan(Some("http://a"), Some("http://b"), None).as_deref(), Some("a"));
}

#[test]
fn the_environment_overrides_the_file() {
    assert_eq!(plan(None, Some("http://b"), Some("http://c")).as_deref(), Some("b"));
}

#[test]
fn none_turns_the_variable_off() {
    assert_eq!(plan(Some("none"), Some("http://b"), None), None);
}

#[test]
fn a_variable_for_other_programs_does_not_stop_the_node() {
    assert_eq!(plan(None, Some("collector:4317"), None), None);
}

#[tokio::test]
async fn a_node_without_a_collector_records_no_spans() {
    assert!(TracePlan(None).start("alpha").0.is_none());
}

#[test]
fn only_true_disables_traces_and_overrides_the_command_line() {
    for (value, is_disabled) in [("true", true), ("TRUE", true), ("false", false), ("1", false), ("", false)] {
        let environment = Environment { disabled: value.to_owned(), ..Environment::default() };
        assert_eq!(plan_for("http://localhost", &environment).0.is_none(), is_disabled, "{value}");
    }
}

#[test]
fn invalid_headers_stop_the_traces_but_not_the_node() {
    let environment = Environment { headers: "api-key: abc".to_owned(), ..Environment::default() };
    assert!(plan_for("http://localhost", &environment).0.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_spans_are_sent_with_the_headers_before_the_end() {
    let mock = MockCollector::start(&[]);
    let environment = Environment { headers: "Authorization=Bearer%20abc".to_owned(), ..Environment::default() };
    let export = plan_for(mock.url.as_str(), &environment).start("alpha");
    let name = "nightly".into();
    let subject = Subject::Job(JobId(7));
    let (attributes, events) = (Vec::new(), Vec::new());
    Spans::installed().unwrap().add(Span { subject, name, begin_us: 1, end_us: 2, attributes, events, failure: None });
    export.finish().await;
    let request = mock.requests().remove(0);
    assert!(request.head.starts_with("POST /v1/traces HTTP/1.1\r\n"));
    assert!(request.head.contains("\r\nauthorization: Bearer abc\r\n"));
    assert!(request.body.contains("nightly"));
}
