//! Runs an example as a process, and sends it requests.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const SECRET: &str = "STARLING_SECRET";

/// The path of the example beside this test's binary.
pub(crate) fn example(name: &str) -> PathBuf {
    let binary = std::env::current_exe().unwrap();
    // The test's binary is in `PROFILE/build/PACKAGE/HASH/out`.
    let path = binary.ancestors().nth(5).unwrap().join("examples").join(name);
    assert!(path.exists(), "the example {name} was not built: run `./build --examples` first");
    path
}

/// The JSON of a successful answer.
pub(crate) fn try_request(address: &str, request: &str) -> anyhow::Result<serde_json::Value> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TEST_TIMEOUT))?;
    write!(stream, "{request} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let body = answer.split_once("\r\n\r\n").filter(|(head, _)| head.starts_with("HTTP/1.1 200"));
    Ok(serde_json::from_str(body.ok_or_else(|| anyhow::anyhow!("{answer}"))?.1)?)
}

pub(crate) struct Service {
    pub(crate) child: Child,
    /// The address for requests.
    pub(crate) address: String,
    /// The address at which other nodes join, if the service has printed one.
    pub(crate) node: Option<String>,
}

impl Service {
    pub(crate) fn start(program: &PathBuf, join: Option<&str>, secret: &str) -> Service {
        Service::run(Command::new(program).env(SECRET, secret).args(join.iter().flat_map(|join| ["--join", join])))
    }

    pub(crate) fn run(command: &mut Command) -> Service {
        let mut child = command.args(["--listen", "127.0.0.1:0"]).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        let mut service = Service { child, address: String::new(), node: None };
        for line in lines {
            if let Some((_, node)) = line.split_once("--join ") {
                service.node = Some(node.to_owned());
            } else if let Some((_, address)) = line.split_once("http://") {
                service.address = address.to_owned();
                return service;
            }
        }
        panic!("the service exited during startup");
    }

    pub(crate) fn words(&self, text: &str) -> serde_json::Value {
        self.request(&format!("GET /words?text={text}"))
    }

    pub(crate) fn request(&self, request: &str) -> serde_json::Value {
        try_request(&self.address, request).unwrap()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id() as i32), signal).unwrap();
    }

    /// Stops the service like Ctrl-C.
    pub(crate) fn interrupt(self) {
        self.stop(Signal::SIGINT);
    }

    pub(crate) fn stop(mut self, signal: Signal) {
        self.signal(signal);
        let deadline = Instant::now() + TEST_TIMEOUT;
        while self.child.try_wait().unwrap().is_none() {
            assert!(Instant::now() < deadline, "the service has not ended");
            std::thread::sleep(Duration::from_millis(10));
        }
        assert!(self.child.wait().unwrap().success());
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
