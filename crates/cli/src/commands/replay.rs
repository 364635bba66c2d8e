//! `node replay`, which prints the contents of a scheduler's event record.

use std::fmt;
use std::fs::File;
use std::io::{self, BufReader, Write};
use std::path::PathBuf;

use clap::Args;
use starling_core::ids::{TaskId, Time};
use starling_core::protocol::{Input, InputItem};
use starling_core::record::replay::Replay;
use starling_core::record::{Ending, Header, ReadError, Reader};
use starling_core::scheduler::TaskState;

use crate::config::parse::parse_task;
use crate::error::CliError;
use crate::text::terminal::EscapingWriter;

/// The maximum number of workers, jobs and failures in each list. The others are counted.
const LISTED_MAX: usize = 50;

/// The options of `node replay`.
#[derive(Debug, Args)]
pub(crate) struct ReplayOptions {
    /// The recording, written by `node --record FILE`.
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// The task to show the history of, such as 3141592653.17. Without a task, the recording is summarized.
    #[arg(value_name = "TASK", value_parser = parse_task)]
    task: Option<TaskId>,
}

/// The end of a record.
enum RecordEnd {
    Recorded(Ending),
    /// The record ends without an end marker.
    Open,
    /// An event could not be read.
    Error(ReadError),
}

/// Runs `node replay`.
pub(crate) fn replay(options: &ReplayOptions) -> Result<(), CliError> {
    let record_error = |error| CliError::Record { file: options.file.clone(), error };
    let file = File::open(&options.file).map_err(|error| record_error(error.into()))?;
    let reader = Reader::open(BufReader::new(file)).map_err(record_error)?;
    let mut out = io::BufWriter::new(EscapingWriter::new(io::stdout().lock()));
    let end = match options.task {
        None => print_summary(reader, &mut out),
        Some(task) => print_task_history(reader, task, &mut out)?,
    };
    match end.and_then(|end| out.flush().map(|()| end)) {
        // A killed scheduler leaves a record that ends in the middle of an event. Reading such records is a purpose of
        // this command.
        Ok(RecordEnd::Recorded(_) | RecordEnd::Open | RecordEnd::Error(ReadError::Cut { .. })) => Ok(()),
        Ok(RecordEnd::Error(error)) => Err(record_error(error)),
        // The reader of the output has closed it.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        Err(error) => Err(CliError::Print(error)),
    }
}

fn print_summary(reader: Reader<impl io::Read>, out: &mut impl Write) -> io::Result<RecordEnd> {
    let header = reader.header().clone();
    let mut replay = Replay::new(&header);
    let end = for_each_event(reader, |now, event| {
        replay.step_input(now, event);
        Ok(())
    })?;
    write_summary(out, &header, &mut replay, &end)?;
    Ok(end)
}

/// The outer error means that the task is not in the record, and the inner one that writing the output failed.
fn print_task_history(
    reader: Reader<impl io::Read>,
    task: TaskId,
    out: &mut impl Write,
) -> Result<io::Result<RecordEnd>, CliError> {
    let mut replay = Replay::new(reader.header()).watching(task);
    let mut is_known = false;
    let end = for_each_event(reader, |now, event| {
        let Some(transition) = replay.step_input(now, event) else { return Ok(()) };
        if !is_known {
            is_known = true;
            match replay.kind_name() {
                "" => writeln!(out, "task {task}")?,
                name => writeln!(out, "task {name} ({task})")?,
            }
        }
        writeln!(out, "{transition}")
    });
    if !is_known && end.is_ok() {
        return Err(CliError::NotRecorded(task));
    }
    Ok(end.and_then(|end| {
        writeln!(out, "{:>13} s  {end}", Seconds(replay.summary().last).to_string())?;
        writeln!(out, "{}", replay.scheduler().explain(task))?;
        Ok(end)
    }))
}

/// Calls `step` with each event, until the record ends or cannot be read.
fn for_each_event(
    mut reader: Reader<impl io::Read>,
    mut step: impl FnMut(Time, Input) -> io::Result<()>,
) -> io::Result<RecordEnd> {
    while let Some(item) = reader.next_input() {
        match item {
            Ok(InputItem::Input(now, event)) => step(now, event)?,
            Ok(InputItem::Ended(_, ending)) => return Ok(RecordEnd::Recorded(ending)),
            Err(error) => return Ok(RecordEnd::Error(error)),
        }
    }
    Ok(RecordEnd::Open)
}

fn write_summary(out: &mut impl Write, header: &Header, replay: &mut Replay, end: &RecordEnd) -> io::Result<()> {
    let forgotten = replay.forgotten();
    let counts = replay.scheduler().counts();
    let summary = replay.summary();
    write!(out, "recorded: {} events in {} s", summary.events, Seconds(summary.last))?;
    if header.started_unix_ms > 0 {
        write!(out, " from {}", Utc(header.started_unix_ms))?;
    }
    writeln!(out, "\nends:     {end}")?;

    let gone = summary.workers.values().filter(|worker| worker.lost.is_some()).count();
    writeln!(out, "workers:  {} joined, {gone} lost or left", summary.workers.len())?;
    for (id, worker) in summary.workers.iter().take(LISTED_MAX) {
        write!(out, "  worker {}: {}, node {}, {} threads, ", id.0, worker.name, worker.node, worker.nthreads)?;
        match worker.lost {
            Some(lost) => write!(out, "from {} s to {} s", Seconds(worker.joined), Seconds(lost))?,
            None => write!(out, "from {} s", Seconds(worker.joined))?,
        }
        writeln!(out, ", {} results in {} s", worker.finished, Seconds(Time(worker.run_us)))?;
    }
    write_more(out, summary.workers.len())?;

    let (connected, gone) = summary.clients;
    writeln!(out, "clients:  {connected} connected, {gone} gone")?;
    writeln!(out, "jobs:     {} opened, {} submissions refused", summary.jobs.len(), summary.submissions_refused)?;
    for (id, job) in summary.jobs.iter().take(LISTED_MAX) {
        writeln!(out, "  job {}: {}, client {}, {} tasks", id.0, job.name, job.client.0, job.tasks)?;
    }
    write_more(out, summary.jobs.len())?;

    write!(out, "tasks:    {} submitted; at the end ", counts.total() + forgotten)?;
    for state in STATES {
        if counts.get(state) > 0 {
            write!(out, "{} {state}, ", counts.get(state))?;
        }
    }
    writeln!(out, "{forgotten} forgotten")?;
    let (assigned, finished, record_error) = summary.attempts;
    writeln!(out, "attempts: {assigned} given to workers, {finished} finished, {record_error} failed")?;
    writeln!(out, "lost:     {} results that a client held, and that were computed again", summary.results_lost)?;
    writeln!(out, "failures: {} tasks", summary.failures.len() as u64 + summary.failures_more)?;
    for (failure, results) in summary.failures.values().take(LISTED_MAX) {
        writeln!(out, "  {failure} ({results} results)")?;
    }
    write_more(out, summary.failures.len() + summary.failures_more as usize)
}

/// The states in the order of the summary.
const STATES: [TaskState; 7] = [
    TaskState::Released,
    TaskState::Waiting,
    TaskState::Queued,
    TaskState::NoWorker,
    TaskState::Processing,
    TaskState::Memory,
    TaskState::Erred,
];

fn write_more(out: &mut impl Write, count: usize) -> io::Result<()> {
    if count > LISTED_MAX { writeln!(out, "  and {} more", count - LISTED_MAX) } else { Ok(()) }
}

impl fmt::Display for RecordEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordEnd::Recorded(ending) => write!(f, "{ending}"),
            RecordEnd::Open => write!(f, "without an end marker: the scheduler was killed, or still runs"),
            RecordEnd::Error(error) => write!(f, "{error}; the events before it are shown"),
        }
    }
}

/// A time since the scheduler's start, displayed in seconds.
struct Seconds(Time);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}", self.0.0 / 1_000_000, self.0.0 % 1_000_000)
    }
}

/// Milliseconds since 1970, displayed as date and time.
struct Utc(u64);

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match i64::try_from(self.0 / 1000).ok().and_then(chrono::DateTime::from_timestamp_secs) {
            Some(time) => time.fmt(f),
            None => write!(f, "{} ms after 1970", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_is_formatted_as_a_date() {
        for (millis, date) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_782_399_999, "2000-02-28 23:59:59 UTC"),
            (951_782_400_000, "2000-02-29 00:00:00 UTC"),
            (1_732_550_413_000, "2024-11-25 16:00:13 UTC"),
            (4_107_542_400_000, "2100-03-01 00:00:00 UTC"),
        ] {
            assert_eq!(Utc(millis).to_string(), date);
        }
    }
}
