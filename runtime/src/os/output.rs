//! Lets tasks print after the terminal or the pipe of their node has closed. What they print then is discarded.
//!
//! A thread replaces the node's closed streams by `/dev/null`. That would not help a child process, which has its own
//! descriptors. So children write to pipes, and further threads copy from those to the node's streams.

use std::fs::File;
use std::io::{self, IsTerminal, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::process::Command;
use std::sync::OnceLock;
use std::thread;

const COPY_BUFFER_BYTES: usize = 16 * 1024;
const THREAD_STACK_BYTES: usize = 128 * 1024;

/// The pipes for child processes. `None` for a stream that cannot close, such as a file.
struct ChildPipes {
    stdout: Option<PipeWriter>,
    stderr: Option<PipeWriter>,
}

static CHILD_PIPES: OnceLock<ChildPipes> = OnceLock::new();

/// Starts guarding the standard output and the standard error of this process. Later calls do nothing.
///
/// # Errors
/// A pipe or a thread could not be created.
pub fn survive_closing() -> io::Result<()> {
    if CHILD_PIPES.get().is_some() {
        return Ok(());
    }
    let (stdout, stderr) = (closable(io::stdout().as_fd()), closable(io::stderr().as_fd()));
    let mut watched = Vec::new();
    watched.extend(stdout.is_some().then_some(libc::STDOUT_FILENO));
    watched.extend(stderr.is_some().then_some(libc::STDERR_FILENO));
    let is_one_stream = stdout.as_ref().zip(stderr.as_ref()).is_some_and(|(stdout, stderr)| is_same(stdout, stderr));
    let stdout = stdout.map(start_copying).transpose()?;
    let stderr = match &stdout {
        // One pipe keeps the order of the lines.
        Some(pipe) if is_one_stream => Some(pipe.try_clone()?),
        _ => stderr.map(start_copying).transpose()?,
    };
    // An error means that another thread has done the same meanwhile.
    let _ = CHILD_PIPES.set(ChildPipes { stdout, stderr });
    // macOS cannot poll a terminal.
    if !watched.is_empty() && cfg!(target_os = "linux") {
        let null = File::options().write(true).open("/dev/null")?;
        spawn("output-watch", move || replace_when_closed(watched, &null))?;
    }
    Ok(())
}

/// Makes a child process print through this one, if [`survive_closing`] was called.
pub fn connect_child(command: &mut Command) {
    let Some(pipes) = CHILD_PIPES.get() else { return };
    // Without a free descriptor, the child inherits the stream itself.
    if let Some(Ok(pipe)) = pipes.stdout.as_ref().map(PipeWriter::try_clone) {
        command.stdout(pipe);
    }
    if let Some(Ok(pipe)) = pipes.stderr.as_ref().map(PipeWriter::try_clone) {
        command.stderr(pipe);
    }
}

/// A copy of the descriptor, unless it is of a file or a device that takes writes forever.
fn closable(descriptor: BorrowedFd<'_>) -> Option<File> {
    let stream = File::from(descriptor.try_clone_to_owned().ok()?);
    let kind = stream.metadata().ok()?.file_type();
    // A terminal that has closed already no longer counts as one.
    let is_closed = || (&stream).write(&[]).is_err();
    (kind.is_fifo() || kind.is_socket() || stream.is_terminal() || is_closed()).then_some(stream)
}

fn is_same(one: &File, other: &File) -> bool {
    let identity = |file: &File| file.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
    identity(one) == identity(other)
}

fn start_copying(stream: File) -> io::Result<PipeWriter> {
    let (reader, writer) = io::pipe()?;
    spawn("output-copy", move || copy_or_discard(reader, stream))?;
    Ok(writer)
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name(name.to_owned()).stack_size(THREAD_STACK_BYTES).spawn(work).map(drop)
}

fn copy_or_discard(mut pipe: PipeReader, mut stream: File) {
    let mut buffer = vec![0; COPY_BUFFER_BYTES];
    loop {
        match pipe.read(&mut buffer) {
            Ok(0) => return,
            // An error means that nobody reads the stream any more.
            Ok(length) => drop(stream.write_all(&buffer[..length])),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => return,
        }
    }
}

#[allow(unsafe_code)]
fn replace_when_closed(descriptors: Vec<RawFd>, null: &File) {
    // A hang-up is reported without being asked for.
    let mut watched: Vec<libc::pollfd> =
        descriptors.into_iter().map(|fd| libc::pollfd { fd, events: 0, revents: 0 }).collect();
    while !watched.is_empty() {
        // SAFETY: the pointer and the length are those of the vector.
        let count = unsafe { libc::poll(watched.as_mut_ptr(), watched.len() as libc::nfds_t, -1) };
        if count < 0 && io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
            return;
        }
        for closed in watched.extract_if(.., |stream| stream.revents != 0) {
            // SAFETY: a standard stream has no owner that would close it, and it stays open.
            unsafe { libc::dup2(null.as_raw_fd(), closed.fd) };
        }
    }
}
