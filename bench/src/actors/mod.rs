//! `bench actors`: request-reply (ask) latency and one-way (tell) throughput for 64-byte actor messages.
//!
//! Latency between two processes depends more on the kernel's choice of cores than on the software. So each side has
//! one thread, pinned to its own core. A raw TCP ping-pong is measured the same way, before and after, as a baseline.
//! In the local case the actor runs on a second thread of the sender's process, pinned to the other core.
//!
//! `crowd` has the cases with 10,000 actors, `million` those with a million, and `stored` those with snapshots.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use starling::ClusterSecret;

use crate::measure::{BenchPlan, Measurements, Repeat, median};
use crate::peers::{self, PeerCase, PeerSystem};
use crate::processes::{OwnedProcess, current_program, exit_with_parent};
use crate::raw_tcp::{Cores, RAW_TCP, RawTcp, available_cores, listening_on, pin};
use crate::report::{BenchReport, ResultLine, SIZE, STARLING, eprint_line};

use parts::ActorLoad;

mod crowd;
mod million;
mod parts;
mod stored;

/// The subcommand's name in the output.
const BENCH: &str = "actors";
/// The environment variable that holds the secret of the two nodes.
const SECRET_ENV: &str = "STARLING_SECRET";
/// The timeout for the other process to start.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const ASKS: u32 = 20_000;
const ASKS_QUICK: u32 = 5_000;
const TELLS: u64 = 2_000_000;
const TELLS_QUICK: u64 = 500_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ActorCase {
    Ask,
    TellRemote,
    TellLocal,
}

impl ActorCase {
    const ALL: [ActorCase; 3] = [ActorCase::Ask, ActorCase::TellRemote, ActorCase::TellLocal];

    fn name(self) -> &'static str {
        match self {
            ActorCase::Ask => "ask-p50",
            ActorCase::TellRemote => "tell-remote",
            ActorCase::TellLocal => "tell-local",
        }
    }

    fn unit(self) -> &'static str {
        if self == ActorCase::Ask { "us" } else { "thousand/s" }
    }

    fn driver_case(self) -> &'static str {
        if self == ActorCase::Ask { "ask" } else { self.name() }
    }

    /// The number of messages of a run.
    fn messages(self, plan: &BenchPlan) -> u64 {
        match (self, plan.quick) {
            (ActorCase::Ask, false) => ASKS.into(),
            (ActorCase::Ask, true) => ASKS_QUICK.into(),
            (_, false) => TELLS,
            (_, true) => TELLS_QUICK,
        }
    }

    /// The number of messages of a peer's run. A slow peer gets fewer, so that its run takes about the same time.
    fn peer_messages(self, peer: PeerSystem, plan: &BenchPlan) -> u64 {
        let limit = match (self, peer) {
            (ActorCase::Ask, PeerSystem::Kameo) => 2_000,
            (ActorCase::Ask, _) => 5_000,
            (ActorCase::TellRemote, PeerSystem::Kameo) => 20_000,
            (ActorCase::TellRemote, _) => 200_000,
            (ActorCase::TellLocal, _) => TELLS,
        };
        let limit = if plan.quick { limit / 4 } else { limit };
        limit.min(self.messages(plan))
    }

    /// The note on Starling's result line.
    fn note(self) -> &'static str {
        match self {
            ActorCase::Ask => "a run is the median ask; encrypted, one core for each process",
            ActorCase::TellRemote => "until all are handled; encrypted, one core for each process",
            ActorCase::TellLocal => "until all are handled; two threads of one process, one core for each",
        }
    }
}

/// The actors of a host process.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum HostKind {
    Single,
    Crowd,
}

/// Runs the host process. It prints its address to standard error, like the raw TCP server.
pub(crate) fn host(kind: HostKind, core: Option<usize>) -> anyhow::Result<()> {
    exit_with_parent();
    if let Some(core) = core {
        pin(core)?;
    }
    let (secret, _) = ClusterSecret::find(None, None)?;
    let ready = |address| eprint_line(format_args!("listening on {address}"));
    match kind {
        HostKind::Single => parts::host(secret, ready),
        HostKind::Crowd => crowd::host(secret, ready),
    }
}

/// Starts the host process, and returns it with its address.
fn start_host(kind: HostKind, secret: &ClusterSecret, core: Option<usize>) -> anyhow::Result<(OwnedProcess, String)> {
    let mut command = Command::new(current_program()?);
    command
        .args(["actor-host", &format!("{kind:?}").to_lowercase()])
        .env(SECRET_ENV, secret.to_text())
        .stdout(Stdio::null());
    if let Some(core) = core {
        command.args(["--core", &core.to_string()]);
    }
    let process = OwnedProcess::spawn("actor-host", command, listening_on)?;
    let address = process.wait_for_match(START_TIMEOUT)?;
    Ok((process, address))
}

/// The cores for the sender and the host. `None` if there is only one core.
fn two_cores() -> anyhow::Result<Option<(usize, usize)>> {
    let cores = available_cores()?;
    Ok(cores.first().copied().zip(cores.get(1).copied()))
}

/// Measures the selected cases.
pub(crate) fn run(plan: &BenchPlan, peers: &[PeerSystem], report: &mut BenchReport) -> anyhow::Result<()> {
    let cases: Vec<ActorCase> = ActorCase::ALL.into_iter().filter(|case| plan.is_selected(case.name())).collect();
    let cores = two_cores()?;
    if cores.is_none() {
        eprint_line(format_args!("{BENCH}: only one core may be used, so nothing is pinned"));
    }
    let has_ask = cases.contains(&ActorCase::Ask);
    // Half of the ping-pongs run before the measurement of Starling, and half after it.
    let half = BenchPlan { runs: plan.runs.div_ceil(2), ..plan.clone() };
    let raw = if has_ask && cores.is_some() { Some(RawTcp::start()?) } else { None };
    let before = raw.as_ref().map(|raw| ping_pongs(&half, raw)).transpose();
    let load = ActorLoad {
        asks: ActorCase::Ask.messages(plan) as u32,
        tells: ActorCase::TellRemote.messages(plan),
        runs: plan.runs,
        budget: plan.budget(),
        timeout: plan.timeout(),
    };
    eprint_line(format_args!("{BENCH}: {STARLING}"));
    let measured = measure(&cases, load, cores);
    let after = raw.as_ref().map(|raw| ping_pongs(&half, raw)).transpose();
    let raw = before.and_then(|before| Ok(before.zip(after?).map(|(before, after)| merge_measurements(before, after))));
    let unpinned = if has_ask && cores.is_some() { Some(unpinned_ask(load)) } else { None };
    match measured {
        Ok(measured) => {
            for (case, measured) in measured {
                report.push(result_line(
                    case,
                    plan,
                    measured,
                    raw.as_ref().ok().and_then(Option::as_ref),
                    unpinned.as_ref(),
                ));
            }
        }
        Err(error) => {
            for case in &cases {
                report.push(ResultLine::failed(BENCH, case.name(), STARLING, case.unit(), format!("{error:#}")));
            }
        }
    }
    let (case, unit) = (ActorCase::Ask.name(), ActorCase::Ask.unit());
    match &raw {
        Ok(Some(raw)) => {
            let note =
                "64 bytes on one socket, one core for each process; half of the runs before Starling, half after";
            report.push(ResultLine::new(BENCH, case, RAW_TCP, unit, raw).note(note));
        }
        Ok(None) => {}
        Err(error) => report.push(ResultLine::failed(BENCH, case, RAW_TCP, unit, format!("{error:#}"))),
    }
    // First the memory, which the others would leave free for reuse. The threads of light actors start unpinned here.
    million::run(plan, report)?;
    crowd::run(plan, report);
    stored::run(plan, report);
    for &peer in peers {
        if peer.is_actor_library() {
            let mut peer_cases = peer_cases(peer, &cases, plan);
            peer_cases.extend(crowd::peer_cases(peer, plan));
            peers::measure(peer, BENCH, peer_cases, false, plan, report);
        } else {
            eprint_line(format_args!("{BENCH}: {peer} is not measured"));
        }
    }
    Ok(())
}

/// Measures Starling, with the host in a child process and the sender on a dedicated thread.
fn measure(
    cases: &[ActorCase],
    load: ActorLoad,
    cores: Option<(usize, usize)>,
) -> anyhow::Result<Vec<(ActorCase, anyhow::Result<Measurements>)>> {
    let (sender_core, host_core) = cores.unzip();
    let secret = ClusterSecret::generate();
    let (_host, address) = start_host(HostKind::Single, &secret, host_core)?;
    let cases = cases.to_vec();
    parts::on_thread(sender_core, move || parts::measure(&address, secret, &cases, load, host_core))
}

/// The median time of an ask in seconds, with neither end pinned to a core.
fn unpinned_ask(load: ActorLoad) -> anyhow::Result<f64> {
    let mut measured = measure(&[ActorCase::Ask], load, None)?;
    let (_, measured) = measured.pop().context("nothing was measured")?;
    median(&measured?.values).context("no request was sent")
}

/// The median times of raw ping-pongs in microseconds.
fn ping_pongs(plan: &BenchPlan, raw: &RawTcp) -> anyhow::Result<Measurements> {
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    while repeat.should_continue() {
        let round_trips = ActorCase::Ask.messages(plan) as u32;
        repeat.add(raw.ping_pong(Cores::Two, round_trips)?.context("two cores are needed")? * 1e6);
    }
    Ok(repeat.finish())
}

/// Merges two measurements of the same thing.
fn merge_measurements(mut first: Measurements, second: Measurements) -> Measurements {
    first.values.extend(second.values);
    first.used.cpu_s += second.used.cpu_s;
    first.used.peak_rss_mb = first.used.peak_rss_mb.max(second.used.peak_rss_mb);
    first
}

/// Starling's result line for a case.
fn result_line(
    case: ActorCase,
    plan: &BenchPlan,
    measured: anyhow::Result<Measurements>,
    raw: Option<&Measurements>,
    unpinned: Option<&anyhow::Result<f64>>,
) -> ResultLine {
    let mut measured = match measured {
        Ok(measured) => measured,
        Err(error) => return ResultLine::failed(BENCH, case.name(), STARLING, case.unit(), format!("{error:#}")),
    };
    for value in &mut measured.values {
        *value = if case == ActorCase::Ask { *value * 1e6 } else { *value / 1e3 };
    }
    let line = ResultLine::new(BENCH, case.name(), STARLING, case.unit(), &measured)
        .note(case.note())
        .with(SIZE, case.messages(plan));
    if case != ActorCase::Ask {
        return line;
    }
    let line = match (median(&measured.values), raw.and_then(|raw| median(&raw.values))) {
        (Some(starling_us), Some(raw)) => line.with_figure("of_raw_tcp", starling_us / raw),
        _ => line,
    };
    match unpinned {
        Some(Ok(seconds)) => line.with_figure("unpinned_us", seconds * 1e6),
        Some(Err(error)) => line.note(format!("it fails without pinning: {error:#}")),
        None => line,
    }
}

/// The cases for a peer.
fn peer_cases(peer: PeerSystem, cases: &[ActorCase], plan: &BenchPlan) -> Vec<PeerCase> {
    let peer_cases = cases.iter().map(|&case| {
        let n = case.peer_messages(peer, plan);
        let figure = move |seconds: f64| if case == ActorCase::Ask { seconds * 1e6 } else { n as f64 / seconds / 1e3 };
        let mut peer_case = PeerCase::new(case.name(), case.unit(), case.driver_case(), n, figure);
        peer_case.reports_size = true;
        let starling_messages = case.messages(plan);
        peer_case.note = match case {
            ActorCase::Ask | ActorCase::TellRemote => "one thread and one core for each process".to_owned(),
            ActorCase::TellLocal => "two threads, not pinned".to_owned(),
        };
        if n < starling_messages {
            peer_case.note.push_str(&format!("; {n} messages a run instead of {starling_messages}"));
        }
        peer_case
    });
    peer_cases.collect()
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    fn plan(quick: bool) -> BenchPlan {
        BenchPlan {
            runs: 1,
            quick,
            workers: 2,
            threads: 1,
            worker_memory: None,
            only: Vec::new(),
            started: Instant::now(),
        }
    }

    /// Runs the host in a thread that ends with the test's process.
    fn spawn_host(secret: &ClusterSecret) -> String {
        let (ready, address) = std::sync::mpsc::sync_channel(1);
        let secret = secret.clone();
        std::thread::spawn(move || parts::host(secret, move |address| ready.send(address).unwrap()));
        address.recv().unwrap()
    }

    #[test]
    fn asks_are_echoed_and_tells_are_counted() {
        let secret = ClusterSecret::generate();
        let address = spawn_host(&secret);
        let (budget, timeout) = (Duration::ZERO, Duration::from_secs(60));
        let load = ActorLoad { asks: 20, tells: 3_000, runs: 1, budget, timeout };
        let measured =
            parts::on_thread(None, move || parts::measure(&address, secret, &ActorCase::ALL, load, None)).unwrap();
        assert_eq!(measured.iter().map(|(case, _)| *case).collect::<Vec<_>>(), ActorCase::ALL);
        for (case, measured) in measured {
            let values = measured.unwrap().values;
            assert!(values.len() == 1 && values[0] > 0.0, "{case:?}: {values:?}");
        }
    }

    #[test]
    fn a_result_has_the_unit_of_its_case_and_the_overhead_over_raw_tcp() {
        let measured = |value: f64| Measurements { values: vec![value], ..Measurements::default() };
        let raw = measured(40.0);
        let ask = result_line(ActorCase::Ask, &plan(false), Ok(measured(50e-6)), Some(&raw), Some(&Ok(30e-6)));
        let ask = serde_json::to_value(ask).unwrap();
        assert_eq!((&ask["median"], &ask["unit"], &ask["of_raw_tcp"]), (&50.0.into(), &"us".into(), &1.25.into()));
        assert_eq!((&ask["unpinned_us"], &ask["n"]), (&30.0.into(), &20_000.into()));
        let tell = serde_json::to_value(result_line(ActorCase::TellLocal, &plan(true), Ok(measured(3e6)), None, None))
            .unwrap();
        assert_eq!(
            (&tell["median"], &tell["unit"], &tell["n"]),
            (&3000.0.into(), &"thousand/s".into(), &500_000.into())
        );
    }

    #[test]
    fn a_slow_peer_gets_fewer_messages_and_a_note() {
        let peer_cases = peer_cases(PeerSystem::Kameo, &ActorCase::ALL, &plan(false));
        let sizes: Vec<u64> = peer_cases.iter().map(|peer_case| peer_case.n).collect();
        assert_eq!(sizes, [2_000, 20_000, 2_000_000]);
        assert!(peer_cases[1].note.contains("20000 messages a run instead of 2000000"), "{}", peer_cases[1].note);
        assert!(!peer_cases[2].note.contains("instead"), "{}", peer_cases[2].note);
        // 20,000 messages in 2 s are 10 thousand per second.
        assert_eq!((peer_cases[1].figure)(2.0), 10.0);
        assert_eq!((peer_cases[0].figure)(400e-6), 400.0);
    }

    #[test]
    fn a_panic_in_the_measuring_thread_is_an_error() {
        let error = parts::on_thread::<()>(None, || panic!("for the test")).unwrap_err();
        assert_eq!(error.to_string(), "the measuring thread panicked");
    }
}
