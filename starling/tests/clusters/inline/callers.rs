//! Who runs an inline actor, and what that must not cost its callers.
//!
//! A starved machine can make an actor seem slow. So a test that expects the caller to run it repeats until that happens.

use std::sync::Mutex;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use starling::RemoteError;
use starling_testing::has_own_process;
use tracing::Instrument;

use super::tally::{Later, Step, ring, warm_up};
use super::till::until;
use crate::common::{eventually, with_timeout};

#[tokio::test]
async fn the_caller_runs_an_idle_actor_and_the_tells_of_its_handler() {
    let (node, [tally, next], shared) = ring().await;
    let found = node.lookup_or_start_inline("tally-0", |_| unreachable!("it runs")).await.unwrap();
    assert_eq!(found, tally);
    let recipient = tally.recipient();
    let runs_here = async |handlers: u64, call: &dyn Fn() -> futures::future::BoxFuture<'static, ()>| {
        let attempt = async || {
            warm_up(&next).await;
            warm_up(&tally).await;
            let before = shared.count();
            call().now_or_never()?;
            (shared.count() == before + handlers && shared.has_run_in_current_task()).then_some(())
        };
        eventually(attempt).await;
    };
    runs_here(1, &|| found.send(Step::Count).into_future().map(drop).boxed()).await;
    runs_here(1, &|| recipient.send(Step::Count).into_future().map(drop).boxed()).await;
    runs_here(3, &|| tally.send(Later::Relay(2)).into_future().map(drop).boxed()).await;
    runs_here(3, &|| {
        let tally = tally.clone();
        async move { tally.tell(Step::Pass(2)).await.unwrap() }.boxed()
    })
    .await;
}

#[tokio::test]
async fn a_cancelled_tell_is_not_handled() {
    let (_node, [tally], _) = ring().await;
    warm_up(&tally).await;
    let count_before = tally.send(Step::Read).await.unwrap();
    tokio::task::yield_now().await;
    // Without a further yield, the task's budget runs out, and the remaining tells are pending.
    let completed = (0..1_000).filter_map(|_| tally.tell(Step::Count).now_or_never()).count() as u64;
    assert!((1..1_000).contains(&completed), "{completed}");
    assert_eq!(with_timeout(tally.send(Step::Read)).await, Ok(count_before + completed));
}

#[tokio::test]
async fn do_send_runs_no_handler_and_the_mailbox_is_bounded() {
    let (node, [tally], shared) = ring().await;
    let handled = node.actors().metrics()[0].handled;
    let mut sent = 0;
    let refused = loop {
        match tally.do_send(Step::Count) {
            Ok(()) => sent += 1,
            Err(refused) => break refused,
        }
    };
    assert!(matches!(refused.error, RemoteError::Full { .. }) && (4096 - 64..=4096).contains(&sent), "{sent}");
    assert_eq!(shared.count(), 0);
    assert_eq!(with_timeout(tally.send(Step::Count)).await, Ok(sent + 1), "a send does not overtake them");
    let metrics = &node.actors().metrics()[0];
    assert!(metrics.handled > handled + sent && metrics.mailbox_depth == 0, "{metrics:?}");
}

#[tokio::test]
async fn a_slow_actor_runs_in_its_task_until_it_is_fast_again() {
    let (_node, [tally], shared) = ring().await;
    for _ in 0..20 {
        tally.send(Step::CountSlowly).await.unwrap();
    }
    assert!(!shared.has_run_in_current_task());
    warm_up(&tally).await;
    assert!(shared.has_run_in_current_task());
}

#[tokio::test]
async fn long_chains_of_tells_and_of_sends_need_no_deep_stack() {
    let (_node, [first, ..], shared) = ring::<3>().await;
    first.tell(Step::Pass(50_000)).await.unwrap();
    until(|| shared.count() == 50_001).await;
    assert_eq!(with_timeout(first.send(Later::Relay(3_000))).await, Ok(50_001 + 3_001));
}

#[tokio::test]
async fn endless_messages_starve_neither_other_tasks_nor_timers() {
    let (_node, [first, _, third], shared) = ring().await;
    third.send(Step::Link(third.clone())).await.unwrap();
    third.tell(Step::Pass(u64::MAX)).await.unwrap();
    let (_other_node, [left, right], other_shared) = ring().await;
    left.tell(Step::Pass(u64::MAX)).await.unwrap();
    let teller = first.clone();
    tokio::spawn(async move { while first.send(Step::Read).await.is_ok() {} });
    tokio::spawn(async move { while teller.tell(Step::Read).await.is_ok() {} });
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_millis(1)).await;
        with_timeout(third.send(Step::Read)).await.unwrap();
        with_timeout(right.send(Step::Read)).await.unwrap();
    }
    until(|| shared.count() > 1_000 && other_shared.count() > 1_000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_senders_keep_their_order_on_all_paths() {
    const MESSAGES: u64 = 10_000;
    let (node, [tally], shared) = ring().await;
    let handled = || node.actors().metrics()[0].handled;
    tally.flush().await.unwrap();
    let handled_before = handled();
    let send_all = |sender: usize| {
        let tally = tally.clone();
        tokio::spawn(async move {
            for number in 0..MESSAGES {
                let step = Step::InOrder { sender, number };
                match number % 50 {
                    7 => tally.do_send(step).unwrap(),
                    ..25 => tally.tell(step).await.unwrap(),
                    _ => drop(tally.send(step).await.unwrap()),
                }
            }
        })
    };
    with_timeout(join_all((0..4).map(send_all))).await.into_iter().for_each(Result::unwrap);
    assert_eq!((shared.count(), handled() - handled_before), (4 * MESSAGES, 4 * MESSAGES));
}

#[tokio::test]
async fn an_asynchronous_handler_outlives_its_callers_deadline() {
    let (node, [tally], shared) = ring().await;
    let late = tally.send(Later::PassGate).deadline(Duration::from_millis(10)).await;
    assert!(matches!(late, Err(RemoteError::Deadline { .. })), "{late:?}");
    tally.tell(Later::PassGate).await.unwrap();
    assert_eq!(with_timeout(tally.send(Step::Read)).await, Ok(0), "the actor goes on meanwhile");
    assert_eq!(node.actors().metrics()[0].mailbox_depth, 2);
    shared.gate.add_permits(2);
    with_timeout(tally.flush()).await.unwrap();
    until(|| node.actors().metrics()[0].mailbox_depth == 0).await;
    assert_eq!(shared.count(), 2);
}

#[tokio::test]
async fn concurrent_tells_of_one_task_keep_their_order_beyond_its_budget_and_the_window() {
    const MESSAGES: u64 = 10_000;
    let (_node, [tally], _) = ring().await;
    let tells = (0..MESSAGES).map(|number| tally.tell(Step::InOrder { sender: 0, number }));
    with_timeout(join_all(tells)).await.into_iter().for_each(Result::unwrap);
    assert_eq!(with_timeout(tally.send(Step::Read)).await, Ok(MESSAGES));
}

#[tokio::test]
async fn handlers_that_flush_each_other_or_themselves_do_not_deadlock() {
    let (_node, [first, _], shared) = ring().await;
    first.tell(Later::Flush(5)).await.unwrap();
    until(|| shared.count() == 6).await;
    first.send(Step::Link(first.clone())).await.unwrap();
    with_timeout(first.send(Later::Flush(3))).await.unwrap();
    until(|| shared.count() == 10).await;
}

#[tokio::test]
async fn a_handler_uses_its_nodes_runtime_and_not_that_of_its_caller() {
    let (_node, [tally], shared) = ring().await;
    let call = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            warm_up(&tally).await;
            tally.tell(Step::CountInTask).await.unwrap();
        });
    };
    with_timeout(tokio::task::spawn_blocking(call)).await.unwrap();
    until(|| shared.count() == 1).await;
}

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct LogWriter;

impl std::io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        LOG.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn a_trace_follows_a_message_whoever_runs_its_handler() {
    if !has_own_process("inline::callers::a_trace_follows_a_message_whoever_runs_its_handler") {
        return;
    }
    tracing_subscriber::fmt().with_ansi(false).with_writer(|| LogWriter).init();
    let (_node, [first, _], _) = ring().await;
    // That is more than callers may nest, so some handlers run in their tasks.
    with_timeout(first.send(Later::Relay(20)).into_future().instrument(tracing::info_span!("request"))).await.unwrap();
    let log = String::from_utf8(LOG.lock().unwrap().clone()).unwrap();
    let handler_spans = log.lines().filter(|line| line.contains("relaying"));
    let handler_spans: Vec<&str> = handler_spans.map(|line| line.rsplit_once("handle{").unwrap().1).collect();
    let field = |span: &str, name: &str| -> String {
        span.split_once(name).unwrap().1.chars().take_while(char::is_ascii_hexdigit).collect()
    };
    assert_eq!(handler_spans.len(), 20);
    for (number, span) in handler_spans.iter().enumerate() {
        assert!(span.contains(&format!(r#"actor="tally-{}""#, number % 2)), "{span}");
        assert_eq!(field(span, "trace_id="), field(handler_spans[0], "trace_id="));
    }
}
