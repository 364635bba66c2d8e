"""`FileTracker`: what a run has read and written so far."""

from __future__ import annotations

import collections
import contextlib
import functools
import os
import posixpath
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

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
from starling._resume.dask_io.targets import WriteTarget, WriteTargets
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
_MANIFEST_FOLDER: Final = "manifests in "


class FileTracker:
    """It adds the rules for readers and writers, which use it, and so must exist before the job hashes anything."""

    def __init__(self, job: JournalRun) -> None:
        rules.CALL_RULES.update(read_rules.CALL_RULES | write_rules.CALL_RULES)
        rules.OBJECT_RULES.update(read_rules.OBJECT_RULES)
        rules.OBSTACLES.update(read_rules.OBSTACLES)
        self._job, self.targets = job, WriteTargets(job)
        self.omitted_calls = OmittedCalls(job, self.targets)
        self.ownership = Ownership(job)
        self.client_writes = ClientWrites(job.writer, self.targets)
        self.set_aside: dict[str, Stamp] = {}
        """The stamps of the leftovers that are not in their places, by their URLs."""
        self.last_input = ""
        """The file that was stamped last."""
        self._read_urls: set[str] = set()
        self._numbered_files: dict[str, tuple[Location, set[str]]] = {}

    begin_submission = staticmethod(location.begin_submission)

    def begin(self) -> None:
        self.omitted_calls.begin()
        write_hooks.install()
        write_hooks.clients.append(self.client_writes)
        if self._job.is_resuming:
            read_hooks.clients.append(self)

    @contextlib.contextmanager
    def own_write(self, file: Location) -> Iterator[None]:
        """For a change by Starling, after which the file is still the job's."""
        log = self.client_writes.log
        with Unobserved():
            log.begin(file, is_durable=False)
            self._job.writer.sync()
            yield
            stamp = file.stamp()
            log.end(file.url, stamp)
            self.ownership.add(file.url, stamp)

    def stamp_inputs(self, folder: Location, names: Iterable[str]) -> list[Stamp | None]:
        """The stamps of files that a task will read."""
        names, url = list(names), folder.url.rstrip("/")
        self._read_urls.update(f"{url}/{name}" for name in names)
        self.last_input = f"{url}/{names[0]}" if len(names) == 1 else url
        found = []
        for name in names:
            self.prepare_read(f"{url}/{name}", is_tree=False)
            found.append(None if f"{url}/{name}" in self.set_aside else submission.stamps.stamp(folder, name))
        return found

    def prepare_writes(self, running: Sequence[Any], skipped: Sequence[Any]) -> None:
        """Takes the outputs of a graph's tasks before any is submitted. Records them, and removes the files of earlier
        runs that would be in their way."""
        self.omitted_calls.check_reads(self._read_urls)
        self.client_writes.end_all()
        chunks: dict[WriteTarget, list[str]] = collections.defaultdict(list)
        for outputs, is_skipped in ((skipped, True), (running, False)):
            for files in (it for it in outputs if isinstance(it, Files) and it is not NO_RECORD):
                self.omitted_calls.written_folders.add(files.folder.url)
                if isinstance(files, NumberedFiles):
                    self._numbered_files.setdefault(files.folder.url, (files.folder, set()))[1].update(files.names)
                containing = list(self.targets.containing(files.folder.url))
                if not any(target.is_recreated or target.pending_call for target, _ in containing):
                    self._check_in_place_write(files)
                if not isinstance(files, NumberedFiles):
                    files.syncs_start = any(target.needs_ownership for target, _ in containing)
                for target, prefix in containing:
                    names = [posixpath.join(prefix, name) for name in files.names]
                    if isinstance(files, PartitionedFiles) and not is_skipped:
                        names = []
                        if files.manifest_folder is not None:
                            target.set_flags(_MANIFEST_FOLDER + posixpath.join(prefix, files.manifest_folder))
                    chunks[target] += names if isinstance(files, ZarrChunks) else ()
                    if not is_skipped and (target.is_protected or not files.is_verifiable):
                        target.leftovers.remove(names)
                    target.leftovers.claim(names)
                    if target.is_protected and self._job.is_resuming and not isinstance(files, ZarrChunks):
                        files.are_new = True
        for target, names in chunks.items():
            target.record_pending_call()
            target.record_files(names)
            target.leftovers.remove(target.expiring)
            target.expiring = set()

    def claim(self, paths: Iterable[str]) -> None:
        """Takes the outputs of a skipped task of the user, which may have written a region of a Zarr store."""
        if self.targets:
            for path in paths:
                for target, name in self.targets.containing(path):
                    target.leftovers.claim([name])

    # Reads between two writes to a target.

    def note_script_access(self, caller: Caller, action: str, name: str, details: Sequence[object]) -> None:
        if action == "read":
            kind, path = stamps.split(name)
            if kind in stamps.PATH_KINDS:
                self._prepare_local_read(caller, kind, path)
        elif action == "escape" and caller.owner is CodeOrigin.USER:
            self.prepare_unknown_reads()
        elif action == "move":
            self.client_writes.before_move(Location(name), Location(str(details[0])))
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
        if "*" in path:
            path = posixpath.dirname(path.partition("*")[0])
        self.prepare_read(os.path.abspath(path), is_tree)
        for protocol in self.omitted_calls.protocols:
            url = f"{protocol}://{path.rstrip('/')}"
            self.omitted_calls.note_script_read(url)
            self.prepare_read(url, is_tree)

    def prepare_read(self, url: str, is_tree: bool) -> None:
        """Called before a file is read, or all files below a folder."""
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

    def prepare_unobserved_reads(self, target: WriteTarget) -> None:
        """Called after a write. A later read may give no warning, in native code or in a task."""
        if not target.leftovers.premature:
            return
        read_hooks.install()
        if read_hooks.may_miss_reads(target.location) or target.url in self._folders_that_tasks_read:
            target.leftovers.set_aside_premature()

    @functools.cached_property
    def _folders_that_tasks_read(self) -> set[str]:
        folders: set[str] = set()
        for key, _ in self._job.contents.inputs():
            kind, path = stamps.split(key)
            while kind in (stamps.CONTENTS, stamps.TREE, stamps.LISTING) and path not in folders:
                folders.add(path)
                path = posixpath.dirname(path)
        return folders

    # Refusals.

    def _check_in_place_write(self, files: Files) -> None:
        url = files.folder.url.rstrip("/")
        if not self._read_urls.isdisjoint(f"{url}/{name}" for name in files.names):
            if _OVERWRITES_INPUT in (target := self.targets.open(files.folder)).earlier_flags:
                raise overwritten_inputs([url])
            target.set_flags(_OVERWRITES_INPUT)

    def refuse_replacing_input(self, target: WriteTarget) -> None:
        """Raises `ResumeError` if this run has read from a target that an earlier run has replaced."""
        prefix = f"{target.url}/"
        if target.call_count == 0 and target.earlier_calls and any(it.startswith(prefix) for it in self._read_urls):
            raise overwritten_inputs([target.url])

    def refuse_reading(self, target: WriteTarget, names: Iterable[str]) -> None:
        """The same for these files, which an earlier run has added to the target."""
        if not self._read_urls.isdisjoint(f"{target.url}/{name}" for name in names):
            raise overwritten_inputs([target.url])

    def refuse_unknown_append(self, target: WriteTarget) -> None:
        """If the journal was damaged, an earlier run may have begun a write of which nothing is known."""
        if self._job.has_lost_notes and target.earlier_call is None and not target.is_recreated:
            raise ResumeError(
                f"the journal is damaged, so it is unknown whether an earlier run has appended to {target.label}: "
                f"remove any rows that it has added, {START_OVER}"
            )

    # The end of the run.

    def _list_stale_files(self) -> None:
        """They are not removed, since the program may have skipped the calls that wrote them."""
        folders = {dataset_id(folder): (folder, names) for folder, names in self._numbered_files.values()}
        stale: set[str] = set()
        if folders:
            for write in self._job.contents.known_writes():
                if write.get("folder") in folders:
                    folder, names = folders[write["folder"]]
                    files = [(folder.join(name), stamp) for name, stamp in write["files"].items() if name not in names]
                    stale.update(file.url for file, stamp in files if file.stamp() == tuple(stamp))
        self._job.unused_outputs |= stale

    def finish(self) -> None:
        """Removes the leftovers from the targets that the program has asked to overwrite, and lists the others."""
        self.omitted_calls.check_finish()
        self._list_stale_files()
        for target in list(self.targets.values()):
            leftovers = target.leftovers
            remove_earlier_manifests(target)
            leftovers.put_back()
            # No graph has claimed those that expire, so another scheduler of Dask may have written them.
            unused = leftovers.stamps.keys() - target.expiring
            if leftovers.is_overwritten:
                leftovers.remove(unused)
            else:
                self._job.unused_outputs.update(target.location.join(name).url for name in leftovers.unchanged(unused))

    def close(self) -> None:
        write_hooks.clients.remove(self.client_writes)
        if self._job.is_resuming:
            read_hooks.clients.remove(self)
        self.client_writes.end_all()
        for target in list(self.targets.values()):
            # The next run tries again.
            with contextlib.suppress(OSError):
                target.leftovers.put_back()


def earlier_manifests(target: WriteTarget) -> list[str]:
    """The files in which the tasks of an unfinished `to_parquet(partition_on=...)` have listed their outputs."""
    names = []
    for flag in target.earlier_flags:
        if flag.startswith(_MANIFEST_FOLDER):
            folder = flag.removeprefix(_MANIFEST_FOLDER)
            names += [f"{folder}/{name}" for name, _ in target.location.join(folder).walk()]
    return names


def remove_earlier_manifests(target: WriteTarget) -> None:
    target.location.remove_files(earlier_manifests(target))
