//! The metrics of actors on other nodes, and the health of a voter, as a dashboard serves them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use starling::actix::{Actor, Context, Handler, Message, ResponseFuture};
use starling::{ActorEnv, BoxError, DataDir, Node, NodeConfig, NodeRole, RemoteActor, RemoteMessage, Threads};
use starling_observe::{Dashboard, DashboardConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::{eventually, node, with_timeout};

struct Sleeper;

impl Actor for Sleeper {
    type Context = Context<Sleeper>;
}

#[starling::actor]
impl RemoteActor for Sleeper {
    type Args = ();

    fn create((): (), _: &ActorEnv) -> Result<Sleeper, BoxError> {
        Ok(Sleeper)
    }
}

/// Sleeps for this many milliseconds, or panics if there is no number.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Sleeper)]
struct Sleep(Option<u64>);

impl Handler<Sleep> for Sleeper {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, Sleep(ms): Sleep, _: &mut Context<Sleeper>) -> Self::Result {
        Box::pin(tokio::time::sleep(Duration::from_millis(ms.expect("on purpose"))))
    }
}

async fn start_dashboard(node: &Node) -> Dashboard {
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = DashboardConfig { listen, secret: None, losses: Box::new(|_| Vec::new()) };
    Dashboard::start(node.handle(), config).await.unwrap()
}

async fn get(dashboard: &Dashboard, path: &str) -> String {
    let mut stream = TcpStream::connect(dashboard.addr()).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dashboard_reports_the_actors_of_other_nodes_in_a_bounded_number_of_series() {
    const NAME: &str = "a\"} 1\n";
    let scheduler = node(NodeRole::Scheduler, "scheduler", &[]).await;
    let service = node(NodeRole::Service, "service", &scheduler.listen_addrs()).await;
    let dashboard = start_dashboard(&scheduler).await;
    let sleeper = with_timeout(scheduler.spawn::<Sleeper>(NAME, ())).await.unwrap();
    with_timeout(sleeper.send(Sleep(None))).await.unwrap_err();
    eventually(async || sleeper.send(Sleep(Some(20))).await.ok()).await;
    let member = service.start_actor(|_| Sleeper).unwrap();
    for number in 0..600 {
        let addr = service.actors().join_group(format!("group-{number:03}"), member.clone()).unwrap();
        with_timeout(addr.tell(Sleep(Some(3_600_000)))).await.unwrap();
    }
    for _ in 0..3 {
        with_timeout(sleeper.tell(Sleep(Some(3_600_000)))).await.unwrap();
    }

    let actor = format!(r#"actor="a\"}} 1\n",type="{}""#, std::any::type_name::<Sleeper>());
    let labels = format!(r#"{actor},node="{}",name="service""#, service.id());
    let depth = format!("starling_actor_mailbox_depth{{{labels}}} 3\n");
    let text = eventually(async || Some(get(&dashboard, "/metrics").await).filter(|text| text.contains(&depth))).await;
    for line in [
        format!("starling_actor_restarts_total{{{actor}}} 1"),
        format!("starling_actor_messages_total{{{labels}}} 1"),
        format!(r#"starling_actor_handling_seconds_bucket{{{labels},le="0.01"}} 0"#),
        format!(r#"starling_actor_handling_seconds_bucket{{{labels},le="+Inf"}} 1"#),
        r#"starling_actor_mailbox_depth{actor="",type="",node="",name=""} 101"#.to_owned(),
        r#"starling_actors{state="running"} 1"#.to_owned(),
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is missing");
    }
    assert_eq!(text.matches("\nstarling_actor_mailbox_depth{").count(), 501);

    let rows = eventually(async || {
        let rows = serde_json::from_str::<Vec<Value>>(&get(&dashboard, "/api/v1/actor-metrics").await).ok();
        rows.filter(|rows| rows.len() == 601)
    })
    .await;
    let fields = ["name", "node", "state", "restarts", "mailbox_depth", "handled"].map(|field| rows[0][field].clone());
    assert_eq!(json!(fields), json!([NAME, "service", "running", 1, 3, 1]));
    assert!(rows[0]["mean_us"].as_f64().unwrap() >= 20_000.0);
}

/// The values of all series of a metric, by their labels.
async fn scrape(dashboard: &Dashboard, metric: &str) -> BTreeMap<String, u64> {
    let text = get(dashboard, "/metrics").await;
    let lines = text.lines().filter_map(|line| line.strip_prefix(metric)?.strip_prefix('{')?.rsplit_once("} "));
    lines.map(|(labels, value)| (labels.to_owned(), value.parse().unwrap())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn counters_outlive_their_actors() {
    let scheduler = node(NodeRole::Scheduler, "scheduler", &[]).await;
    let service = node(NodeRole::Service, "service", &scheduler.listen_addrs()).await;
    let (dashboard, service) = (start_dashboard(&scheduler).await, &service.handle());
    let mut previous = BTreeMap::new();
    let mut sent = 0;
    // Later rounds have some of the earlier names again, and names that sort before them.
    for first in [400, 200, 0] {
        let names: Vec<String> = (first..first + 600).map(|number| format!("room-{number:04}")).collect();
        for name in &names {
            let room = with_timeout(service.lookup_or_start(name, Threads::Shared, |_| Sleeper)).await.unwrap();
            with_timeout(room.send(Sleep(Some(0)))).await.unwrap();
            sent += 1;
        }
        let has_all = |counters: &BTreeMap<String, u64>| counters.values().sum::<u64>() == sent;
        let counters = async || Some(scrape(&dashboard, "starling_actor_messages_total").await).filter(has_all);
        let running = eventually(counters).await;
        assert_eq!(running.len(), 501);
        assert!(previous.iter().all(|(labels, count)| running[labels] >= *count));
        for name in &names {
            service.actors().unregister(name);
        }
        assert_eq!(eventually(counters).await, running);
        previous = running;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_number_of_actors_is_exact_beyond_the_length_of_their_list() {
    const ACTORS: u64 = 10_050;
    let scheduler = node(NodeRole::Scheduler, "scheduler", &[]).await;
    let service = node(NodeRole::Service, "service", &scheduler.listen_addrs()).await;
    let (dashboard, service) = (start_dashboard(&scheduler).await, service.handle());
    let start = |number| service.lookup_or_start(format!("room-{number}"), Threads::Shared, |_| Sleeper);
    let mut rooms = Vec::new();
    for batch in Vec::from_iter(0..ACTORS).chunks(500) {
        rooms.extend(with_timeout(futures::future::try_join_all(batch.iter().copied().map(start))).await.unwrap());
    }
    let count = async || scrape(&dashboard, "starling_actors").await.get(r#"state="registered""#).copied();
    assert_eq!(eventually(count).await, ACTORS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_has_stopped_on_a_disk_error_is_not_healthy() {
    let directory = tempfile::tempdir().unwrap();
    let mut voters: Vec<Node> = Vec::new();
    for name in ["first", "second", "third"] {
        let config = NodeConfig {
            listen: vec![starling::mesh::parse_addr("127.0.0.1:0").unwrap()],
            join: voters.first().map(Node::listen_addrs).unwrap_or_default(),
            data_dir: Some(DataDir::At(directory.path().join(name))),
            ..NodeConfig::new(NodeRole::Auto)
        };
        voters.push(with_timeout(Node::start_with(config, starling::MeshOptions::default().insecure())).await.unwrap());
    }
    eventually(async || voters.iter().all(|voter| voter.check_safe_to_stop().is_ok()).then_some(())).await;
    eventually(async || voters[0].status().quorum.filter(|quorum| quorum.voters.len() == 3)).await;
    let dashboard = start_dashboard(&voters[2]).await;
    assert_eq!(get(&dashboard, "/health").await, "ok\n");

    // The next election cannot replace the third voter's vote.
    std::fs::create_dir(directory.path().join("third/quorum/vote.new")).unwrap();
    drop(voters.remove(0));
    eventually(async || get(&dashboard, "/health").await.contains("must be restarted").then_some(())).await;
    assert!(voters[1].handle().voter_failure().unwrap().contains("third"));
    assert_ne!(get(&dashboard, "/ready").await, "ready\n");
    assert_eq!(voters[0].handle().voter_failure(), None);
}
