"""`JournalRun`: one run's hold on a journal, from its opening until the job is finished or the run ends."""

from __future__ import annotations

import atexit
import contextlib
import errno
import io
import math
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling._core.sizes import parse_bytes
from starling._protocol.error_format import CONTROL_ESCAPES
from starling._resume import target_notes
from starling._resume.effects import recovery
from starling._resume.effects.copies import Copies
from starling._resume.effects.job_effects import JobEffects
from starling._resume.effects.policy import EffectPolicy
from starling._resume.fingerprints.hashing import Facts, Hasher
from starling._resume.fingerprints.lineage import Lineages
from starling._resume.hits import Hits, OldWorkers
from starling._resume.journal import contents, records
from starling._resume.journal.contents import Contents
from starling._resume.journal.folder import Folder, LocalFolder, open_folder
from starling._resume.journal.records import Kind, digest
from starling._resume.journal.relocation import hash_location
from starling._resume.journal.writer import OUTAGE, SYNC_SECONDS, Destination, Writer
from starling._resume.lease import Lease
from starling._resume.manifest import Manifest, ProgramIdentity
from starling._resume.observing import hooks, observer, stamps
from starling._resume.observing.script import ScriptFiles
from starling._resume.summary import NAMES_MAX, Summary, announce, counted, enumerate_files, warn
from starling.errors import ResumeError

if TYPE_CHECKING:
    from starling._resume.dask_io.tracker import FileTracker

_DISK_FULL: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
_SUMMARY_INTERVAL_SECONDS: Final = 60.0
_DIFFERENCES_MAX: Final = 10


class Options(NamedTuple):
    location: str | os.PathLike[str]
    limit: int | str | None = None
    resume_anyway: bool = False
    start_over: bool = False
    program: ProgramIdentity | None = None
    is_from_start: bool = False
    """True if the script has not begun yet."""


class JournalRun:
    """Opens a journal. Raises `ResumeError` if that is in use or unsafe, or if its program or environment was
    another."""

    files: FileTracker
    """Set by the first client, which also sets `has_client`."""

    def __init__(self, options: Options) -> None:
        if options.resume_anyway and options.start_over:
            raise ValueError("resuming anyway and starting over exclude each other: choose one")
        limit = parse_bytes(options.limit) if isinstance(options.limit, str) else options.limit
        if limit is not None and (isinstance(limit, bool) or not limit >= 1):
            raise ValueError(f"the journal's limit is {options.limit!r}: give a size above 0, such as '100 GB'")
        self.root, self.options, self._pid = open_folder(options.location), options, os.getpid()
        self.lock = threading.RLock()
        """Held while fingerprints are assigned, so that no two tasks get the same occurrence number."""
        self.occurrences: dict[int, int] = {}
        """How often this run has submitted each impure or wanted task, by a hash that is valid only in this process."""
        self.classes: dict[str, type] = {}
        """The classes that are sent with their code, by name."""
        self.functions: dict[Any, Any] = {}
        """A cache of `calls.py`."""
        self.publish: Callable[[JournalRun], None] | None = None
        """Called every few seconds if the summary has changed."""
        self.may_keep_state = False
        """True once this run has submitted code of the user that can keep what it reads for later tasks."""
        self.is_edited = False
        """True if the program's text or arguments differ from those of an earlier run."""
        self.has_lost_notes = self._has_reported_outage = self._has_manifest = False
        self.program = options.program or ProgramIdentity.of_this_process()
        self.is_open, self.is_saving, self.has_client = True, True, False
        self.started = time.time()
        self.copies = Copies(self.root)
        self.lineages = Lineages(self)
        self.unused_outputs: set[str] = set()
        """The files of earlier runs that no task has asked for. It is filled when the job finishes."""
        self.old_workers = OldWorkers()
        self._is_finished = False
        self._stopping, self._closed = threading.Lock(), threading.Event()
        self._ambiguous_classes: set[str] = set()
        self._differences: list[str] = []
        self.local_files, self.local_folders = _list_working_directory()
        with self._explaining_errors():
            self._lease = self._acquire()
            try:
                self._begin_run(None if limit is None else int(limit))
            except BaseException:
                self._lease.release()
                raise
        atexit.register(self.close)
        threading.Thread(target=self._serve, name="starling-journal", daemon=True).start()

    @contextlib.contextmanager
    def _explaining_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            advice = "give a folder that this program and its workers can write to"
            raise ResumeError(f"the journal {self.root.location} cannot be used ({error}): {advice}") from error

    def _acquire(self) -> Lease:
        try:
            self.root.create()
        except OSError as error:
            if error.errno not in _DISK_FULL:
                raise
        lease = Lease(self.root, announce, lambda: self.stop_saving("its lease was removed, or taken by another run"))
        if lease.write_error is not None and lease.write_error.errno not in _DISK_FULL:
            raise lease.write_error
        return lease

    def _begin_run(self, limit: int | None) -> None:
        self.folder, self.contents = self._read_or_discard()
        self.run = self.contents.last_run + 1
        self.is_resuming = self.contents.manifest is not None
        self.summary = Summary(self.run, damaged=len(self.contents.damaged_files))
        self._manifest = Manifest(self.contents.manifest)
        self._destination = Destination(self.folder.location, self.run, limit)
        self.destination = self._destination.encode()
        self.writer = Writer(self._destination, self._handle_failure)
        self._record_dead_run()
        self._check_program()
        self._check_directory()
        recovery.recover_files(self.folder, self.contents, self.copies)
        inputs = self.contents.inputs()
        self._check(self._manifest.compare() + self._manifest.compare_observed(inputs, self.program.script))
        if self.is_resuming:
            self._announce_resuming(key[2:] for key, _ in inputs if key.startswith(stamps.UNSEEN))
        try:
            if self._lease.write_error is not None:
                raise self._lease.write_error
            self.folder.create()
        except OSError as error:
            self.stop_saving(error.strerror or str(error))
        self._save_manifest()
        self._begin_effects()
        if not self.options.is_from_start:
            # This matters if the workers are threads.
            hooks.note_earlier_imports()
        hooks.install()
        observer.scripts.append(self.script)

    def _record_dead_run(self) -> None:
        """Its lease is gone now. The record belongs to that run, since this one may stop before it has a manifest."""
        heartbeat, run = self._lease.last_heartbeat, self.contents.last_run
        if heartbeat is None or (info := self.contents.runs.get(run)) is None or info.has_all_records:
            return
        info.add_end(heartbeat, is_complete=True)
        self._record_end(run, info.ended, is_complete=True)

    def _record_end(self, run: int, ended: float, is_complete: bool) -> None:
        """It has a writer of its own, since it matters most when the journal has reached its limit."""
        writer = Writer(Destination(self.folder.location, run, None), lambda reason: None)
        writer.append(Kind.END_OF_RUN, records.NO_KEY, records.encode_json([ended, is_complete]))
        writer.end_segment()

    def _begin_effects(self) -> None:
        note = f"the user has accepted the version {self.program.version}"
        if self.options.resume_anyway and self.is_resuming:
            self.write_note(note, b"")
        self.has_accepted_version = self.read_note(note) is not None
        """True if this or an earlier run of the same program was told to resume anyway."""
        self.script = ScriptFiles(self)
        self.effects = JobEffects(self)
        self.hits, self.policy = Hits(self), EffectPolicy(self)
        recovery.recover_rows(self)
        self.policy.begin()

    def _check_program(self) -> None:
        if (manifest := self.contents.manifest) is None:
            return
        self.is_edited = manifest.get("is_edited") or manifest.get("version") not in (None, self.program.version)
        if (other := self.program.find_other(manifest)) is not None and not self.options.resume_anyway:
            raise ResumeError(
                f"the journal {self.root.location} belongs to an unfinished job of {other.translate(CONTROL_ESCAPES)}, "
                f"and not of {self.program.name}: give another folder, or use --resume-anyway (resume_anyway=True) if "
                "the program was renamed, or --start-over (start_over=True) to discard that job"
            )

    def _check_directory(self) -> None:
        """A job can move with its folder. If that has stayed, it is unknown which paths of the tasks are relative."""
        manifest, here = self.contents.manifest or {}, os.path.join(os.getcwd(), "")
        before = manifest.get("directory", here)
        has_stayed = os.path.isdir(before) and manifest.get("journal") == hash_location(self.root.location)
        is_elsewhere = has_stayed and not os.path.samefile(before, here) and not self.options.resume_anyway
        if is_elsewhere and any(map(self._is_relocated, self.contents.file_records)):
            raise ResumeError(
                f"the job of the journal {self.root.location} has written files in the working directory "
                f"{before.translate(CONTROL_ESCAPES)}: run the program there, or use --start-over (start_over=True)"
            )

    def _is_relocated(self, record: contents.FileRecord) -> bool:
        path = record.entry.path
        return self.contents.runs[record.run].relocation.earlier_path(path) != path

    def _announce_resuming(self, observed: Iterable[str]) -> None:
        saved = counted(len(self.contents.values), "saved result")
        announce(f"resuming from {self.root.location}: run {self.run}, {saved}")
        if unseen := sorted({*observed, *self._manifest.entries["unseen"]}):
            announce(f"not checked for changes: {_enumerate(unseen)}")
        if self.contents.has_unobserved_runs:
            warn(
                f"the journal {self.root.location} was written by a release that did not observe what tasks read: only "
                "the files that they name are checked. If other inputs have changed, use --start-over (start_over=True)"
            )

    def _read_or_discard(self) -> tuple[Folder, Contents]:
        found = None
        for folder in contents.job_folders(self.root):
            # This checks who can write to it.
            folder.create()
            if self.options.start_over:
                target_notes.prepare_discarding(folder, self.program.script, self.copies)
            saved = Contents() if self.options.start_over or found else contents.read_job(folder, self.program.script)
            self.has_lost_notes |= bool(saved.damaged_files)
            if saved.manifest is not None:
                found = folder, saved
                continue
            if saved.damaged_files:
                announce(f"the manifest of the journal {self.root.location} is damaged, so the job starts over")
            contents.remove_job(folder)
        return found or (self.root.child(f"starling-job-{os.urandom(8).hex()}"), Contents())

    # The manifest.

    def check_environment(self) -> None:
        """Call this before using fingerprints. Raises `ResumeError` if code has changed that they know only by name."""
        if self._manifest.has_new_modules() or self._differences or not self._manifest.is_saved:
            with self.lock:
                self._check(self._manifest.add_imported_modules())
                self._save_manifest()

    def note_run(self) -> None:
        """Called when the program runs a function on the workers."""
        self.hits.forget_variables()
        with self.lock:
            self._manifest.add_unseen("the state that `client.run` sets")

    def note_setup(self, name: str, value: Any) -> None:
        """Adds what prepares the workers. Raises `ResumeError` if it has changed."""
        fingerprint = digest(Hasher(self).encode([value], Facts()))
        self.hits.forget_variables()
        with self.lock:
            if name.startswith("the plugin") and not self.options.is_from_start:
                self._manifest.add_unseen(f"what {name} reads")
            self._check(self._manifest.add_setup(name, fingerprint))
            self._save_manifest()

    def note_class(self, cls: type) -> None:
        """A pickle has only the name of a class, so one that is ambiguous is of no use."""
        if cls.__name__ not in self._ambiguous_classes and self.classes.setdefault(cls.__name__, cls) is not cls:
            self._ambiguous_classes.add(cls.__name__)
            self.classes.pop(cls.__name__, None)

    def _check(self, differences: list[str]) -> None:
        # They stay, so that a program that catches the error still gets no saved result.
        self._differences += differences
        if not self._differences:
            return
        text = _enumerate(self._differences)
        if not self.options.resume_anyway:
            raise ResumeError(
                f"the journal {self.root.location} was written in another environment: "
                f"{text.translate(CONTROL_ESCAPES)}. Use --resume-anyway (resume_anyway=True) to keep its results, "
                "or --start-over (start_over=True) to discard them"
            )
        announce(f"resuming anyway, although {text}")
        self._differences.clear()

    def _save_manifest(self) -> None:
        if self._manifest.is_saved:
            return
        self._manifest.is_saved, name = True, f"{self.run}.manifest"
        program = {
            "program": self.program.name,
            "version": self.program.version,
            "text": self.program.text,
            "script": self.program.script,
            "is_edited": self.is_edited,
            "started": self.started,
        }
        body = records.encode_json(
            {**self._manifest.entries, **program, "journal": hash_location(self.root.location), "time": time.time()}
        )
        record = records.encode(records.checksum_seed(name), Kind.MANIFEST, records.NO_KEY, body)
        try:
            if self.is_saving:
                self.folder.write(name, records.header() + record)
                self._has_manifest = True
        except OSError as error:
            if self._has_manifest:
                self._manifest.retry_at = time.monotonic() + SYNC_SECONDS
            else:
                self.stop_saving(error.strerror or str(error))

    # Records of the client.

    def read_note(self, name: str) -> bytes | None:
        """The latest note of this name, from an earlier run or from this one."""
        return self.contents.notes.get(digest(name.encode(errors="surrogatepass")))

    def write_note(self, name: str, value: bytes, is_durable: bool = True) -> bool:
        """Stores a few bytes. False if that has failed."""
        key = digest(name.encode(errors="surrogatepass"))
        self.contents.notes[key] = value
        self.append(Kind.NOTE, key, value)
        self.writer.flush()
        return (not is_durable or self.writer.sync()) and self.is_saving

    def append(self, kind: Kind, key: bytes, body: bytes) -> None:
        """Adds a record whose loss costs only time."""
        if self.is_saving:
            self.writer.append(kind, key, body)

    def await_records(self) -> None:
        """Waits until the journal has the records of what tasks have done so far."""
        if not isinstance(self.folder, LocalFolder):
            time.sleep(SYNC_SECONDS + 1)

    # What the run reports.

    @property
    def has_started_tasks(self) -> bool:
        return self.summary.tasks > self.summary.resumed

    def _list_unused_outputs(self) -> None:
        if not self.unused_outputs:
            return
        text = f"only an earlier run has written {enumerate_files(self.unused_outputs)}: remove what is outdated"
        if len(self.unused_outputs) > NAMES_MAX:
            with contextlib.suppress(OSError):
                self.copies.folder.create()
                lines = "".join(f"{path}\n" for path in sorted(self.unused_outputs))
                self.copies.folder.upload("unused-outputs.txt", io.BytesIO(os.fsencode(lines)))
                text += f". The list is in {self.copies.folder.location}/unused-outputs.txt"
        warn(text)

    def has_changes(self) -> bool:
        """True if the program or its inputs are known to differ from those of an earlier run."""
        return self.is_edited or bool(self.summary.changed_inputs)

    def stop_saving(self, reason: str) -> None:
        """Warns once. The job continues."""
        with self._stopping:
            was_saving, self.is_saving = self.is_saving, False
        if was_saving and not self._is_finished:
            if self._has_manifest:
                self._record_end(self.run, time.time(), is_complete=False)
            warn(f"no more results are saved in the journal {self.root.location}: {reason}. The job continues")

    def handle_event(self, event: tuple[float, Any]) -> None:
        """Handles an event of `JOURNAL_TOPIC`, which the workers of all jobs send."""
        location, run, reason = event[1]
        if (location, run) == self._destination[:2]:
            is_missing = reason == os.strerror(errno.ENOENT)
            self._handle_failure("a worker cannot see the folder, which must be shared" if is_missing else str(reason))

    def _handle_failure(self, reason: str) -> None:
        if not reason.startswith(OUTAGE):
            self.stop_saving(reason)
        elif not self._has_reported_outage:
            self._has_reported_outage = True
            warn(f"results wait to be saved in the journal {self.root.location}: {reason}. The job continues")

    def _serve(self) -> None:
        observer.this_thread.is_busy = True
        next_summary, published = 0.0, None
        while not self._closed.is_set():
            self.old_workers.check_all()
            if self._closed.wait(SYNC_SECONDS):
                return
            self.writer.sync()
            self.script.warn_of_appends()
            if time.monotonic() >= self._manifest.retry_at:
                with self.lock:
                    self._manifest.is_saved, self._manifest.retry_at = False, math.inf
                    self._save_manifest()
            if self.publish is not None and published != self.summary:
                published = self.summary.copy()
                self.publish(self)
            if (
                time.monotonic() >= next_summary
                and self.summary.tasks
                and self.summary.announce_new_lines(is_partial=self.is_open and self.is_resuming)
            ):
                next_summary = time.monotonic() + _SUMMARY_INTERVAL_SECONDS

    # The end.

    def belongs_to_process(self) -> bool:
        """False in a forked child."""
        return os.getpid() == self._pid

    def close(self) -> None:
        """Ends the run, and keeps the journal."""
        if self._end_run():
            self._lease.release()

    def _end_run(self) -> bool:
        if not self.is_open or not self.belongs_to_process():
            return False
        self.is_open = False
        self._closed.set()
        atexit.unregister(self.close)
        observer.scripts.remove(self.script)
        if self.has_client:
            self.files.close()
        self.append(Kind.END_OF_RUN, records.NO_KEY, records.encode_json([time.time(), True]))
        self.writer.end_segment()
        if self._has_manifest and not (self.is_saving or self._is_finished):
            self._record_end(self.run, time.time(), is_complete=False)
        self.is_saving = False
        self.copies.report(is_last=True)
        self.script.warn_of_appends()
        self.summary.announce_new_lines(is_partial=False)
        return True

    def finish(self) -> None:
        """Ends the run, and deletes the job's files. Raises `ResumeError` if the script has taken a half-done data
        set for a finished one, and then keeps them."""
        if self._is_finished or not self.belongs_to_process():
            return
        if self.has_client:
            self.files.finish()
        self.policy.finish()
        self._list_unused_outputs()
        self._is_finished = True
        with self._explaining_errors():
            lease = self._lease if self._end_run() else self._acquire()
            try:
                if not lease.is_taken_over():
                    contents.remove_job(self.folder)
            finally:
                lease.release()


def _enumerate(items: list[str]) -> str:
    more = len(items) - _DIFFERENCES_MAX
    return "; ".join(items[:_DIFFERENCES_MAX] + [f"and {more} more"] * (more > 0))


def _list_working_directory() -> tuple[set[str], set[str]]:
    """The names of its files, and of its folders."""
    files: set[str] = set()
    folders: set[str] = set()
    with contextlib.suppress(OSError), os.scandir() as entries:
        for entry in entries:
            (folders if entry.is_dir() else files).add(entry.name)
    return files, folders
