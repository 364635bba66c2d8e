"""`FileTracker`: the client's record of what the known readers and writers of a run have read and written so far."""

from __future__ import annotations

import contextlib
import functools
import os
import posixpath
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling._resume.dask_io import location, read_hooks, read_rules, write_hooks, write_rules
from starling._resume.dask_io.client_writes import ClientWrites
from starling._resume.dask_io.location import Location, Stamp, submission
from starling._resume.dask_io.omitted_calls import OmittedCalls
from starling._resume.dask_io.outputs import (
    NO_RECORD,
    Files,
    NumberedFiles,
    PartitionedFiles,
    ZarrChunks,
    dataset_id,
)
from starling._resume.dask_io.ownership import Ownership
from starling._resume.dask_io.targets import JournaledTarget, TargetMember, WriteTargets
from starling._resume.fingerprints import rules
from starling._resume.journal.relocation import is_within
from starling._resume.observing import stamps
from starling._resume.observing.callers import Caller, CodeOrigin
from starling._resume.observing.observer import Unobserved
from starling._resume.summary import START_OVER, overwritten_inputs
from starling.errors import ResumeError

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

_OVERWRITES_INPUT: Final = "overwrites input"
"""The flag of a target in which tasks overwrite files that their run has read."""
_MANIFEST_FOLDER: Final = "manifests in "
"""The start of a flag that names a folder with the manifests of `to_parquet(partition_on=...)`."""


class _NumberedFolder(NamedTuple):
    """A remote folder of a writer such as `to_csv`, and the names that this run writes there."""

    folder: Location
    names: set[str]


class FileTracker:
    """Creating a tracker registers the rules for readers and writers. So it must exist before anything is hashed."""

    def __init__(self, job: JournalRun) -> None:
        rules.CALL_RULES.update(read_rules.CALL_RULES | write_rules.CALL_RULES)
        rules.OBJECT_RULES.update(read_rules.OBJECT_RULES)
        rules.OBSTACLES.update(read_rules.OBSTACLES)
        self._job = job
        self.targets = WriteTargets(job)
        self.omitted_calls = OmittedCalls(job, self.targets)
        self.ownership = Ownership(job)
        self.client_writes = ClientWrites(job.writer, self.targets)
        self.set_aside: dict[str, Stamp] = {}
        """The stamps of the leftovers that are set aside, by URL."""
        self.last_input = ""
        """The file or folder that was stamped last. The summary names it if it has changed."""
        self._read_urls: set[str] = set()
        self._numbered_folders: dict[str, _NumberedFolder] = {}

    begin_submission = staticmethod(location.begin_submission)

    def begin(self) -> None:
        self.omitted_calls.begin()
        write_hooks.install()
        write_hooks.clients.append(self.client_writes)
        if self._job.is_resuming:
            read_hooks.clients.append(self)

    @contextlib.contextmanager
    def own_write(self, file: Location) -> Iterator[None]:
        """A context in which Starling itself changes a file. The new stamp is recorded, so the file stays the job's."""
        log = self.client_writes.log
        with Unobserved():
            log.begin(file, is_durable=False)
            self._job.writer.sync()
            yield
            stamp = file.stamp()
            log.end(file.url, stamp)
            self.ownership.add(file.url, stamp)

    def stamp_inputs(self, folder: Location, names: Iterable[str]) -> list[Stamp | None]:
        """Returns the stamps of files that a task will read. A file that is missing or set aside has None."""
        folder_url = folder.url.rstrip("/")
        names = list(names)
        urls = [f"{folder_url}/{name}" for name in names]
        self._read_urls.update(urls)
        self.last_input = urls[0] if len(urls) == 1 else folder_url
        found: list[Stamp | None] = []
        for name, url in zip(names, urls, strict=True):
            self.prepare_read(url, is_tree=False)
            if url in self.set_aside:
                found.append(None)
            else:
                found.append(submission.stamps.stamp(folder, name))
        return found

    def prepare_writes(self, running: Sequence[Any], skipped: Sequence[Any]) -> None:
        """Records the outputs of a graph's tasks, and removes the files of earlier runs that would be in their way.

        It is called before any of the tasks is submitted, with the outputs of those that run and that are skipped.
        """
        self.omitted_calls.check_reads(self._read_urls)
        self.client_writes.end_all()
        chunks_by_target: dict[JournaledTarget, list[str]] = {}
        for outputs, is_skipped in ((skipped, True), (running, False)):
            for files in outputs:
                if isinstance(files, Files) and files is not NO_RECORD:
                    self._prepare_files(files, is_skipped, chunks_by_target)
        for target, chunks in chunks_by_target.items():
            target.record_pending_call()
            target.record_files(chunks)
            target.leftovers.remove(target.expiring)
            target.expiring = set()

    def _prepare_files(
        self, files: Files, is_skipped: bool, chunks_by_target: dict[JournaledTarget, list[str]]
    ) -> None:
        """Prepares the outputs of one task. Adds each of their targets to `chunks_by_target`, with any Zarr chunks."""
        url = files.folder.url
        self.omitted_calls.written_folders.add(url)
        if isinstance(files, NumberedFiles):
            numbered = self._numbered_folders.setdefault(url, _NumberedFolder(files.folder, set()))
            numbered.names.update(files.names)
        members = list(self.targets.containing(url))
        if not any(target.is_recreated or target.pending_call for target, _ in members):
            self._check_in_place_write(files)
        if not isinstance(files, NumberedFiles):
            files.syncs_start = any(target.needs_ownership for target, _ in members)
        for member in members:
            names = _claim_outputs(member, files, is_skipped)
            chunks = chunks_by_target.setdefault(member.target, [])
            if isinstance(files, ZarrChunks):
                chunks += names
            elif member.target.is_protected and self._job.is_resuming:
                files.are_new = True

    def claim(self, paths: Iterable[str]) -> None:
        """Claims the outputs of a skipped task of the user, which may have written a region of a Zarr store."""
        if self.targets:
            for path in paths:
                for target, name in self.targets.containing(path):
                    target.leftovers.claim([name])

    # Reads between two writes to a target.

    def note_script_access(self, caller: Caller, action: str, name: str, details: Sequence[object]) -> None:
        """Called before each access of the script. `action` names a method of `Accesses`."""
        if action == "read":
            kind, path = stamps.split(name)
            if kind in stamps.PATH_KINDS:
                self._prepare_local_read(caller, kind, path)
        elif action == "escape" and caller.owner is CodeOrigin.USER:
            self.prepare_unknown_reads()
        elif action == "move":
            destination = str(details[0])
            self.client_writes.before_move(Location(name), Location(destination))
        elif action == "write":
            self.client_writes.before_open(Location(name))

    def _prepare_local_read(self, caller: Caller, kind: str, path: str) -> None:
        self.omitted_calls.note_script_read(path)
        if kind == stamps.TREE:
            self.prepare_read(path, is_tree=True)
        elif any(self.targets.containing(path)):
            # A library that probes a folder of Parquet files may go on to read it in native code.
            has_chunks = any(target.earlier_files for target, _ in self.targets.containing(path))
            may_scan = caller.owner is not CodeOrigin.USER and not has_chunks
            self.prepare_read(path, is_tree=kind == stamps.LISTING or may_scan)

    def prepare_hooked_read(self, path: str, is_tree: bool) -> None:
        """Implements `ReadListener`. The path has no protocol, so it is tried as a local path and with each one."""
        if "*" in path:
            fixed_start, _, _ = path.partition("*")
            path = posixpath.dirname(fixed_start)
        self.prepare_read(os.path.abspath(path), is_tree)
        for protocol in self.omitted_calls.protocols:
            url = f"{protocol}://{path.rstrip('/')}"
            self.omitted_calls.note_script_read(url)
            self.prepare_read(url, is_tree)

    def prepare_read(self, url: str, is_tree: bool) -> None:
        """Sets aside the premature leftovers that a read would find: one file, or with `is_tree`, all below `url`."""
        if not self._job.is_resuming:
            return
        containing = list(self.targets.containing(url))
        if any(target.is_in_call for target, _ in containing):
            return
        for target, name in containing:
            target.leftovers.set_aside_premature(None if is_tree else [name])
        if is_tree:
            for target in list(self.targets.values()):
                if is_within(target.url, url) and not target.is_in_call:
                    target.leftovers.set_aside_premature()

    def prepare_unknown_reads(self, only_remote: bool = False) -> None:
        """Called before tasks, a query or a subprocess run that may read any target."""
        for target in list(self.targets.values()):
            is_affected = target.location.fs is not None or not only_remote
            if is_affected and target.leftovers.premature and not target.is_in_call:
                target.leftovers.set_aside_premature()

    def prepare_unobserved_reads(self, target: JournaledTarget) -> None:
        """Called after a write. Sets aside the premature leftovers at once, if a later read might not be noticed.

        Such a read may happen in native code, or in a task.
        """
        if not target.leftovers.premature:
            return
        read_hooks.install()
        if read_hooks.may_miss_reads(target.location) or target.url in self._folders_that_tasks_read:
            target.leftovers.set_aside_premature()

    @functools.cached_property
    def _folders_that_tasks_read(self) -> set[str]:
        """The local paths that tasks of earlier runs have read or listed, and all folders above them."""
        folders: set[str] = set()
        for key, _ in self._job.contents.inputs():
            kind, path = stamps.split(key)
            if kind not in (stamps.CONTENTS, stamps.TREE, stamps.LISTING):
                continue
            while path not in folders:
                folders.add(path)
                path = posixpath.dirname(path)
        return folders

    # Refusals.

    def _check_in_place_write(self, files: Files) -> None:
        """A run may overwrite files that it has read. A later run is refused, since its input may have changed."""
        url = files.folder.url.rstrip("/")
        if self._read_urls.isdisjoint(f"{url}/{name}" for name in files.names):
            return
        target = self.targets.open(files.folder)
        if _OVERWRITES_INPUT in target.earlier_flags:
            raise overwritten_inputs([url])
        target.set_flags(_OVERWRITES_INPUT)

    def refuse_replacing_input(self, target: JournaledTarget) -> None:
        """Raises `ResumeError` if this run has read from a target that an earlier run has replaced."""
        prefix = f"{target.url}/"
        if target.is_before_first_repeat and any(url.startswith(prefix) for url in self._read_urls):
            raise overwritten_inputs([target.url])

    def refuse_reading(self, target: JournaledTarget, names: Iterable[str]) -> None:
        """Raises `ResumeError` if this run has read one of these files, which an earlier run has appended."""
        if not self._read_urls.isdisjoint(f"{target.url}/{name}" for name in names):
            raise overwritten_inputs([target.url])

    def refuse_unknown_append(self, target: JournaledTarget) -> None:
        """Raises `ResumeError` if the journal is damaged, and so may have lost the record of an earlier append."""
        if self._job.has_lost_notes and target.earlier_call is None and not target.is_recreated:
            raise ResumeError(
                f"the journal is damaged, so it is unknown whether an earlier run has appended to {target.label}: "
                f"remove any rows that it has added, {START_OVER}"
            )

    # The end of the run.

    def _list_stale_files(self) -> None:
        """Adds the numbered files that only earlier runs have written to the job's unused outputs.

        They are not removed, since the program may have skipped the calls that wrote them.
        """
        folder_by_id = {dataset_id(numbered.folder): numbered for numbered in self._numbered_folders.values()}
        if not folder_by_id:
            return
        stale = set()
        for write in self._job.contents.known_writes():
            numbered = folder_by_id.get(write.get("folder"))
            if numbered is None:
                continue
            for name, stamp in write["files"].items():
                file = numbered.folder.join(name)
                if name not in numbered.names and file.stamp() == tuple(stamp):
                    stale.add(file.url)
        self._job.unused_outputs |= stale

    def finish(self) -> None:
        """Removes the leftovers from the targets that the program has asked to overwrite, and lists the others."""
        self.omitted_calls.check_finish()
        self._list_stale_files()
        for target in list(self.targets.values()):
            leftovers = target.leftovers
            remove_earlier_manifests(target)
            leftovers.put_back()
            # Leftovers that are still expiring belong to a call whose graph was never submitted here. Another scheduler
            # of Dask may have written them, so they stay.
            unused = leftovers.stamps.keys() - target.expiring
            if leftovers.is_overwritten:
                leftovers.remove(unused)
            else:
                for name in leftovers.find_unchanged(unused):
                    self._job.unused_outputs.add(target.location.join(name).url)

    def close(self) -> None:
        write_hooks.clients.remove(self.client_writes)
        if self._job.is_resuming:
            read_hooks.clients.remove(self)
        self.client_writes.end_all()
        for target in list(self.targets.values()):
            # If the files cannot be put back now, the next run tries again.
            with contextlib.suppress(OSError):
                target.leftovers.put_back()


def _claim_outputs(member: TargetMember, files: Files, is_skipped: bool) -> list[str]:
    """Hands the leftovers with the names of `files` over to their task. `member` is the folder of those files.

    Returns the names, relative to the target.
    """
    target, folder = member
    if isinstance(files, PartitionedFiles) and not is_skipped:
        # The names are unknown until the task has run. If it is interrupted, its manifest has them.
        names = []
        if files.manifest_folder is not None:
            target.set_flags(_MANIFEST_FOLDER + posixpath.join(folder, files.manifest_folder))
    else:
        names = [posixpath.join(folder, name) for name in files.names]
    if not is_skipped and (target.is_protected or not files.is_verifiable):
        target.leftovers.remove(names)
    target.leftovers.claim(names)
    return names


def list_earlier_manifests(target: JournaledTarget) -> list[str]:
    """Returns the files in which the tasks of an unfinished `to_parquet(partition_on=...)` have listed their files."""
    names = []
    for flag in target.earlier_flags:
        if flag.startswith(_MANIFEST_FOLDER):
            folder = flag.removeprefix(_MANIFEST_FOLDER)
            names += [f"{folder}/{name}" for name, _ in target.location.join(folder).walk()]
    return names


def remove_earlier_manifests(target: JournaledTarget) -> None:
    target.location.remove_files(list_earlier_manifests(target))
