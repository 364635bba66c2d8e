"""`JournalRun`: one run of a resumable job, from the opening of its journal until the job finishes or the run ends."""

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

from starling._core.journal_hooks import LATEST_PLAN, PlanVersion
from starling._core.sizes import parse_bytes
from starling._protocol.error_format import CONTROL_ESCAPES
from starling._resume import target_notes
from starling._resume.effects import recovery
from starling._resume.effects.copies import Copies
from starling._resume.effects.job_effects import JobEffects
from starling._resume.effects.policy import EffectPolicy
from starling._resume.fingerprints.hashing import HashedFacts, Hasher
from starling._resume.fingerprints.lineage import Lineages
from starling._resume.hits import Hits
from starling._resume.journal import contents, records
from starling._resume.journal.contents import Contents
from starling._resume.journal.folder import Folder, LocalFolder, open_folder
from starling._resume.journal.records import RecordKind, digest
from starling._resume.journal.relocation import hash_location
from starling._resume.journal.writer import OUTAGE, SYNC_SECONDS, Destination, Writer
from starling._resume.lease import Lease
from starling._resume.manifest import Manifest, ProgramIdentity
from starling._resume.observing import hooks, observer, stamps
from starling._resume.observing.script import ScriptFiles
from starling._resume.summary import NAMES_MAX, RunSummary, announce, enumerate_files, format_count, warn
from starling.errors import ResumeError

if TYPE_CHECKING:
    from starling._code.sender import CodeSender
    from starling._resume.calls import HashedFunction
    from starling._resume.dask_io.tracker import FileTracker

_DISK_FULL: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
"""After these errors a run saves nothing, but it can still use the results of earlier runs."""
_SUMMARY_INTERVAL_SECONDS: Final = 60.0
_LISTED_ITEMS_MAX: Final = 10


class Options(NamedTuple):
    """How to open a journal. The first four fields are the user's options."""

    location: str | os.PathLike[str]
    limit: int | str | None = None
    resume_anyway: bool = False
    start_over: bool = False
    program: ProgramIdentity | None = None
    """The default is the program of this process."""
    is_from_start: bool = False
    """True if the script has not begun yet."""


class JournalRun:
    """One run of a job. The constructor opens the journal.

    It raises `ResumeError` if the journal is in use or unsafe, or belongs to another program or environment.
    """

    files: FileTracker
    """Set by the first client, which also sets `has_client`."""

    def __init__(self, options: Options) -> None:
        if options.resume_anyway and options.start_over:
            raise ValueError("resuming anyway and starting over exclude each other: choose one")
        limit = _parse_limit(options.limit)
        self.root = open_folder(options.location)
        """The folder that the user has named. The job's own folder is inside it."""
        self.options = options
        self.program = options.program or ProgramIdentity.of_this_process()
        self.started = time.time()
        self._pid = os.getpid()

        # The state of the run.
        self.is_open = True
        self.is_saving = True
        self.has_client = False
        self.is_edited = False
        """True if the program's text or arguments differ from those of an earlier run."""
        self.has_lost_notes = False
        """True if a file of the journal is damaged, so that notes of earlier runs may be missing."""
        self._has_manifest = False
        """True once this run has written its manifest. Without a manifest, its records do not count."""
        self._has_reported_outage = False
        self._is_finished = False
        self._stop_saving_lock = threading.Lock()
        self._closed = threading.Event()
        self._differences: list[str] = []
        """How the environment differs from that of the previous run, as far as the user has not accepted it."""
        self.publish: Callable[[JournalRun], None] | None = None
        """Called every few seconds if the summary has changed."""
        self.copies = Copies(self.root)
        self.unused_outputs: set[str] = set()
        """The files of earlier runs that no task has asked for. It is filled when the job finishes."""

        # What all submissions of the run share for their fingerprints.
        self.lock = threading.RLock()
        """Held while fingerprints are assigned, so that no two tasks get the same occurrence number."""
        self.occurrences: dict[int, int] = {}
        """The last occurrence number of each impure or wanted task, by a hash that is valid only in this process."""
        self.classes: dict[str, type] = {}
        """The classes that are pickled with their code, by name."""
        self._ambiguous_classes: set[str] = set()
        self.functions: dict[tuple[bytes, bool, bytes], HashedFunction] = {}
        """The cache of `ResumableCalls`, by a function's pickle, its purity, and the id of the last module reload."""
        self.may_keep_state = False
        """True once this run has submitted code of the user that can keep what it reads for later tasks."""
        self.lineages = Lineages(self)
        self.local_files: set[str] = set()
        """The names of the files in the working directory. A string that equals one of them may be a path."""
        self.local_folders: set[str] = set()
        self._list_working_directory()

        with self._explaining_errors():
            self._lease = self._acquire_lease()
            try:
                self._begin_run(None if limit is None else int(limit))
            except BaseException:
                self._lease.release()
                raise
        atexit.register(self.close)
        threading.Thread(target=self._run_periodic_work, name="starling-journal", daemon=True).start()

    @property
    def plan_version(self) -> PlanVersion:
        """The version with which the job began. For a job of a later release, tasks that differ simply run again."""
        return PlanVersion(min(self._manifest.entries["plan"], LATEST_PLAN))

    def fingerprint_salt(self, code: CodeSender) -> bytes:
        """What changes the result of a call besides its arguments: reloaded modules, and on a local cluster the folder
        of its task. That is relative to the job's own, so that the project may move."""
        entries, folder = self._manifest.entries, code.task_folder()
        if not folder or folder == entries["directory"] or self.plan_version < PlanVersion.V1:
            return code.reloads
        return code.reloads + os.fsencode(os.path.relpath(folder, entries["directory"]))

    def _list_working_directory(self) -> None:
        with contextlib.suppress(OSError), os.scandir() as entries:
            for entry in entries:
                if entry.is_dir():
                    self.local_folders.add(entry.name)
                else:
                    self.local_files.add(entry.name)

    @contextlib.contextmanager
    def _explaining_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            advice = "use a folder that this program and its workers can write to"
            raise ResumeError(f"the journal {self.root.location} cannot be used ({error}): {advice}") from error

    def _acquire_lease(self) -> Lease:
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
        self.folder, self.contents = self._read_or_discard_jobs()
        self.run = self.contents.last_run + 1
        self.is_resuming = self.contents.manifest is not None
        self.summary = RunSummary(self.run, damaged=len(self.contents.damaged_files))
        self._manifest = Manifest(self.contents.manifest)
        self._destination = Destination(self.folder.location, self.run, limit)
        self.destination = self._destination.encode()
        self.writer = Writer(self._destination, self._handle_failure)
        self._record_end_of_killed_run()

        self._check_program()
        self._check_directory()
        recovery.recover_files(self.folder, self.contents, self.copies)
        inputs = self.contents.inputs()
        differences = self._manifest.compare()
        differences += self._manifest.compare_observed(inputs, self.program.script)
        self._check_differences(differences)
        if self.is_resuming:
            self._announce_resuming(inputs)

        self._create_job_folder()
        self._save_manifest()
        self._begin_effects()
        if not self.options.is_from_start:
            # This matters if the workers are threads of this process, whose tasks use the modules that it has imported.
            hooks.note_earlier_imports()
        hooks.install()
        observer.scripts.append(self.script)

    def _read_or_discard_jobs(self) -> tuple[Folder, Contents]:
        """Returns the folder and the records of the job to resume, or of a new job. Deletes all other jobs."""
        found = None
        for folder in contents.job_folders(self.root):
            # The folder exists. This call checks that other users cannot write to it.
            folder.create()
            if self.options.start_over:
                target_notes.prepare_discarding(folder, self.program.script, self.copies)
            elif found is None:
                saved = contents.read_job(folder, self.program.script)
                if saved.damaged_files:
                    self.has_lost_notes = True
                if saved.manifest is not None:
                    found = (folder, saved)
                    continue
                if saved.damaged_files:
                    announce(f"the manifest of the journal {self.root.location} is damaged, so the job starts over")
            contents.remove_job(folder)
        if found is not None:
            return found
        new_folder = self.root.child(f"starling-job-{os.urandom(8).hex()}")
        return new_folder, Contents()

    def _create_job_folder(self) -> None:
        """A run that cannot write its lease or create the folder continues without saving."""
        if self._lease.write_error is not None:
            self._stop_saving_after(self._lease.write_error)
            return
        try:
            self.folder.create()
        except OSError as error:
            self._stop_saving_after(error)

    def _record_end_of_killed_run(self) -> None:
        """Saves the last heartbeat of the previous run, whose expired lease has just been removed.

        The record is filed under that run, since this run may stop before it has a manifest.
        """
        heartbeat = self._lease.last_heartbeat
        last_run = self.contents.last_run
        info = self.contents.runs.get(last_run)
        if heartbeat is None or info is None or info.has_all_records:
            return
        info.add_end(heartbeat, is_complete=True)
        self._record_end(last_run, info.ended, is_complete=True)

    def _record_end(self, run: int, ended: float, is_complete: bool) -> None:
        # This writer has no size limit, since the record matters most when the journal has reached its limit.
        destination = Destination(self.folder.location, run, limit_bytes=None)
        writer = Writer(destination, on_failure=lambda reason: None)
        writer.append(RecordKind.END_OF_RUN, records.NO_KEY, records.encode_json([ended, is_complete]))
        writer.end_segment()

    def _begin_effects(self) -> None:
        note = f"the user has accepted the version {self.program.version}"
        if self.options.resume_anyway and self.is_resuming:
            self.write_note(note, b"")
        self.has_accepted_version = self.read_note(note) is not None
        """True if this or an earlier run of the same program was told to resume anyway."""
        self.script = ScriptFiles(self)
        self.effects = JobEffects(self)
        self.hits = Hits(self)
        self.policy = EffectPolicy(self)
        recovery.recover_rows(self)
        self.policy.begin()

    def _check_program(self) -> None:
        """Sets `is_edited`. Raises `ResumeError` if the job belongs to a program with another name."""
        manifest = self.contents.manifest
        if manifest is None:
            return
        has_other_version = manifest.get("version") not in (None, self.program.version)
        self.is_edited = manifest.get("is_edited") or has_other_version
        other = self.program.find_other(manifest)
        if other is not None and not self.options.resume_anyway:
            raise ResumeError(
                f"the journal {self.root.location} belongs to an unfinished job of {other.translate(CONTROL_ESCAPES)}, "
                f"and not of {self.program.name}: pass another folder, or use --resume-anyway (resume_anyway=True) if "
                "the program was renamed, or --start-over (start_over=True) to discard that job"
            )

    def _check_directory(self) -> None:
        """Raises `ResumeError` if the working directory has changed, although the project has not moved.

        When a project moves, the recorded paths below it move too. If only the working directory differs, it is
        unknown which of them the tasks have given as relative paths.
        """
        manifest = self.contents.manifest or {}
        directory = os.path.join(os.getcwd(), "")
        old_directory = manifest.get("directory", directory)
        has_stayed = os.path.isdir(old_directory) and manifest.get("journal") == hash_location(self.root.location)
        if not has_stayed or os.path.samefile(old_directory, directory) or self.options.resume_anyway:
            return
        if any(self._is_relocated(record) for record in self.contents.file_records):
            raise ResumeError(
                f"the job of the journal {self.root.location} has written files in the working directory "
                f"{old_directory.translate(CONTROL_ESCAPES)}: run the program there, "
                "or use --start-over (start_over=True)"
            )

    def _is_relocated(self, record: contents.FileRecord) -> bool:
        path = record.entry.path
        relocation = self.contents.runs[record.run].relocation
        return relocation.earlier_path(path) != path

    def _announce_resuming(self, inputs: Iterable[tuple[str, str]]) -> None:
        saved = format_count(len(self.contents.values), "saved result")
        announce(f"resuming from {self.root.location}: run {self.run}, {saved}")
        unseen = {key.removeprefix(stamps.UNSEEN) for key, _ in inputs if key.startswith(stamps.UNSEEN)}
        unseen.update(self._manifest.entries["unseen"])
        if unseen:
            announce(f"not checked for changes: {_join_items(sorted(unseen))}")
        if self.contents.has_unobserved_runs:
            warn(
                f"the journal {self.root.location} was written by a release that did not observe what tasks read: only "
                "the files that they name are checked. If other inputs have changed, use --start-over (start_over=True)"
            )

    # The manifest.

    def check_environment(self) -> None:
        """Raises `ResumeError` if imported code has changed.

        Call this before using fingerprints, which cover only the names of imported functions and classes.
        """
        if self._manifest.has_new_modules() or self._differences or not self._manifest.is_saved:
            with self.lock:
                self._check_differences(self._manifest.add_imported_modules())
                self._save_manifest()

    def note_run(self) -> None:
        """Called when the program runs a function on the workers with `Client.run`."""
        self.hits.forget_variables()
        with self.lock:
            self._manifest.add_unseen("the state that `client.run` sets")

    def note_setup(self, name: str, value: Any) -> None:
        """Records a plugin, an upload or the environment of the workers. Raises `ResumeError` if it has changed."""
        encoded = Hasher(self).encode([value], HashedFacts())
        self.hits.forget_variables()
        with self.lock:
            # Without the launcher, workers observe nothing before their first save request.
            if name.startswith("the plugin") and not self.options.is_from_start:
                self._manifest.add_unseen(f"what {name} reads")
            self._check_differences(self._manifest.add_setup(name, digest(encoded)))
            self._save_manifest()

    def note_class(self, cls: type) -> None:
        """Registers a class that is pickled with its code, so that loaded results can be instances of it.

        Loading finds the class by its name alone. So a name that two classes share is left out.
        """
        name = cls.__name__
        if name in self._ambiguous_classes:
            return
        registered = self.classes.setdefault(name, cls)
        if registered is not cls:
            self._ambiguous_classes.add(name)
            self.classes.pop(name, None)

    def _check_differences(self, differences: list[str]) -> None:
        """Raises `ResumeError` if the environment has changed, unless the user resumes anyway."""
        # The differences are kept, so that a program that catches the error still gets no saved result.
        self._differences += differences
        if not self._differences:
            return
        text = _join_items(self._differences)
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
        self._manifest.is_saved = True
        name = f"{self.run}.manifest"
        record = records.encode(
            records.checksum_seed(name), RecordKind.MANIFEST, records.NO_KEY, self._encode_manifest()
        )
        if not self.is_saving:
            return
        try:
            self.folder.write(name, records.header() + record)
            self._has_manifest = True
        except OSError as error:
            if self._has_manifest:
                self._manifest.retry_at = time.monotonic() + SYNC_SECONDS
            else:
                self._stop_saving_after(error)

    def _encode_manifest(self) -> bytes:
        fields = {
            **self._manifest.entries,
            "program": self.program.name,
            "version": self.program.version,
            "text": self.program.text,
            "script": self.program.script,
            "is_edited": self.is_edited,
            "started": self.started,
            "journal": hash_location(self.root.location),
            "time": time.time(),
        }
        return records.encode_json(fields)

    # Records of the client.

    def read_note(self, name: str) -> bytes | None:
        """Returns the latest note of this name, from an earlier run or from this one."""
        return self.contents.notes.get(_hash_note_name(name))

    def write_note(self, name: str, value: bytes, is_durable: bool = True) -> bool:
        """Stores a few bytes under a name. Returns false if they could not be saved."""
        key = _hash_note_name(name)
        self.contents.notes[key] = value
        self.append(RecordKind.NOTE, key, value)
        self.writer.flush()
        if is_durable and not self.writer.sync():
            return False
        return self.is_saving

    def append(self, kind: RecordKind, key: bytes, body: bytes) -> None:
        """Buffers a record, without syncing it. Use this for records whose loss costs only time."""
        if self.is_saving:
            self.writer.append(kind, key, body)

    def await_records(self) -> None:
        """Waits until the journal has the records of what tasks have done so far."""
        # On a file system, workers write these records at once. To an object store, they upload periodically.
        if not isinstance(self.folder, LocalFolder):
            time.sleep(SYNC_SECONDS + 1)

    # What the run reports.

    @property
    def has_started_tasks(self) -> bool:
        """True if this run has submitted a task that was not skipped."""
        return self.summary.tasks > self.summary.resumed

    def _warn_of_unused_outputs(self) -> None:
        if not self.unused_outputs:
            return
        text = f"only an earlier run has written {enumerate_files(self.unused_outputs)}: remove what is outdated"
        if len(self.unused_outputs) > NAMES_MAX:
            # The message is abbreviated, so the whole list goes into a file.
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
        """Stops saving results, and warns the first time. The job continues."""
        with self._stop_saving_lock:
            was_saving = self.is_saving
            self.is_saving = False
        if was_saving and not self._is_finished:
            if self._has_manifest:
                self._record_end(self.run, time.time(), is_complete=False)
            warn(f"no more results are saved in the journal {self.root.location}: {reason}. The job continues")

    def _stop_saving_after(self, error: OSError) -> None:
        self.stop_saving(error.strerror or str(error))

    def handle_event(self, event: tuple[float, Any]) -> None:
        """Handles an event of `JOURNAL_TOPIC`, by which a worker reports that it cannot save."""
        _, message = event
        location, run, reason = message
        # The workers of all jobs on the cluster use this topic.
        if location != self._destination.location or run != self._destination.run:
            return
        if reason == os.strerror(errno.ENOENT):
            reason = "a worker cannot see the folder, which must be shared"
        self._handle_failure(str(reason))

    def _handle_failure(self, reason: str) -> None:
        if not reason.startswith(OUTAGE):
            self.stop_saving(reason)
        elif not self._has_reported_outage:
            self._has_reported_outage = True
            warn(f"results wait to be saved in the journal {self.root.location}: {reason}. The job continues")

    def _run_periodic_work(self) -> None:
        """The loop of the background thread, which syncs the client's records and reports the summary."""
        # The observer must not take this thread's file accesses for those of the script or of a task.
        observer.this_thread.is_busy = True
        next_announcement = 0.0
        published_summary = None
        while not self._closed.is_set():
            if self._closed.wait(SYNC_SECONDS):
                return
            self.writer.sync()
            self.script.warn_of_appends()
            if time.monotonic() >= self._manifest.retry_at:
                self._retry_saving_manifest()
            if self.publish is not None and published_summary != self.summary:
                published_summary = self.summary.copy()
                self.publish(self)
            if time.monotonic() >= next_announcement and self.summary.tasks:
                has_printed = self.summary.announce_new_lines(is_partial=self.is_open and self.is_resuming)
                if has_printed:
                    next_announcement = time.monotonic() + _SUMMARY_INTERVAL_SECONDS

    def _retry_saving_manifest(self) -> None:
        with self.lock:
            self._manifest.is_saved = False
            self._manifest.retry_at = math.inf
            self._save_manifest()

    # The end.

    def belongs_to_process(self) -> bool:
        """True in the process that has opened the journal, and false in a forked child."""
        return os.getpid() == self._pid

    def close(self) -> None:
        """Ends the run, and keeps the journal."""
        if self._end_run():
            self._lease.release()

    def _end_run(self) -> bool:
        """Returns true if this call has ended the run. The caller must then release the lease."""
        if not self.is_open or not self.belongs_to_process():
            return False
        self.is_open = False
        self._closed.set()
        atexit.unregister(self.close)
        observer.scripts.remove(self.script)
        if self.has_client:
            self.files.close()
        is_complete = True
        self.append(RecordKind.END_OF_RUN, records.NO_KEY, records.encode_json([time.time(), is_complete]))
        self.writer.end_segment()
        if self._has_manifest and not self.is_saving and not self._is_finished:
            # Saving has stopped, so the record above was dropped.
            self._record_end(self.run, time.time(), is_complete=False)
        self.is_saving = False
        self.copies.report(is_last=True)
        self.script.warn_of_appends()
        self.summary.announce_new_lines(is_partial=False)
        return True

    def finish(self) -> None:
        """Ends the run, and deletes the job from the journal.

        Raises `ResumeError`, and keeps the job, if the script has mistaken a half-written data set for a finished one.
        """
        if self._is_finished or not self.belongs_to_process():
            return
        if self.has_client:
            self.files.finish()
        self.policy.finish()
        self._warn_of_unused_outputs()
        self._is_finished = True
        with self._explaining_errors():
            # A run that was closed earlier has released its lease.
            holds_lease = self._end_run()
            lease = self._lease if holds_lease else self._acquire_lease()
            try:
                if not lease.is_taken_over():
                    contents.remove_job(self.folder)
            finally:
                lease.release()


def _parse_limit(option: int | str | None) -> int | None:
    """Returns the journal's size limit in bytes."""
    if option is None:
        return None
    limit = parse_bytes(option) if isinstance(option, str) else option
    # Unlike `limit < 1`, this comparison also refuses NaN.
    if isinstance(limit, bool) or not limit >= 1:
        raise ValueError(f"the journal's limit is {option!r}: pass a size above 0, such as '100 GB'")
    return limit


def _hash_note_name(name: str) -> bytes:
    return digest(name.encode(errors="surrogatepass"))


def _join_items(items: list[str]) -> str:
    """Joins the items for a message, and abbreviates a long list."""
    shown = items[:_LISTED_ITEMS_MAX]
    if len(items) > len(shown):
        shown.append(f"and {len(items) - len(shown)} more")
    return "; ".join(shown)
