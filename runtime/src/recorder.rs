//! The flight recorder: logs a scheduler's events to a file for replay, without blocking the scheduler on disk I/O.
//!
//! [`Recorder::record_input`] encodes an event into a buffer, which a thread flushes about twenty times a second. A
//! killed scheduler loses the events since the last flush. The buffer is bounded: if the disk cannot keep up, the
//! recording stops and gives the reason in its last record, since a recording with a gap could not be replayed. It
//! stops in the same way at its size limit. This is logged once and never affects the scheduler.
//!
//! The previous recording is rotated to `FILE.1`, and the one before is deleted, so a service that restarts
//! automatically keeps the recording of the failed run. A file that is not a recording is never replaced.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use starling_core::ids::Time;
use starling_core::protocol::Input;
use starling_core::record::{Encoder, Ending, Header, MAGIC};

/// The flush interval.
const FLUSH_INTERVAL: Duration = Duration::from_millis(50);

/// The number of buffered bytes that triggers an early flush.
const FLUSH_BYTES: usize = 1 << 20;

/// The largest number of unwritten bytes, which one event may exceed. Beyond it the disk is too slow, and the recording
/// ends.
const BACKLOG_BYTES_MAX: usize = 64 << 20;

/// The timeout for the final flush.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// Errors of starting a recording. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The file cannot be created or read.
    #[error("the recording {path} cannot be written: {source}; pass another file to --record")]
    Io {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The file exists and is not a recording.
    #[error(
        "{path} exists and is not a recording, so it is not replaced: pass another file to --record, or move it away"
    )]
    NotARecording {
        /// The file.
        path: PathBuf,
    },
    /// Another process records to this file.
    #[error("another process records to {path}: pass another file to --record")]
    InUse {
        /// The file.
        path: PathBuf,
    },
}

/// A handle for recording a scheduler's events. Clones append to the same recording.
#[derive(Clone, Debug)]
pub struct Recorder {
    shared: Arc<RecorderShared>,
}

#[derive(Debug)]
struct RecorderShared {
    encoder: Mutex<Encoder>,
    /// Notified when the buffer should be flushed early, or when the recording has stopped.
    wake: Condvar,
    path: PathBuf,
    backlog_bytes_max: usize,
}

// Unwind safety is part of the public API, and the locks of `parking_lot` lack it.
impl std::panic::RefUnwindSafe for RecorderShared {}

/// A running recording. Dropping it ends the recording and completes the file.
#[derive(Debug)]
pub struct Recording {
    recorder: Recorder,
    /// Disconnected when the writer thread exits. The mutex is never locked: it only makes this type `Sync`.
    writer_exited: Mutex<Receiver<()>>,
}

// Unwind safety is part of the public API, and the locks of `parking_lot` lack it.
impl std::panic::RefUnwindSafe for Recording {}
impl std::panic::UnwindSafe for Recording {}

impl Recording {
    /// Starts a recording of at most `limit_bytes` bytes in this file, and a thread that writes it.
    pub fn start(path: &Path, header: &Header, limit_bytes: u64) -> Result<Recording, RecordError> {
        let failed = |source| RecordError::Io { path: path.to_owned(), source };
        let encoder = Encoder::new(header, limit_bytes);
        let file = create(path)?;
        Recording::start_on(file, path, encoder, BACKLOG_BYTES_MAX).map_err(failed)
    }

    fn start_on(
        out: impl Write + Send + 'static,
        path: &Path,
        encoder: Encoder,
        backlog_bytes_max: usize,
    ) -> io::Result<Recording> {
        let shared = Arc::new(RecorderShared {
            encoder: Mutex::new(encoder),
            wake: Condvar::new(),
            path: path.to_owned(),
            backlog_bytes_max,
        });
        let (done, writer_exited) = sync_channel(1);
        std::thread::Builder::new().name("recorder".into()).spawn({
            let shared = Arc::clone(&shared);
            move || shared.write(out, &done)
        })?;
        Ok(Recording { recorder: Recorder { shared }, writer_exited: Mutex::new(writer_exited) })
    }

    /// A recorder that adds events to this recording.
    pub fn recorder(&self) -> Recorder {
        self.recorder.clone()
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        let writer_exited = self.writer_exited.get_mut();
        let shared = &self.recorder.shared;
        let mut encoder = shared.lock();
        let last = encoder.last();
        encoder.end(last, Ending::Stopped);
        drop(encoder);
        shared.wake.notify_one();
        // The writer thread drops the sender when it exits, for whatever reason.
        if writer_exited.recv_timeout(FINISH_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!(file = %shared.path.display(), "the end of the recording could not be written in time");
        }
    }
}

impl Recorder {
    /// Records that `input` comes to the scheduler at `now`. Takes the time to encode the input, and never waits for
    /// the disk. Does nothing after the end of the recording.
    pub fn record_input(&self, now: Time, input: &Input) {
        let shared = &*self.shared;
        let mut encoder = shared.lock();
        let pending_bytes = encoder.pending_bytes();
        let ending = if pending_bytes > shared.backlog_bytes_max && !encoder.has_ended() {
            encoder.end(now, Ending::FellBehind);
            Some(Ending::FellBehind)
        } else {
            encoder.record_input(now, input)
        };
        let should_flush = pending_bytes < FLUSH_BYTES && encoder.pending_bytes() >= FLUSH_BYTES;
        drop(encoder);
        if should_flush || ending.is_some() {
            shared.wake.notify_one();
        }
        if let Some(ending) = ending {
            tracing::warn!(file = %shared.path.display(), "the recording stops; the scheduler continues: {ending}");
        }
    }
}

impl RecorderShared {
    fn lock(&self) -> MutexGuard<'_, Encoder> {
        self.encoder.lock()
    }

    /// Flushes the buffer until the recording stops. Dropping `_done` then notifies [`Recording`].
    fn write(&self, mut out: impl Write, _done: &SyncSender<()>) {
        let mut bytes = Vec::new();
        loop {
            let has_ended = self.take(&mut bytes);
            if let Err(error) = out.write_all(&bytes).and_then(|()| out.flush()) {
                tracing::error!(file = %self.path.display(), %error, "the recording stops; the scheduler continues");
                self.fail();
                return;
            }
            if has_ended {
                return;
            }
        }
    }

    /// Moves the buffered bytes to `bytes`, waiting first if there are few. Returns true if no more will follow.
    fn take(&self, bytes: &mut Vec<u8>) -> bool {
        let should_wait = |encoder: &mut Encoder| encoder.pending_bytes() < FLUSH_BYTES && !encoder.has_ended();
        let mut encoder = self.lock();
        self.wake.wait_while_for(&mut encoder, should_wait, FLUSH_INTERVAL);
        encoder.take(bytes);
        encoder.has_ended()
    }

    /// Stops the recording after a failed write, so that no more events are buffered.
    fn fail(&self) {
        let mut encoder = self.lock();
        let last = encoder.last();
        encoder.end(last, Ending::Stopped);
        encoder.take(&mut Vec::new());
    }
}

/// Checks that a recording can be started in this file, without creating it.
///
/// # Errors
/// If [`Recording::start`] would fail.
pub fn check(path: &Path) -> Result<(), RecordError> {
    let failed = |source| RecordError::Io { path: path.to_owned(), source };
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if !dir.is_dir() {
        return Err(failed(std::io::Error::from(std::io::ErrorKind::NotFound)));
    }
    for file in [path, &previous_path(path)] {
        match inspect(file).map_err(failed)? {
            ExistingFile::SomethingElse => return Err(RecordError::NotARecording { path: file.to_owned() }),
            ExistingFile::Recording(found) if is_locked(&found) => {
                return Err(RecordError::InUse { path: file.to_owned() });
            }
            ExistingFile::Recording(_) | ExistingFile::Nothing | ExistingFile::Empty => {}
        }
    }
    Ok(())
}

/// Rotates the previous recording, and creates the file.
fn create(path: &Path) -> Result<File, RecordError> {
    let failed = |source| RecordError::Io { path: path.to_owned(), source };
    let mut options = OpenOptions::new();
    options.write(true);
    match inspect(path).map_err(failed)? {
        ExistingFile::Nothing => {
            options.create_new(true);
        }
        ExistingFile::Empty => {}
        ExistingFile::SomethingElse => return Err(RecordError::NotARecording { path: path.to_owned() }),
        ExistingFile::Recording(file) => {
            if is_locked(&file) {
                return Err(RecordError::InUse { path: path.to_owned() });
            }
            let previous = previous_path(path);
            if matches!(inspect(&previous).map_err(failed)?, ExistingFile::SomethingElse) {
                return Err(RecordError::NotARecording { path: previous });
            }
            std::fs::rename(path, &previous).map_err(failed)?;
            tracing::info!(file = %previous.display(), "kept the recording of the previous run");
            options.create_new(true);
        }
    }
    // Task names and error messages may be sensitive, so only the owner can read the file.
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let file = options.open(path).map_err(failed)?;
    #[cfg(unix)]
    file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600)).map_err(failed)?;
    if is_locked(&file) {
        return Err(RecordError::InUse { path: path.to_owned() });
    }
    Ok(file)
}

/// The path under which the recording of the previous run is kept.
fn previous_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".1");
    name.into()
}

/// The kind of file that exists at a path.
enum ExistingFile {
    Nothing,
    Empty,
    Recording(File),
    SomethingElse,
}

fn inspect(path: &Path) -> io::Result<ExistingFile> {
    let metadata = match std::fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(ExistingFile::Nothing),
        Err(error) => return Err(error),
    };
    // Opening a pipe would wait for somebody to write into it.
    if !metadata.is_file() {
        return Ok(ExistingFile::SomethingElse);
    }
    let mut file = File::open(path)?;
    let mut start = Vec::new();
    (&mut file).take(MAGIC.len() as u64).read_to_end(&mut start)?;
    Ok(match start.as_slice() {
        [] => ExistingFile::Empty,
        start if start == MAGIC => ExistingFile::Recording(file),
        _ => ExistingFile::SomethingElse,
    })
}

/// Locks the file until it is closed. Returns true if another process holds the lock; false where files cannot be
/// locked.
fn is_locked(file: &File) -> bool {
    matches!(file.try_lock(), Err(TryLockError::WouldBlock))
}

#[cfg(test)]
mod tests {
    use starling_core::ids::{ClientId, JobId, Term};
    use starling_core::protocol::InputItem;
    use starling_core::record::Reader;
    use starling_core::scheduler::Config;

    use super::*;

    fn header() -> Header {
        let config = Config::default();
        Header { config, term: Term(1), first_job: JobId(5), has_ledger: false, started_unix_ms: 0 }
    }

    fn client(number: u32) -> Input {
        Input::ClientJoined { client: ClientId(number) }
    }

    /// The clients of the recorded events, and the ending of the recording.
    fn read(bytes: &[u8]) -> (Vec<u32>, Option<Ending>) {
        let (mut clients, mut end) = (Vec::new(), None);
        let mut reader = Reader::open(bytes).unwrap();
        while let Some(item) = reader.next_input() {
            match item.unwrap() {
                InputItem::Input(_, Input::ClientJoined { client }) => clients.push(client.0),
                InputItem::Input(_, event) => panic!("{event:?} was not recorded"),
                InputItem::Ended(_, ending) => end = Some(ending),
            }
        }
        (clients, end)
    }

    fn read_file(path: &Path) -> (Vec<u32>, Option<Ending>) {
        read(&std::fs::read(path).unwrap())
    }

    #[test]
    fn events_are_flushed_soon_and_drop_writes_the_last_record() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("events");
        let recording = Recording::start(&path, &header(), 1 << 30).unwrap();
        let recorder = recording.recorder();
        recorder.record_input(Time(1), &client(7));
        let deadline = std::time::Instant::now() + Duration::from_secs(20);
        while std::fs::metadata(&path).unwrap().len() == 0 || read_file(&path).0.is_empty() {
            assert!(std::time::Instant::now() < deadline, "the event was not written");
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(read_file(&path), (vec![7], None));
        recorder.record_input(Time(2), &client(8));
        drop(recording);
        assert_eq!(read_file(&path), (vec![7, 8], Some(Ending::Stopped)));
        recorder.record_input(Time(3), &client(9));
        assert_eq!(read_file(&path), (vec![7, 8], Some(Ending::Stopped)));
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        }
    }

    #[test]
    fn the_previous_recording_is_rotated_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("events.rec");
        let rotated = dir.path().join("events.rec.1");
        for run in 0..3 {
            let recording = Recording::start(&path, &header(), 1 << 30).unwrap();
            recording.recorder().record_input(Time(1), &client(run));
            drop(recording);
            assert_eq!(read_file(&path).0, [run]);
            if run > 0 {
                assert_eq!(read_file(&rotated).0, [run - 1]);
            }
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn nothing_but_a_recording_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("thesis");
        std::fs::write(&path, "chapter one").unwrap();
        let error = Recording::start(&path, &header(), 1 << 30).unwrap_err();
        assert!(error.to_string().contains("thesis exists and is not a recording"), "{error}");

        let events = dir.path().join("events");
        drop(Recording::start(&events, &header(), 1 << 30).unwrap());
        std::fs::rename(&path, dir.path().join("events.1")).unwrap();
        let error = Recording::start(&events, &header(), 1 << 30).unwrap_err();
        assert!(error.to_string().contains("events.1 exists and is not a recording"), "{error}");
        assert_eq!(read_file(&events), (vec![], Some(Ending::Stopped)));
        assert_eq!(std::fs::read(dir.path().join("events.1")).unwrap(), b"chapter one");

        let error = Recording::start(dir.path(), &header(), 1 << 30).unwrap_err();
        assert!(matches!(error, RecordError::NotARecording { .. }), "{error}");
        let error = Recording::start(&dir.path().join("no/such/folder"), &header(), 1 << 30).unwrap_err();
        assert!(matches!(error, RecordError::Io { .. }), "{error}");
    }

    #[test]
    fn an_empty_file_is_used_and_one_in_use_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("events");
        std::fs::write(&path, "").unwrap();
        let recording = Recording::start(&path, &header(), 1 << 30).unwrap();
        recording.recorder().record_input(Time(1), &client(1));
        let deadline = std::time::Instant::now() + Duration::from_secs(20);
        while std::fs::metadata(&path).unwrap().len() == 0 {
            assert!(std::time::Instant::now() < deadline, "nothing was written");
            std::thread::sleep(Duration::from_millis(5));
        }
        let error = Recording::start(&path, &header(), 1 << 30).unwrap_err();
        assert!(matches!(error, RecordError::InUse { .. }), "{error}");
        drop(recording);
        assert_eq!(read_file(&path), (vec![1], Some(Ending::Stopped)));
    }

    #[test]
    fn the_size_limit_stops_the_recording_with_a_reason() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("events");
        let recording = Recording::start(&path, &header(), 10_000).unwrap();
        for number in 0..10_000 {
            recording.recorder().record_input(Time(1), &client(number));
        }
        drop(recording);
        let (clients, ending) = read_file(&path);
        assert_eq!(ending, Some(Ending::LimitReached));
        assert!(clients.len() > 1000 && clients.iter().copied().eq(0..clients.len() as u32));
        assert!(std::fs::metadata(&path).unwrap().len() < 10_100);
    }

    /// A writer that blocks until the test releases it.
    struct BlockedWriter {
        resume: Receiver<()>,
        written: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for BlockedWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            // Blocks until the test drops the sender.
            let _ = self.resume.recv();
            self.written.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_slow_disk_stops_the_recording_without_blocking_the_scheduler() {
        let (release, resume) = sync_channel(1);
        let written: Arc<Mutex<Vec<u8>>> = Arc::default();
        let disk = BlockedWriter { resume, written: written.clone() };
        let backlog = 20_000;
        let recording =
            Recording::start_on(disk, Path::new("slow"), Encoder::new(&header(), 1 << 30), backlog).unwrap();
        let recorder = recording.recorder();
        for number in 0..100_000 {
            recorder.record_input(Time(1), &client(number));
        }
        assert!(recorder.shared.lock().pending_bytes() < backlog + 100);
        drop(release);
        drop(recording);
        let (clients, ending) = read(&written.lock());
        assert_eq!(ending, Some(Ending::FellBehind));
        assert!(clients.len() < 100_000 && clients.iter().copied().eq(0..clients.len() as u32));
    }

    /// A disk that is full.
    struct FullDisk;

    impl Write for FullDisk {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::StorageFull.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_full_disk_stops_the_recording_and_its_buffering() {
        let recording =
            Recording::start_on(FullDisk, Path::new("full"), Encoder::new(&header(), 1 << 30), BACKLOG_BYTES_MAX)
                .unwrap();
        let recorder = recording.recorder();
        let deadline = std::time::Instant::now() + Duration::from_secs(20);
        while !recorder.shared.lock().has_ended() {
            assert!(std::time::Instant::now() < deadline, "the failure was not noticed");
            recorder.record_input(Time(1), &client(1));
        }
        recorder.record_input(Time(2), &client(2));
        assert_eq!(recorder.shared.lock().pending_bytes(), 0);
        drop(recording);
    }
}
