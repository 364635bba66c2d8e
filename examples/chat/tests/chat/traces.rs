//! A request is one tree of OpenTelemetry spans.

use anyhow::Result;
use opentelemetry::KeyValue;
use opentelemetry::trace::SpanId;
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider, SpanData};
use tokio::time::{sleep, timeout};

use crate::service::{POLL_INTERVAL, Service, TIMEOUT};

/// The spans below a parent, one in each line, indented by their depth.
fn draw(spans: &[SpanData], parent: SpanId, depth: usize) -> String {
    let mut children: Vec<_> = spans.iter().filter(|span| span.parent_span_id == parent).collect();
    children.sort_by_key(|span| span.start_time);
    let mut tree = String::new();
    for span in children {
        let kinds = ["actor", "entity", "function"];
        let subject = span.attributes.iter().find(|attribute| kinds.contains(&attribute.key.as_str()));
        let subject = subject.map(|attribute| format!(" {}", attribute.value)).unwrap_or_default();
        tree += &format!("{}{}{subject}\n", "  ".repeat(depth), span.name);
        tree += &draw(spans, span.span_context.span_id(), depth + 1);
    }
    tree
}

#[tokio::test(flavor = "multi_thread")]
async fn a_line_is_one_tree_through_its_room_a_task_and_an_entity() -> Result<()> {
    const TREE: &str = "\
request
  send room/library
    handle room/library
      submit
        run chat::room::moderate
      send author
        handle author
";
    let exporter = InMemorySpanExporter::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(exporter.clone()).build();
    chat::telemetry::install(&provider)?;
    let service = Service::start().await?;
    // The first line starts the room on replica 0, so the second comes from another node.
    for replica in [0, 1] {
        let mut guest = service.enter(replica, "library").await?;
        guest.say(&format!("from {replica}")).await?;
        guest.hear(replica + 1).await?;
    }
    assert_eq!(service.host_of("library", 1).await?, 0);

    let mut trees = Vec::new();
    let exported = async {
        while trees != [TREE, TREE] {
            sleep(POLL_INTERVAL).await;
            let spans = exporter.get_finished_spans().unwrap_or_default();
            let requests = spans.iter().filter(|span| span.attributes.contains(&KeyValue::new("room", "library")));
            let tree_of = |request: &SpanData| format!("request\n{}", draw(&spans, request.span_context.span_id(), 1));
            trees = requests.filter(|span| span.name == "request").map(tree_of).collect();
        }
    };
    let outcome = timeout(TIMEOUT, exported).await;
    assert!(outcome.is_ok(), "{}", trees.concat());
    Ok(())
}
