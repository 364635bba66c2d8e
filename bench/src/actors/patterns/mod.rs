//! The patterns of messages that `bench actors` measures, written once for all systems.
//!
//! A driver is a process that runs one pattern on one system, for which it implements the pattern's traits. The programs
//! in `bench/peers/` include this module by its path, so it uses nothing else of `bench`.
//!
//! A driver gets its [`Assignment`] as an argument. It writes a [`Reply`] to standard output when it is ready, and
//! another for each [`Round`] on its standard input. It exits when that input closes.

use std::io::{Read, Write};
use std::time::{Duration, Instant};

use anyhow::Context;
use serde::{Deserialize, Serialize};

pub(crate) mod durable;
pub(crate) mod local;
pub(crate) mod remote;
mod rounds;
pub(crate) mod topic;

/// The capacity of a peer's bounded mailbox, which equals Starling's window of messages.
pub(crate) const MAILBOX_CAPACITY: usize = 4096;
/// The number of concurrent calls that start, find or check actors outside the measured time.
const CONCURRENT_SETUP_CALLS: usize = 256;
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// What a driver does.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Assignment {
    Local(local::Load),
    Topic,
    /// Hosts the actors that another driver calls.
    Host {
        actors: usize,
    },
    Remote {
        load: remote::Load,
        host: String,
    },
    /// `members` has the addresses of the cluster, unless the driver starts that itself.
    Durable {
        callers: usize,
        members: Vec<String>,
    },
}

/// A line of a driver's standard input, which requests one measurement.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Round {
    /// The callers first run for this time without being measured.
    pub(crate) warm_up: Duration,
    pub(crate) duration: Duration,
}

/// A line of a driver's standard output.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Ready,
    /// A host is ready at this address.
    Listening(String),
    /// The operations per second of a round.
    Rate(f64),
    /// The driver has failed, and exits.
    Error(String),
}

impl Reply {
    fn print(&self) {
        let mut stdout = std::io::stdout().lock();
        // A write fails if `bench` has exited. Standard input is then closed too, so this process exits.
        let _ = serde_json::to_writer(&mut stdout, self);
        let _ = writeln!(stdout).and_then(|()| stdout.flush());
    }
}

/// Runs a driver, on a runtime with a worker thread for each core. The future of `drive` runs on the main thread, which
/// is no worker, and so may block.
pub(crate) fn run_driver(assignment: &str, drive: impl AsyncFnOnce(Assignment) -> anyhow::Result<()>) -> ! {
    let assignment = or_exit(serde_json::from_str(assignment).context("the argument is not an assignment"));
    let runtime = or_exit(tokio::runtime::Runtime::new().context("the runtime cannot be started"));
    or_exit(runtime.block_on(drive(assignment)));
    std::process::exit(0)
}

/// Returns the value, or reports the error to `bench` and exits. This is for handlers, which cannot return an error.
pub(crate) fn or_exit<T>(outcome: anyhow::Result<T>) -> T {
    outcome.unwrap_or_else(|error| {
        Reply::Error(format!("{error:#}")).print();
        std::process::exit(1)
    })
}

/// Reports a host's address, and blocks until standard input closes.
pub(crate) fn serve_as_host(address: String) -> anyhow::Result<()> {
    Reply::Listening(address).print();
    std::io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

/// Repeats a step of the setup until it succeeds, and returns its last error after [`RETRY_TIMEOUT`].
pub(crate) async fn retry<T>(attempt: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(RETRY_INTERVAL).await,
            outcome => return outcome,
        }
    }
}

/// The name of the actor with this number.
pub(crate) fn actor_name(number: usize) -> String {
    format!("actor/{number}")
}

/// Keeps a value until the driver exits. Callers can then share it without a reference count, whose cost would show in
/// the fastest rows.
fn leak<T>(value: T) -> &'static T {
    Box::leak(Box::new(value))
}
