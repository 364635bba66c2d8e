//! A bucket whose requests fail or wait, and the comparison of the files that a write leaves.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Condvar, Mutex};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling::{Cluster, LocalOptions};
use starling_files::input::set_environment;
use starling_files::output_commit::wait_for_dropped_writes;
use starling_files::stores::server::{KEY, ReceivedRequest, Server, Verdict};
use tokio::sync::Notify;

/// The contents of files, by their paths below a directory.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

/// A write that has not begun. Its error is the message.
pub(crate) type Write<'a> = BoxFuture<'a, Result<(), String>>;

/// The time that a test gives a write to do what it must not. A slow machine can only hide a fault.
pub(crate) const GRACE: Duration = Duration::from_millis(300);

pub(crate) fn seeded_rng() -> ChaCha8Rng {
    let seed = std::env::var("FAILED_WRITES_SEED").map_or(1, |seed| seed.parse().unwrap());
    eprintln!("FAILED_WRITES_SEED={seed}");
    ChaCha8Rng::seed_from_u64(seed)
}

pub(crate) async fn cluster() -> Cluster {
    Cluster::local_with(LocalOptions { nthreads: 3, ..LocalOptions::new(2) }).await.unwrap()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The store refuses one request.
    Refusal,
    /// It serves one request, but the answer is an error.
    LostAnswer,
    /// It refuses this request and all later ones.
    Outage,
    /// The write is dropped while the request is in flight.
    Cancellation,
}

impl Fault {
    pub(crate) fn choose(rng: &mut ChaCha8Rng) -> Fault {
        [Fault::Refusal, Fault::LostAnswer, Fault::Outage, Fault::Cancellation][rng.random_range(0..4)]
    }
}

#[derive(Debug)]
pub(crate) enum Outcome {
    Succeeded,
    Failed(String),
    Cancelled,
}

/// Holds back a thread of the server or of a task.
#[derive(Default)]
pub(crate) struct Gate {
    is_taken: AtomicBool,
    reached: Notify,
    is_open: Mutex<bool>,
    opened: Condvar,
}

impl Gate {
    /// The first caller waits until the gate opens.
    pub(crate) fn hold_first(&self) {
        if !self.is_taken.swap(true, Ordering::Relaxed) {
            self.reached.notify_one();
            self.opened.wait_while(&mut self.is_open.lock(), |is_open| !*is_open);
        }
    }

    pub(crate) async fn reached(&self) {
        self.reached.notified().await;
    }

    pub(crate) fn open(&self) {
        *self.is_open.lock() = true;
        self.opened.notify_all();
    }

    /// Polls a write until the gate is reached.
    pub(crate) async fn run_until_reached(&self, write: &mut Write<'_>) {
        tokio::select! {
            outcome = write => panic!("the write has ended before the gate: {outcome:?}"),
            () = self.reached() => {}
        }
    }

    /// Asserts that a write waits for the gate, opens that, and returns the outcome.
    pub(crate) async fn open_for(&self, mut write: Write<'_>) -> Result<(), String> {
        let early = tokio::time::timeout(GRACE, &mut write).await;
        self.open();
        assert!(early.is_err(), "the write has ended while a request was in flight: {early:?}");
        write.await
    }
}

pub(crate) struct Bucket {
    pub(crate) server: Server,
    pub(crate) name: String,
    directories: AtomicUsize,
}

impl Bucket {
    /// Bags and arrays find it by its name, which is unique, since the tests of a process share the stores.
    pub(crate) fn new() -> Bucket {
        let server = Server::s3();
        let name = format!("bucket{}", server.url.rsplit(':').next().unwrap());
        let variables =
            [("AWS_ENDPOINT_URL", &*server.url), ("AWS_ACCESS_KEY_ID", KEY), ("AWS_SECRET_ACCESS_KEY", "very-secret")];
        set_environment(&name, &variables);
        Bucket { server, name, directories: AtomicUsize::new(0) }
    }

    /// The URL of a new directory with these files, without a slash at its end.
    pub(crate) fn directory_with(&self, files: &Files) -> String {
        let path = format!("/{}/{}", self.name, self.directories.fetch_add(1, Ordering::Relaxed));
        for (name, bytes) in files {
            self.server.put(&format!("{path}/{name}"), bytes.clone());
        }
        format!("s3:/{path}")
    }

    pub(crate) fn files(&self, directory: &str) -> Files {
        let prefix = format!("{}/", directory.strip_prefix("s3:/").unwrap());
        self.server.files_below(&prefix)
    }

    pub(crate) fn heal(&self) {
        self.server.intercept(|_| Verdict::Serve);
    }

    pub(crate) fn refuse(&self, is_refused: impl Fn(&ReceivedRequest) -> bool + Send + Sync + 'static) {
        self.server.intercept(move |request| if is_refused(request) { Verdict::Refuse } else { Verdict::Serve });
    }

    /// Holds back the first upload.
    pub(crate) fn hold_upload(&self) -> Arc<Gate> {
        let gate = Arc::new(Gate::default());
        let server_gate = Arc::clone(&gate);
        self.server.intercept(move |request| {
            if request.completes_object() {
                server_gate.hold_first();
            }
            Verdict::Serve
        });
        gate
    }

    /// Runs a write that succeeds, and returns the number of its requests.
    pub(crate) async fn count_steps(&self, write: Write<'_>) -> usize {
        let before = self.server.log().len();
        write.await.unwrap();
        self.server.log().len() - before
    }

    /// Runs a write to `directory` with a fault at its request number `step`.
    pub(crate) async fn inject(
        &self,
        cluster: &Cluster,
        directory: &str,
        step: usize,
        fault: Fault,
        write: Write<'_>,
    ) -> Outcome {
        let (gate, requests) = (Arc::new(Gate::default()), AtomicUsize::new(0));
        let server_gate = Arc::clone(&gate);
        self.server.intercept(move |_| {
            let number = requests.fetch_add(1, Ordering::Relaxed);
            match fault {
                Fault::Refusal if number == step => Verdict::Refuse,
                Fault::LostAnswer if number == step => Verdict::ServeAndRefuse,
                Fault::Outage if number >= step => Verdict::Refuse,
                Fault::Cancellation if number == step => {
                    server_gate.hold_first();
                    Verdict::Serve
                }
                _ => Verdict::Serve,
            }
        });
        let outcome = tokio::select! {
            outcome = write => outcome.map_or_else(Outcome::Failed, |()| Outcome::Succeeded),
            () = gate.reached() => Outcome::Cancelled,
        };
        gate.open();
        wait_for_dropped_writes(cluster, directory).await;
        self.heal();
        if let Outcome::Failed(error) = &outcome {
            // The answer to `HEAD` has no body, and the repeated end of an upload finds none.
            let reasons = ["<Code>Refused</Code>", "performing HEAD", "<Code>NoSuchUpload</Code>"];
            assert!(reasons.iter().any(|reason| error.contains(reason)), "the server's reason is missing: {error}");
            assert!(!error.contains(KEY) && !error.contains("very-secret"), "a key is shown: {error}");
        }
        outcome
    }
}

pub(crate) fn files_on_disk(directory: &Path) -> Files {
    let mut files = Files::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        if path.is_dir() {
            files.extend(files_on_disk(&path).into_iter().map(|(below, bytes)| (format!("{name}/{below}"), bytes)));
        } else {
            files.insert(name.to_owned(), std::fs::read(&path).unwrap());
        }
    }
    files
}

/// The files of a directory before a write, and after it has succeeded.
pub(crate) struct Versions {
    pub(crate) old: Files,
    pub(crate) new: Files,
}

impl Versions {
    /// The names of the files that are not old ones.
    pub(crate) fn changed<'a>(&self, files: &'a Files) -> Vec<&'a String> {
        files.iter().filter(|(name, bytes)| self.old.get(*name) != Some(bytes)).map(|(name, _)| name).collect()
    }

    /// Asserts what holds for every writer of whole files, and returns the names of the new files that are left. New
    /// files are known by their contents, since their names may be random.
    pub(crate) fn check<'a>(&self, left: &'a Files, outcome: &Outcome, case: &str) -> Vec<&'a String> {
        let changed = self.changed(left);
        for name in &changed {
            assert!(self.new.values().any(|bytes| *bytes == left[*name]), "{case}: {name} is neither old nor whole");
        }
        let is_complete = changed.len() == self.changed(&self.new).len();
        for name in self.old.keys() {
            assert!(left.contains_key(name) || is_complete, "{case}: {name} is gone before the new files are there");
        }
        if matches!(outcome, Outcome::Succeeded) {
            assert!(is_complete && left.len() == self.new.len(), "{case}: it has succeeded with {:?}", left.keys());
        }
        changed
    }
}

/// Asserts that an error counts the new files in a directory, and names the first.
pub(crate) fn assert_counted(error: &str, directory: &str, names: &[&String]) {
    let expected = match names {
        [] => return assert!(!error.contains("could not be removed ("), "{error}"),
        [name] => format!("1 new file could not be removed ({directory}/{name})"),
        [first, ..] => format!("{} new files could not be removed (the first is {directory}/{first})", names.len()),
    };
    assert!(error.contains(&expected), "expected: {expected}\nfound: {error}");
}
