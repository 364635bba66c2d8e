//! Measures one row. Every system gets new processes, which wait while the systems take turns.

use std::process::Stdio;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use anyhow::{bail, ensure};
use starling::ClusterSecret;

use super::etcd::EtcdCluster;
use super::patterns::{Assignment, Reply, Round};
use super::rows::{Load, Row};
use super::systems::System;
use super::{BENCH, programs};
use crate::measure::{BenchPlan, Measurements};
use crate::peers::read_lines;
use crate::processes::OwnedProcess;
use crate::report::ResultLine;

const UNIT: &str = "thousand/s";
/// The timeout for a driver to start, and for each of its rounds.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// The time that a driver has to stop its processes and delete their files.
const GRACE: Duration = Duration::from_secs(5);

pub(super) struct RowResult {
    pub(super) row: &'static Row,
    pub(super) cells: Vec<Cell>,
}

/// The result of one system in one row.
pub(super) struct Cell {
    pub(super) system: System,
    /// The rate of each round, in thousands of operations per second. A failure in any round discards all of them.
    pub(super) rates: anyhow::Result<Vec<f64>>,
}

impl Cell {
    pub(super) fn result_line(&self, row: &Row) -> ResultLine {
        match &self.rates {
            Ok(rates) => {
                let measured = Measurements { values: rates.clone(), ..Measurements::default() };
                ResultLine::new(BENCH, row.name, self.system.name(), UNIT, &measured).without_usage()
            }
            Err(error) => ResultLine::failed(BENCH, row.name, self.system.name(), UNIT, error),
        }
    }
}

/// Measures Starling, and those of `peers` that can run the row.
pub(super) fn measure_row(row: &'static Row, peers: &[System], plan: &BenchPlan) -> RowResult {
    let systems = row.systems().iter().filter(|system| system.is_starling() || peers.contains(system));
    let mut contestants: Vec<_> = systems.map(|&system| (system, Contestant::start(system, row, plan))).collect();
    for _ in 0..plan.runs {
        for (_, contestant) in &mut contestants {
            if let Ok(running) = contestant
                && let Err(error) = running.measure(row.round(plan.quick))
            {
                *contestant = Err(error);
            }
        }
        // Another system begins the next round.
        contestants.rotate_left(1);
    }
    contestants.sort_by_key(|(system, _)| *system);
    let cells = contestants
        .into_iter()
        .map(|(system, contestant)| Cell { system, rates: contestant.map(|contestant| contestant.rates) });
    RowResult { row, cells: cells.collect() }
}

/// The processes of one system, and its rates so far.
struct Contestant {
    // Fields are dropped in this order, so the callers exit before the processes that they call.
    callers: Driver,
    _host: Option<Driver>,
    _etcd: Option<EtcdCluster>,
    rates: Vec<f64>,
}

impl Contestant {
    fn start(system: System, row: &Row, plan: &BenchPlan) -> anyhow::Result<Contestant> {
        ensure!(!plan.is_out_of_time(), "not started: the time limit of --quick is reached");
        let secret = ClusterSecret::generate();
        let (mut host, mut etcd) = (None, None);
        let assignment = match row.load {
            Load::Local(load) => Assignment::Local(load),
            Load::Topic => Assignment::Topic,
            Load::Remote(load) => {
                let host = host.insert(Driver::start(system, &Assignment::Host { actors: load.actors }, &secret)?);
                let Reply::Listening(address) = host.read_reply()? else { bail!("the host has reported no address") };
                Assignment::Remote { load, host: address }
            }
            Load::Durable { callers } if system == System::Etcd => {
                Assignment::Durable { callers, members: etcd.insert(EtcdCluster::start()?).client_addresses() }
            }
            Load::Durable { callers } => Assignment::Durable { callers, members: Vec::new() },
        };
        let callers = Driver::start(system, &assignment, &secret)?;
        let Reply::Ready = callers.read_reply()? else { bail!("the driver's first message is not the ready message") };
        Ok(Contestant { callers, _host: host, _etcd: etcd, rates: Vec::new() })
    }

    fn measure(&mut self, round: Round) -> anyhow::Result<()> {
        self.callers.process.write(&format!("{}\n", serde_json::to_string(&round)?))?;
        let Reply::Rate(rate) = self.callers.read_reply()? else { bail!("the driver has reported no rate") };
        self.rates.push(rate / 1e3);
        Ok(())
    }
}

/// The process of a driver.
struct Driver {
    process: OwnedProcess,
    replies: Receiver<String>,
}

impl Driver {
    fn start(system: System, assignment: &Assignment, secret: &ClusterSecret) -> anyhow::Result<Driver> {
        let mut command = programs::driver_command(system)?;
        command.arg(serde_json::to_string(assignment)?).env("STARLING_SECRET", secret.to_text()).stdout(Stdio::piped());
        let mut process = OwnedProcess::spawn(format!("{system} driver"), command, |_| None)?.with_grace(GRACE);
        let replies = read_lines(&mut process)?;
        Ok(Driver { process, replies })
    }

    fn read_reply(&self) -> anyhow::Result<Reply> {
        match self.replies.recv_timeout(REPLY_TIMEOUT) {
            Ok(line) => match serde_json::from_str(&line)? {
                Reply::Error(error) => bail!("{error}"),
                reply => Ok(reply),
            },
            Err(RecvTimeoutError::Timeout) => bail!("no answer within {} s", REPLY_TIMEOUT.as_secs()),
            Err(RecvTimeoutError::Disconnected) => bail!("the driver has exited{}", self.process.last_output()),
        }
    }
}
