//! Raw TCP baselines: loopback latency and throughput, for comparison with network-bound results.
//!
//! The server is this program in a child process, so that waking it costs the same as in a cluster. The kernel may put
//! both ends of a ping-pong on one core, where it takes a tenth of the time. So both ends are pinned, and each result
//! states how many cores it used.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::measure::median;
use crate::processes::{OwnedProcess, current_program};

/// The name of the raw sockets in the output.
pub(crate) const RAW_TCP: &str = "raw-tcp";
/// The size of a ping and of a pong.
const PING_BYTES: usize = 64;
/// The size of each write and read.
const BLOCK_BYTES: usize = 1 << 20;
/// The timeout for the other process to start and to answer.
const SERVER_TIMEOUT: Duration = Duration::from_secs(20);

const PING_PONG: u8 = b'p';
const STREAM: u8 = b's';

/// Runs the server: one connection at a time, until the parent process exits.
pub(crate) fn serve() -> anyhow::Result<()> {
    crate::processes::exit_with_parent();
    let listener = TcpListener::bind("127.0.0.1:0")?;
    crate::report::eprint_line(format_args!("listening on {}", listener.local_addr()?));
    for stream in listener.incoming() {
        // A broken connection means that the client has exited.
        let _ = stream.and_then(handle_connection);
    }
    Ok(())
}

/// Serves one connection. Its first byte is the kind of measurement, its second the core for a ping-pong.
fn handle_connection(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut mode = [0; 2];
    stream.read_exact(&mut mode)?;
    if mode[0] == PING_PONG {
        pin(mode[1].into())?;
        let mut ping = [0; PING_BYTES];
        loop {
            match stream.read_exact(&mut ping) {
                Ok(()) => stream.write_all(&ping)?,
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
    let block = vec![7_u8; BLOCK_BYTES];
    loop {
        let mut nbytes = [0; 8];
        match stream.read_exact(&mut nbytes) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
            Err(error) => return Err(error),
        }
        let mut remaining = u64::from_le_bytes(nbytes);
        while remaining > 0 {
            let write_len = remaining.min(BLOCK_BYTES as u64);
            stream.write_all(&block[..write_len as usize])?;
            remaining -= write_len;
        }
    }
}

/// The cores on which the two ends of a ping-pong run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cores {
    /// Both on one core.
    One,
    /// Each on a core of its own, so that every message wakes a core.
    Two,
}

/// The cores that this process may use.
pub(crate) fn available_cores() -> io::Result<Vec<usize>> {
    let set = sched_getaffinity(None)?;
    Ok((0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).collect())
}

/// Pins the calling thread to a core.
pub(crate) fn pin(core: usize) -> io::Result<()> {
    if core >= CpuSet::MAX_CPU {
        return Err(io::Error::new(ErrorKind::InvalidInput, "there is no such core"));
    }
    let mut set = CpuSet::new();
    set.set(core);
    Ok(sched_setaffinity(None, &set)?)
}

/// The server process.
pub(crate) struct RawTcp {
    _process: OwnedProcess,
    address: String,
}

impl RawTcp {
    /// Starts the other process.
    pub(crate) fn start() -> anyhow::Result<RawTcp> {
        let mut command = Command::new(current_program()?);
        command.arg("raw-tcp").stdout(Stdio::null());
        let process = OwnedProcess::spawn("raw-tcp", command, listening_on)?;
        let address = process.wait_for_match(SERVER_TIMEOUT)?;
        Ok(RawTcp { _process: process, address })
    }

    /// The median time of `trips` ping-pongs in seconds. `None` if two cores are needed and there is only one.
    pub(crate) fn ping_pong(&self, cores: Cores, trips: u32) -> anyhow::Result<Option<f64>> {
        let available = available_cores()?;
        let client_core = *available.first().context("no core may be used")?;
        let server_core = match cores {
            Cores::One => client_core,
            Cores::Two => match available.get(1) {
                Some(server_core) => *server_core,
                None => return Ok(None),
            },
        };
        let server_core = u8::try_from(server_core).context("the core's number is too large")?;
        let address = self.address.clone();
        // Only this thread is pinned.
        let pinned = std::thread::spawn(move || {
            pin(client_core)?;
            ping_pong(&mut connect(&address, PING_PONG, server_core)?, trips)
        });
        let median = pinned.join().map_err(|_| anyhow!("the pinging thread panicked"))?;
        Ok(Some(median.context("the raw TCP process does not answer")?))
    }

    /// Opens a connection for [`receive`].
    pub(crate) fn stream(&self) -> anyhow::Result<TcpStream> {
        connect(&self.address, STREAM, 0).context("the raw TCP process does not answer")
    }
}

/// The address in a line such as `listening on 127.0.0.1:80`.
pub(crate) fn listening_on(line: &str) -> Option<String> {
    line.split_once("listening on ").map(|(_, address)| address.trim().to_owned())
}

fn connect(address: &str, mode: u8, core: u8) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(SERVER_TIMEOUT))?;
    stream.write_all(&[mode, core])?;
    Ok(stream)
}

fn ping_pong(stream: &mut TcpStream, trips: u32) -> io::Result<f64> {
    let mut seconds = Vec::with_capacity(trips as usize);
    let mut pong = [0; PING_BYTES];
    for trip in 0..trips {
        let ping = [trip as u8; PING_BYTES];
        let started = Instant::now();
        stream.write_all(&ping)?;
        stream.read_exact(&mut pong)?;
        seconds.push(started.elapsed().as_secs_f64());
        if pong != ping {
            return Err(io::Error::new(ErrorKind::InvalidData, "the pong differs from the ping"));
        }
    }
    Ok(median(&seconds).unwrap_or(0.0))
}

/// Fills `buffer` with bytes from the server, and returns the elapsed seconds.
pub(crate) fn receive(stream: &mut TcpStream, buffer: &mut [u8]) -> io::Result<f64> {
    let started = Instant::now();
    stream.write_all(&(buffer.len() as u64).to_le_bytes())?;
    for block in buffer.chunks_mut(BLOCK_BYTES) {
        stream.read_exact(block)?;
    }
    Ok(started.elapsed().as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the server in a thread that ends with the test.
    fn serve_one() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || handle_connection(listener.accept().unwrap().0));
        address
    }

    #[test]
    fn pings_are_echoed() {
        let mut stream = connect(&serve_one(), PING_PONG, available_cores().unwrap()[0] as u8).unwrap();
        assert!(ping_pong(&mut stream, 50).unwrap() > 0.0);
    }

    #[test]
    fn requested_blocks_arrive_complete_and_repeatedly() {
        let mut stream = connect(&serve_one(), STREAM, 0).unwrap();
        for _ in 0..2 {
            let mut buffer = vec![0; 3 * BLOCK_BYTES + 5];
            assert!(receive(&mut stream, &mut buffer).unwrap() > 0.0);
            assert!(buffer.iter().all(|byte| *byte == 7));
        }
    }

    #[test]
    fn pinning_to_a_missing_core_is_an_error() {
        assert!(pin(CpuSet::MAX_CPU).is_err());
    }

    #[test]
    fn the_address_is_parsed_from_process_output() {
        assert_eq!(listening_on("listening on 127.0.0.1:80\n").as_deref(), Some("127.0.0.1:80"));
        assert_eq!(listening_on("worker is ready"), None);
    }
}
