//! The metrics of waiting work, as a service and a dashboard report them.

use std::net::SocketAddr;

use starling::{Node, NodeRole};
use starling_observe::{Dashboard, DashboardConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::{eventually, node};
use crate::program::{Account, Command};

async fn start_dashboard(node: &Node) -> Dashboard {
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = DashboardConfig { listen, secret: None, losses: Box::new(|_| Vec::new()) };
    Dashboard::start(node.handle(), config).await.unwrap()
}

async fn scrape(dashboard: &Dashboard) -> String {
    let mut stream = TcpStream::connect(dashboard.addr()).await.unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

fn value_of(text: &str, series: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_and_a_host_report_the_backlog() {
    let directory = tempfile::tempdir().unwrap();
    let leader = node(NodeRole::Scheduler, Some(directory.path()), None).await;
    let host = node(NodeRole::Service, None, Some(&leader)).await;
    let account = host.entity::<Account>("ada");
    account.idempotency_key("first").send(Command::Push(1)).await.unwrap();
    account.send(Command::PostHang("bob".to_owned())).await.unwrap();
    host.entities().changes::<Account>("a\"b").await.unwrap();

    let series = [
        "starling_entity_oldest_post_seconds",
        "starling_entity_idempotency_key_bytes",
        r#"starling_entity_feed_lag{type="account",feed="a\"b"}"#,
    ];
    let has_backlog = |text: &str| series.iter().all(|name| value_of(text, name).is_some_and(|value| value > 0.0));
    for node in [&leader, &host] {
        eventually(async || node.entity_metrics().await.is_ok_and(|text| has_backlog(&text))).await;
        let dashboard = start_dashboard(node).await;
        eventually(async || has_backlog(&scrape(&dashboard).await)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reports_its_latencies_and_queued_calls_even_without_a_leader() {
    let directory = tempfile::tempdir().unwrap();
    let leader = node(NodeRole::Scheduler, Some(directory.path()), None).await;
    let host = node(NodeRole::Service, None, Some(&leader)).await;
    for number in 0..3 {
        host.entity::<Account>("ada").send(Command::Push(number)).await.unwrap();
    }
    let stuck = host.entity::<Account>("stuck");
    stuck.tell(Command::Hang).await.unwrap();
    stuck.tell(Command::Read).await.unwrap();

    let labels = format!(r#"type="account",node="{}",name="{}""#, host.id(), host.status().name);
    let queued = format!("starling_entity_queued_calls{{{labels}}}");
    let count = format!("starling_entity_call_seconds_count{{{labels}}}");
    let last_bucket = format!(r#"starling_entity_call_seconds_bucket{{{labels},le="+Inf"}}"#);
    let values = |text: &str| [&queued, &count, &last_bucket].map(|series| value_of(text, series));
    let expected = [2.0, 3.0, 3.0].map(Some);
    eventually(async || host.entity_metrics().await.is_ok_and(|text| values(&text) == expected)).await;

    let dashboard = start_dashboard(&host).await;
    drop(leader);
    eventually(async || host.entity_metrics().await.is_err()).await;
    let text = scrape(&dashboard).await;
    assert_eq!(value_of(&text, &count), Some(3.0), "{text}");
}
