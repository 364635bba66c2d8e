//! The metrics of actors on other nodes, as a dashboard serves them.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use starling::actix::{Actor, Context, Handler, Message, ResponseFuture};
use starling::{ActorEnv, BoxError, NodeRole, RemoteActor, RemoteMessage};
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
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = DashboardConfig { listen, secret: None, losses: Box::new(|_| Vec::new()) };
    let dashboard = Dashboard::start(scheduler.handle(), config).await.unwrap();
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
