//! The JSON form of OTLP, the protocol of OpenTelemetry (`ExportTraceServiceRequest`). Ids are hexadecimal digits, and
//! 64-bit numbers are strings.

use serde_json::{Value, json};
use starling_runtime::spans::{AttributeValue, Span};

/// `SPAN_KIND_INTERNAL`: neither a client nor a server span.
const KIND_INTERNAL: u32 = 1;
const STATUS_ERROR: u32 = 2;

/// Builds the export request for the spans of `node`.
pub(super) fn request(node: &str, spans: &[Span]) -> Value {
    let resource = [("service.name", "starling"), ("service.version", env!("CARGO_PKG_VERSION"))];
    let resource = resource.into_iter().chain([("service.instance.id", node)]);
    let resource: Vec<Value> =
        resource.map(|(name, text)| attribute(name, &AttributeValue::Text(text.to_owned()))).collect();
    let spans: Vec<Value> = spans.iter().map(span).collect();
    json!({
        "resourceSpans": [{
            "resource": { "attributes": resource },
            "scopeSpans": [{ "scope": { "name": "starling" }, "spans": spans }],
        }],
    })
}

fn span(span: &Span) -> Value {
    let attributes: Vec<Value> = span.attributes.iter().map(|(name, fact)| attribute(name, fact)).collect();
    let event = |(name, at_us): &(&'static str, u64)| json!({ "name": name, "timeUnixNano": nanos(*at_us) });
    let events: Vec<Value> = span.events.iter().map(event).collect();
    let status = match &span.failure {
        Some(message) => json!({ "code": STATUS_ERROR, "message": message }),
        None => json!({}),
    };
    json!({
        "traceId": hex(&span.subject.trace()),
        "spanId": hex(&span.subject.id()),
        // Empty for a root.
        "parentSpanId": span.subject.parent().map(|parent| hex(&parent.id())).unwrap_or_default(),
        "name": span.name,
        "kind": KIND_INTERNAL,
        "startTimeUnixNano": nanos(span.begin_us),
        "endTimeUnixNano": nanos(span.end_us),
        "attributes": attributes,
        "events": events,
        "status": status,
    })
}

fn attribute(name: &str, fact: &AttributeValue) -> Value {
    let value = match fact {
        AttributeValue::Text(text) => json!({ "stringValue": text }),
        AttributeValue::Number(number) => json!({ "intValue": number.to_string() }),
    };
    json!({ "key": name, "value": value })
}

fn nanos(us: u64) -> String {
    us.saturating_mul(1_000).to_string()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use starling_core::ids::{Attempt, JobId, TaskId};
    use starling_runtime::spans::Subject;

    use super::*;

    /// The JSON of a task's failed first attempt.
    fn json_of_attempt() -> Value {
        let span = Span {
            subject: Subject::Try(TaskId::new(JobId(7), 0), Attempt(1)),
            name: "my::count".into(),
            begin_us: 5,
            end_us: 9,
            attributes: vec![("starling.output.bytes", AttributeValue::Number(64))],
            events: vec![("assigned", 6)],
            failure: Some("failed: no such file".to_owned()),
        };
        request("alpha", &[span])["resourceSpans"][0]["scopeSpans"][0]["spans"][0].take()
    }

    #[test]
    fn an_attempt_is_a_child_of_its_job() {
        assert_eq!(json_of_attempt()["parentSpanId"], hex(&Subject::Job(JobId(7)).id()));
    }

    #[test]
    fn ids_have_16_and_8_bytes() {
        let span = json_of_attempt();
        let digits = ["traceId", "spanId"].map(|id| span[id].as_str().unwrap().len());
        assert_eq!(digits, [32, 16]);
    }

    #[test]
    fn integers_are_encoded_as_strings() {
        let expected = json!([{ "key": "starling.output.bytes", "value": { "intValue": "64" } }]);
        assert_eq!(json_of_attempt()["attributes"], expected);
    }

    #[test]
    fn a_failure_has_its_reason() {
        assert_eq!(json_of_attempt()["status"], json!({ "code": 2, "message": "failed: no such file" }));
    }

    #[test]
    fn times_are_in_nanoseconds() {
        assert_eq!(json_of_attempt()["startTimeUnixNano"], "5000");
    }
}
