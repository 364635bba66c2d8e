//! Tests of a running dashboard against a fake cluster.

use std::any::Any;
use std::net::SocketAddr;
use std::time::{Duration, Instant, UNIX_EPOCH};

use async_trait::async_trait;
use serde_json::{Value, json};
use starling_actors::coordination::LoggedEvent;
use starling_actors::metrics::FeedLag;
use starling_actors::{
    ActorState, ActorStatus, LogLine, MemberStatus, NodeLog, NodeStatus, Profile, ProfileStack, WorkerVitals,
};
use starling_core::explain::{Explanation, Why};
use starling_core::ids::{Attempt, JobId, KindId, NodeId, TaskId, Term, Time, WorkerId};
use starling_core::outcomes::Outcomes;
use starling_core::protocol::{EntityHost, EntityLoad, EntityOverview, EntityTypeOverview, ExchangeStats};
use starling_core::query::{FailurePage, FunctionProgress, GraphNode, JobGraph, NbytesOf, RecentFailure, WorkerReport};
use starling_core::scaling::{Demand, WorkerLoad};
use starling_core::share::JobShare;
use starling_core::task_state::TaskState;
use starling_core::task_stream::{StreamFailure, StreamPage, TaskOutcome, TaskRecord};
use starling_core::wire::{JobSummary, WorkerInfo, WorkerStatus};
use starling_runtime::mesh::Role;
use starling_runtime::secret::ClusterSecret;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::access::TokenSource;
use crate::actor_series::HostSeries;
use crate::actors::HostMetrics;
use crate::source::{DashboardSource, HasWhat, SourceError};
use crate::{Dashboard, Token, Viewer};

/// A cluster with one worker and one job, in which a task has failed.
struct FakeCluster {
    has_leader: bool,
}

const NODE: NodeId = NodeId([7; 32]);
const OUTCOMES: Outcomes = Outcomes { succeeded: 3, failed: 1, cancelled: 2, never_ran: 0, unknown: 0 };

fn task() -> TaskId {
    TaskId::new(JobId(7), 12)
}

fn failed_computation() -> Value {
    let function = json!({"name": "count", "tasks": 3, "finished_tasks": 1, "seconds": 0.5});
    let frame = json!({"file": "analysis.py", "line": 4, "function": "count"});
    let cause = json!({"type": "KeyError", "message": "'day'", "note": null, "traceback": [frame], "cause": null});
    let error = json!({
        "type": "OSError", "message": "no such file", "note": "Raised on partition 2", "traceback": [frame],
        "cause": cause
    });
    json!({
        "number": 1, "job": 7, "name": "analysis.py:12", "kind": "compute", "started_ms": 1, "seconds": 1.5,
        "outcome": "failed", "tasks": 3, "finished_tasks": 1, "failed_tasks": 1, "is_exact": true,
        "seconds_left": null, "functions": [function], "error": error
    })
}

#[async_trait]
impl DashboardSource for FakeCluster {
    fn status(&self) -> NodeStatus {
        let member =
            MemberStatus { node: NODE, name: "alpha".to_owned(), role: Role::Auto, keeps: true, addrs: Vec::new() };
        NodeStatus {
            node: NODE,
            name: "alpha".to_owned(),
            term: Some(Term(3)),
            leader: self.has_leader.then_some(NODE),
            quorum: None,
            members: vec![member],
        }
    }

    fn has_failed(&self) -> bool {
        false
    }

    fn not_ready(&self) -> Option<String> {
        None
    }

    fn unsafe_to_stop(&self) -> Option<String> {
        Some("it is the only voter".to_owned())
    }

    fn losses(&self, _: &NodeStatus) -> Vec<String> {
        vec!["alpha is the only worker".to_owned()]
    }

    async fn workers(&self) -> Result<Vec<WorkerReport>, SourceError> {
        let info = WorkerInfo { node: NODE, name: "alpha".to_owned(), nthreads: 2, ..WorkerInfo::default() };
        let worker = WorkerReport {
            worker: WorkerId(1),
            info,
            status: WorkerStatus::default(),
            processing: 1,
            queued: 0,
            outputs: 0,
            nbytes: 0,
            occupancy_us: 10,
        };
        Ok(vec![worker])
    }

    async fn jobs(&self) -> Result<Vec<(JobSummary, Outcomes)>, SourceError> {
        let job = JobSummary { job: JobId(7), processing: 1, erred: 1, ..JobSummary::default() };
        Ok(vec![(job, OUTCOMES)])
    }

    async fn failures(&self, since: u64) -> Result<Option<FailurePage>, SourceError> {
        let (message, traceback) = ("no such file".to_owned(), Some("Traceback".to_owned()));
        let failure = RecentFailure { task: task(), at: Time(1_000), message, traceback };
        let failures = Vec::from_iter((since == 0).then_some(failure));
        Ok(Some(FailurePage { term: Term(3), now: Time(2_000), end: 1, failures }))
    }

    async fn demand(&self) -> Result<Demand, SourceError> {
        let mut demand = Demand::default();
        demand.workers.push(WorkerLoad::default());
        Ok(demand)
    }

    async fn shares(&self) -> Result<Vec<JobShare>, SourceError> {
        let mut share = JobShare::default();
        (share.job, share.threads) = (JobId(7), 0.96);
        Ok(vec![share])
    }

    async fn exchanges(&self) -> Result<Vec<ExchangeStats>, SourceError> {
        Ok(vec![ExchangeStats { job: JobId(7), name: "count".to_owned(), ..ExchangeStats::default() }])
    }

    async fn last_events(&self, _: &str, _: u64) -> Result<Vec<LoggedEvent>, SourceError> {
        let run = |tasks| json!({"run": "a", "journal": "j", "tasks": tasks, "resumed_tasks": 1, "notes": []});
        let steps = json!({"name": "sum", "steps": 2, "engine_steps": 2});
        let computations = json!({"client": "a", "computations": [failed_computation()]});
        let messages = [run(2), run(3), steps, json!("other"), computations];
        let event = |(number, message): (u64, Value)| LoggedEvent {
            number,
            at: UNIX_EPOCH + Duration::from_millis(number),
            value: json!({"starling.python": [message.to_string()]}),
        };
        Ok((1..).zip(messages).map(event).collect())
    }

    async fn progress(&self) -> Result<Vec<(FunctionProgress, Outcomes)>, SourceError> {
        let states = vec![(TaskState::Processing, 1), (TaskState::Erred, 1)];
        Ok(vec![(FunctionProgress { job: JobId(7), name: "count".to_owned(), states, forgotten: 5 }, OUTCOMES)])
    }

    async fn outputs(&self) -> Result<Vec<NbytesOf>, SourceError> {
        Ok(vec![NbytesOf { name: "count".to_owned(), outputs: 2, nbytes: 100 }])
    }

    async fn has_what(&self) -> Result<HasWhat, SourceError> {
        Ok([(NODE, vec![(task(), 100)])].into())
    }

    async fn record(&self) -> Result<Box<dyn Any + Send>, SourceError> {
        Ok(Box::new(()))
    }

    async fn stream(&self, since: u64) -> Result<StreamPage, SourceError> {
        let record = TaskRecord {
            task: task(),
            kind: KindId(1),
            worker: WorkerId(1),
            attempt: Attempt(1),
            ended: Time(1_000),
            run_us: 500,
            nbytes: 0,
            outcome: TaskOutcome::Failed,
        };
        // Five tasks finished before the first poll, and only the last is retained.
        let is_new = since <= 4;
        Ok(StreamPage {
            term: Term(3),
            now: Time(2_000),
            first: since.clamp(4, 5),
            end: 5,
            forgotten: 4_u64.saturating_sub(since),
            records: if is_new { vec![record] } else { Vec::new() },
            kinds: vec![(KindId(1), "count".to_owned())],
            workers: Vec::new(),
            failures: vec![StreamFailure { number: 4, message: "no such file".to_owned() }],
        })
    }

    async fn explain(&self, task: TaskId) -> Result<Explanation, SourceError> {
        Ok(Explanation { task, name: "count".to_owned(), why: Why::Released })
    }

    async fn tasks_in(
        &self,
        _: TaskState,
        _: Option<JobId>,
        _: u32,
    ) -> Result<(Vec<(TaskId, String)>, bool), SourceError> {
        Ok((vec![(task(), "count".to_owned())], false))
    }

    async fn graph(&self, _: JobId, _: u32) -> Result<JobGraph, SourceError> {
        let node = GraphNode { name: "count".to_owned(), task: None, states: vec![(TaskState::Erred, 1)] };
        Ok(JobGraph { nodes: vec![node], edges: vec![(0, 0, 1)] })
    }

    async fn actors(&self) -> Result<Vec<ActorStatus>, SourceError> {
        Ok(vec![ActorStatus {
            name: "totals".to_owned(),
            type_name: "services::Total".to_owned(),
            node: Some(NODE),
            node_name: Some("alpha".to_owned()),
            state: ActorState::Running,
            restarts: 0,
            problem: None,
        }])
    }

    async fn actor_metrics(&self) -> Result<Vec<HostMetrics>, SourceError> {
        let mut totals = starling_remote::ActorMetrics::default();
        (totals.name, totals.type_name) = ("totals".to_owned(), "services::Total".to_owned());
        (totals.handled, totals.handling_times.counts[1]) = (3, 3);
        Ok(vec![HostMetrics { node: NODE, name: "alpha".to_owned(), actors: vec![totals] }])
    }

    async fn actor_series(&self) -> Result<Vec<HostSeries>, SourceError> {
        Ok(Vec::new())
    }

    async fn actor_counts(&self) -> Result<Option<Vec<(ActorState, u64)>>, SourceError> {
        Ok(None)
    }

    async fn entities(&self) -> Result<Option<EntityOverview>, SourceError> {
        let (mut overview, mut cart) = (EntityOverview::default(), EntityTypeOverview::default());
        let (mut host, mut load) = (EntityHost::default(), EntityLoad::default());
        load.stuck = 2;
        (host.node, host.version, host.load) = (NODE, 1, Some(load));
        (cart.name, cart.version, cart.hosts) = ("cart".to_owned(), 1, vec![host, EntityHost::default()]);
        (overview.types, overview.dead_letters, overview.lagging) = (vec![cart], 3, vec![NODE]);
        Ok(Some(overview))
    }

    async fn entity_feeds(&self) -> Vec<FeedLag> {
        vec![FeedLag { type_name: "cart".to_owned(), name: "report".to_owned(), pending: 4 }]
    }

    async fn entity_backlog_metrics(&self) -> String {
        "starling_entity_oldest_post_seconds 4\n".to_owned()
    }

    fn own_entity_metrics(&self) -> String {
        "starling_entity_queued_calls 5\n".to_owned()
    }

    async fn vitals(&self) -> Result<Vec<WorkerVitals>, SourceError> {
        Ok(vec![WorkerVitals {
            node: NODE,
            name: "alpha".to_owned(),
            process_bytes: 900,
            cpu_percent: 150.4,
            memory_limit: Some(1_000),
            spill_at: Some(700),
            pause_at: Some(800),
            memory_outputs: 100,
            disk_outputs: 20,
            spilled: 20,
            disk_free: None,
            received: vec![(NODE, 7)],
            sent: 7,
            finished: 3,
            failed: 1,
            run_us: 2_500_000,
        }])
    }

    async fn logs(&self, nodes: &[NodeId], lines_max: u32) -> Vec<NodeLog> {
        let line = LogLine { at_ms: 5, is_error: true, text: "the disk is full".to_owned() };
        let lines = if lines_max > 0 { vec![line] } else { Vec::new() };
        let log = |node: &NodeId| NodeLog { node: *node, round_trip: Duration::from_micros(250), lines: lines.clone() };
        nodes.iter().map(log).collect()
    }

    async fn profile(&self, _: Option<NodeId>, _: f32) -> Result<Profile, SourceError> {
        let stack = ProfileStack { function: "count".to_owned(), frames: vec!["count::lines".to_owned()], samples: 3 };
        Ok(Profile { samples: 3, stacks: vec![stack] })
    }
}

async fn dashboard() -> Dashboard {
    start_dashboard(FakeCluster { has_leader: true }).await
}

async fn start_dashboard(cluster: FakeCluster) -> Dashboard {
    Dashboard::of_source(Box::new(cluster), SocketAddr::from(([127, 0, 0, 1], 0)), None).await.unwrap()
}

async fn request(addr: SocketAddr, path: &str) -> TcpStream {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    let text = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(text.as_bytes()).await.unwrap();
    stream
}

/// The status and body of a response.
async fn get(dashboard: &Dashboard, path: &str) -> (u16, String) {
    let mut response = String::new();
    request(dashboard.addr(), path).await.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

/// The data of the next message with this name in a live stream.
async fn next_message(lines: &mut (impl AsyncBufReadExt + Unpin), event: &str) -> Value {
    let mut line = String::new();
    while line.trim_end() != format!("event: {event}") {
        line.clear();
        assert!(lines.read_line(&mut line).await.unwrap() > 0, "the stream has ended");
    }
    line.clear();
    lines.read_line(&mut line).await.unwrap();
    serde_json::from_str(line.strip_prefix("data: ").unwrap()).unwrap()
}

/// The first difference between a value and its schema.
fn schema_mismatch(document: &Value, schema: &Value, value: &Value, json_path: &str) -> Option<String> {
    if let Some(name) = schema["$ref"].as_str() {
        let schema = document.pointer(name.trim_start_matches('#')).unwrap();
        return schema_mismatch(document, schema, value, json_path);
    }
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let types = schema["type"].as_array().cloned().unwrap_or_else(|| vec![schema["type"].clone()]);
    let has_valid_type =
        types.iter().any(|schema_type| schema_type == kind || (schema_type == "number" && kind == "integer"));
    let is_listed = schema["enum"].as_array().is_none_or(|variants| variants.contains(value));
    if !has_valid_type || !is_listed {
        return Some(format!("{json_path} is {value}, and not {schema}"));
    }
    let items = value.as_array().into_iter().flatten();
    let in_items =
        items.filter_map(|item| schema_mismatch(document, &schema["items"], item, &format!("{json_path}[]")));
    let fields = value.as_object().into_iter().flatten();
    let in_fields = fields.filter_map(|(name, field)| {
        let field_schema = schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
        if field_schema.is_object() {
            schema_mismatch(document, field_schema, field, &format!("{json_path}.{name}"))
        } else {
            Some(format!("{json_path}.{name} is not in the document"))
        }
    });
    let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let missing = required
        .filter(|name| value.is_object() && value.get(name).is_none())
        .map(|name| format!("{json_path}.{name} is missing"));
    in_items.chain(in_fields).chain(missing).next()
}

#[tokio::test]
async fn responses_match_the_openapi_document() {
    let dashboard = dashboard().await;
    let document: Value = serde_json::from_str(&get(&dashboard, "/api/openapi.json").await.1).unwrap();
    for (path, item) in document["paths"].as_object().unwrap() {
        let schema = &item["get"]["responses"]["200"]["content"]["application/json"]["schema"];
        if schema.is_null() {
            continue;
        }
        let path = path.replace("{task}", "7.12").replace("{job}", "7");
        let path = if path.ends_with("/tasks") { path + "?state=erred" } else { path };
        let (status, text) = get(&dashboard, &path).await;
        let value = serde_json::from_str(&text).unwrap();
        assert_eq!((status, schema_mismatch(&document, schema, &value, "")), (200, None), "{path}");
    }
}

#[tokio::test]
async fn live_updates_match_the_openapi_document() {
    let dashboard = dashboard().await;
    let document: Value = serde_json::from_str(&get(&dashboard, "/api/openapi.json").await.1).unwrap();
    let mut lines = BufReader::new(request(dashboard.addr(), "/api/v1/stream").await);
    let update = next_message(&mut lines, "update").await;
    assert_eq!(schema_mismatch(&document, &document["components"]["schemas"]["Update"], &update, ""), None);
}

#[tokio::test]
async fn a_failure_comes_with_its_task() {
    let dashboard = dashboard().await;
    let mut lines = BufReader::new(request(dashboard.addr(), "/api/v1/stream").await);
    let update = next_message(&mut lines, "update").await;
    let event = update["events"].as_array().unwrap().iter().find(|event| event["level"] == "error").unwrap();
    assert_eq!((&event["text"], &event["task"]), (&Value::from("no such file"), &Value::from("7.12")));
    assert_eq!(event["traceback"], "Traceback");
}

#[tokio::test]
async fn earlier_tasks_have_bars_and_do_not_count_for_the_rate() {
    let dashboard = dashboard().await;
    let mut lines = BufReader::new(request(dashboard.addr(), "/api/v1/stream").await);
    let update = next_message(&mut lines, "update").await;
    assert_eq!(update["bars"]["rows"].as_array().unwrap().len(), 1);
    assert_eq!((update["bars"]["forgotten"].as_u64(), update["sample"]["rate"].as_f64()), (Some(0), Some(0.0)));
}

#[tokio::test]
async fn a_cluster_without_a_leader_is_not_ready() {
    let dashboard = start_dashboard(FakeCluster { has_leader: false }).await;
    assert_eq!(get(&dashboard, "/ready").await.0, 503);
}

#[tokio::test]
async fn prometheus_metrics_include_process_memory() {
    let text = get(&dashboard().await, "/metrics").await.1;
    let labels = format!("{{node=\"{NODE}\",name=\"alpha\"}}");
    assert!(text.contains(&format!("starling_worker_process_memory_bytes{labels} 900\n")), "{text}");
}

#[tokio::test]
async fn entities_have_metrics_and_a_needed_voter_is_not_safe_to_stop() {
    let dashboard = dashboard().await;
    let text = get(&dashboard, "/metrics").await.1;
    let stuck = format!("starling_entity_stuck_handlers{{type=\"cart\",node=\"{NODE}\",name=\"alpha\"}} 2\n");
    assert!(text.contains(&stuck) && text.contains("starling_entity_dead_letters 3\n"), "{text}");
    assert_eq!(get(&dashboard, "/safe-to-stop").await, (503, "it is the only voter\n".to_owned()));
}

#[tokio::test]
async fn a_node_reports_its_own_entity_metrics_without_a_leader() {
    for has_leader in [true, false] {
        let text = get(&start_dashboard(FakeCluster { has_leader }).await, "/metrics").await.1;
        assert!(text.contains("starling_entity_queued_calls 5\n"), "{text}");
        assert_eq!(text.contains("starling_entity_oldest_post_seconds 4\n"), has_leader, "{text}");
    }
}

#[tokio::test]
async fn logs_are_read_without_a_leader() {
    let text = get(&start_dashboard(FakeCluster { has_leader: false }).await, "/api/v1/logs").await.1;
    assert_eq!(text, r#"{"lines":[{"node":"alpha","at_ms":5,"level":"error","text":"the disk is full"}],"silent":[]}"#);
}

#[tokio::test]
async fn a_run_has_only_its_latest_summary() {
    let text = get(&dashboard().await, "/api/v1/resumed-runs").await.1;
    assert_eq!(text, r#"[{"at_ms":2,"run":"a","journal":"j","tasks":3,"resumed_tasks":1,"notes":[]}]"#);
}

#[tokio::test]
async fn a_computation_has_the_fields_that_its_client_has_published() {
    let text = get(&dashboard().await, "/api/v1/client-computations").await.1;
    let mut expected = failed_computation();
    expected["at_ms"] = json!(5);
    expected["client"] = json!("a");
    expected["is_stale"] = json!(false);
    assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), json!([expected]));
}

#[tokio::test]
async fn a_large_output_has_its_function_and_its_holder() {
    let text = get(&dashboard().await, "/api/v1/outputs/largest").await.1;
    assert!(text.contains(r#"{"task":"7.12","name":"count","nbytes":100,"holders":["alpha"]}"#), "{text}");
}

#[tokio::test]
async fn tasks_are_recorded_from_the_first_poll_while_there_is_a_leader() {
    for (has_leader, expected) in [(true, [true, false]), (false, [true, true])] {
        let dashboard = start_dashboard(FakeCluster { has_leader }).await;
        let mut lines = BufReader::new(request(dashboard.addr(), "/api/v1/stream").await);
        for is_after_gap in expected {
            assert_eq!(next_message(&mut lines, "update").await["sample"]["is_after_gap"], is_after_gap);
        }
    }
}

#[tokio::test]
async fn on_localhost_only_the_token_is_admitted_and_a_wrong_one_waits() {
    let secret = ClusterSecret::generate();
    let (cluster, listen) = (FakeCluster { has_leader: true }, SocketAddr::from(([127, 0, 0, 1], 0)));
    let dashboard =
        Dashboard::of_source(Box::new(cluster), listen, Some(TokenSource::Fixed(secret.clone()))).await.unwrap();
    let status_with = async |header: String| {
        let mut stream = TcpStream::connect(dashboard.addr()).await.unwrap();
        let head = "GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n";
        stream.write_all(format!("{head}{header}\r\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response.split(' ').nth(1).unwrap().to_owned()
    };
    let bearer = |secret: &ClusterSecret| format!("Authorization: Bearer {}\r\n", Token::of(secret));
    assert_eq!(status_with(String::new()).await, "401");
    assert_eq!(status_with(bearer(&secret)).await, "200");
    for path in ["/api/v1/overview", "/api/v1/stream", "/api/v1/logs", "/api/v1/entities", "/api/v1/profile"] {
        assert_eq!(get(&dashboard, path).await.0, 401, "{path}");
    }
    // The fake cluster cannot spare this node.
    for (path, status) in [("/", 200), ("/health", 200), ("/ready", 200), ("/safe-to-stop", 503)] {
        assert_eq!(get(&dashboard, path).await.0, status, "{path}");
    }
    let requested_at = Instant::now();
    assert_eq!(status_with(bearer(&ClusterSecret::generate())).await, "401");
    assert!(requested_at.elapsed() >= Duration::from_secs(1));
}

#[tokio::test]
async fn an_invalid_task_id_is_a_bad_request() {
    assert_eq!(get(&dashboard().await, "/api/v1/tasks/twelve").await.0, 400);
}

#[tokio::test]
async fn a_profile_has_a_maximum_duration() {
    let dashboard = dashboard().await;
    let mut statuses = Vec::new();
    for seconds in ["1", "15.5", "-1", "NaN"] {
        statuses.push(get(&dashboard, &format!("/api/v1/profile?seconds={seconds}")).await.0);
    }
    assert_eq!(statuses, [200, 400, 400, 400]);
}

#[tokio::test]
async fn a_profile_of_an_unknown_node_is_refused() {
    assert_eq!(get(&dashboard().await, "/api/v1/profile?node=0aa98b402b1e").await.0, 404);
}

#[tokio::test]
async fn a_port_in_use_is_skipped() {
    let first = dashboard().await;
    let second = Dashboard::of_source(Box::new(FakeCluster { has_leader: true }), first.addr(), None).await.unwrap();
    assert!(second.addr().port() > first.addr().port());
}

#[tokio::test]
async fn a_viewer_sees_tasks_that_end() {
    let cluster = FakeCluster { has_leader: true };
    let status = cluster.status();
    let viewer = Viewer::of_source(Box::new(cluster), status).await;
    // The first bar arrives with the second poll.
    while viewer.overview().await.bars.rows.is_empty() {
        tokio::task::yield_now().await;
    }
    assert_eq!(viewer.overview().await.functions[&0].failed, 1);
}
