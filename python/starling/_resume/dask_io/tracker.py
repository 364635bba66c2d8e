"""`FileTracker`: what a run has read and written so far."""

from __future__ import annotations

import collections
import posixpath
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

from starling._resume.dask_io import location, read_rules, write_rules
from starling._resume.dask_io.location import Location, Stamp, hidden_name, submission
from starling._resume.dask_io.omitted_calls import OmittedCalls
from starling._resume.dask_io.outputs import (
    NO_RECORD,
    Files,
    NumberedFiles,
    PartitionedFiles,
    ZarrChunks,
    dataset_id,
)
from starling._resume.dask_io.targets import Target, Targets
from starling._resume.fingerprints import rules
from starling._resume.summary import START_OVER, enumerate_files, overwritten_inputs, warn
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
        self._job, self.targets = job, Targets(job)
        self.omitted_calls = OmittedCalls(job, self.targets)
        self.last_input = ""
        """The file that was stamped last."""
        self._read_urls: set[str] = set()
        self._numbered_files: dict[str, tuple[Location, set[str]]] = {}

    begin_submission = staticmethod(location.begin_submission)

    def stamp_inputs(self, folder: Location, names: Iterable[str]) -> list[Stamp | None]:
        """The stamps of files that a task will read."""
        names, url = list(names), folder.url.rstrip("/")
        self._read_urls.update(f"{url}/{name}" for name in names)
        self.last_input = f"{url}/{names[0]}" if len(names) == 1 else url
        return [submission.stamps.stamp(folder, name) for name in names]

    def prepare_writes(self, running: Sequence[Any], skipped: Sequence[Any]) -> None:
        """Takes the outputs of a graph's tasks before any is submitted. Records them, and removes the files of earlier
        runs that would be in their way."""
        self.omitted_calls.check_reads(self._read_urls)
        _restore_hidden(skipped)
        chunks: dict[Target, list[str]] = collections.defaultdict(list)
        for outputs, is_skipped in ((skipped, True), (running, False)):
            for files in (it for it in outputs if isinstance(it, Files) and it is not NO_RECORD):
                self.omitted_calls.written_folders.add(files.folder.url)
                if isinstance(files, NumberedFiles):
                    self._numbered_files.setdefault(files.folder.url, (files.folder, set()))[1].update(files.names)
                containing = list(self.targets.containing(files.folder.url))
                if not any(target.is_recreated or target.pending_call for target, _ in containing):
                    self._check_in_place_write(files)
                for target, prefix in containing:
                    names = [posixpath.join(prefix, name) for name in files.names]
                    if isinstance(files, PartitionedFiles) and not is_skipped:
                        names = []
                        if files.manifest_folder is not None:
                            target.set_flags(_MANIFEST_FOLDER + posixpath.join(prefix, files.manifest_folder))
                    chunks[target] += names if isinstance(files, ZarrChunks) else ()
                    if not (is_skipped or files.is_verifiable):
                        target.remove_leftovers(names)
                    if is_skipped:
                        target.hidden.difference_update(posixpath.join(prefix, name) for name in files.hidden_names)
                    target.remove_hidden(names)
                    for name in names:
                        target.leftovers.pop(name, None)
        for target, names in chunks.items():
            target.record_pending_call()
            target.record_files(names)
            target.remove_leftovers(target.expiring)
            target.expiring = set()

    def _check_in_place_write(self, files: Files) -> None:
        url = files.folder.url.rstrip("/")
        if not self._read_urls.isdisjoint(f"{url}/{name}" for name in files.names):
            if _OVERWRITES_INPUT in (target := self.targets.open(files.folder)).earlier_flags:
                raise overwritten_inputs([url])
            target.set_flags(_OVERWRITES_INPUT)

    def refuse_replacing_input(self, target: Target) -> None:
        """Raises `ResumeError` if this run has read from a target that an earlier run has replaced."""
        prefix = f"{target.url}/"
        if target.call_count == 0 and target.earlier_calls and any(it.startswith(prefix) for it in self._read_urls):
            raise overwritten_inputs([target.url])

    def refuse_reading(self, target: Target, names: Iterable[str]) -> None:
        """The same for these files, which an earlier run has added to the target."""
        if not self._read_urls.isdisjoint(f"{target.url}/{name}" for name in names):
            raise overwritten_inputs([target.url])

    def refuse_unknown_append(self, target: Target) -> None:
        """If the journal was damaged, an earlier run may have begun a write of which nothing is known."""
        if self._job.has_lost_notes and target.earlier_call is None and not target.is_recreated:
            raise ResumeError(
                f"the journal is damaged, so it is unknown whether an earlier run has appended to {target.label}: "
                f"remove any rows that it has added, {START_OVER}"
            )

    def _warn_of_stale_files(self) -> None:
        """They are not removed, since the program may have skipped the calls that wrote them."""
        folders = {dataset_id(folder): (folder, names) for folder, names in self._numbered_files.values()}
        stale: set[str] = set()
        for write in self._job.contents.known_writes() if folders else ():
            if write.get("folder") in folders:
                folder, names = folders[write["folder"]]
                files = [(folder.join(name), stamp) for name, stamp in write["files"].items() if name not in names]
                stale.update(file.url for file, stamp in files if file.stamp() == tuple(stamp))
        if stale:
            warn(
                f"only an earlier run has written {enumerate_files(stale)}: "
                "remove these if the number of partitions has changed, since their rows are then repeated or outdated"
            )

    def finish(self) -> None:
        """Removes what earlier runs have written, and this one has not, from the targets that the job has replaced."""
        self.omitted_calls.check_finish()
        self._warn_of_stale_files()
        for target in list(self.targets.values()):
            target.remove_leftovers(earlier_manifests(target))
            if target.is_recreated:
                # No graph has claimed these, so another scheduler of Dask may have written them.
                target.remove_leftovers(target.leftovers.keys() - target.expiring)
            else:
                # The program has skipped the calls that wrote these.
                target.restore_leftovers(target.hidden - target.expiring)
            target.remove_hidden(target.hidden)


def _restore_hidden(skipped: Sequence[Any]) -> None:
    folders: dict[str, tuple[Location, dict[str, str]]] = {}
    for files in (it for it in skipped if isinstance(it, Files) and it.hidden_names):
        _, new_names = folders.setdefault(files.folder.url, (files.folder, {}))
        new_names.update((hidden_name(name), name) for name in files.hidden_names)
    for folder, new_names in folders.values():
        folder.move_files(new_names)


def earlier_manifests(target: Target) -> list[str]:
    """The leftovers in which the tasks of an unfinished `to_parquet(partition_on=...)` have listed their files."""
    folders = {
        flag.removeprefix(_MANIFEST_FOLDER) for flag in target.earlier_flags if flag.startswith(_MANIFEST_FOLDER)
    }
    return [name for name in target.leftovers if posixpath.dirname(name) in folders] if folders else []
