"""`OmittedCalls`: detects that a resumed run skips a write, such as `to_parquet`, that an earlier run started.

A script may skip a write because the output (the *target*) exists, although an interrupted run left it half done.
As soon as there is evidence of that, the run stops with `ResumeError`. If the skipped write had finished, its target is
only listed in a warning at the end of the run.
"""

from __future__ import annotations

import os
import posixpath
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Final

from starling._resume import target_notes
from starling._resume.dask_io import read_hooks
from starling._resume.dask_io.location import Location
from starling._resume.dask_io.targets import JournaledTarget, WriteTargets
from starling._resume.summary import FINISH_ANYWAY, enumerate_files, warn
from starling.errors import ResumeError

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

IS_LAZY: Final = "has a call that returns before its tasks run"
"""The flag of a target that is written with `compute=False`."""
_FOLLOWS_PROBE: Final = "is written right after the script has tested for it, and after {} tasks"
"""The flag of a target whose write may depend on a *probe*: an existence check such as `if not os.path.exists(...)`.

It is set if no task was submitted between the probe and the write. The placeholder is the number of tasks that the run
had submitted before the probe. Journals store this text, so it must not change.
"""


class OmittedCalls:
    def __init__(self, job: JournalRun, targets: WriteTargets) -> None:
        self._job = job
        self._targets = targets
        recorded_urls = target_notes.find(target_notes.WRITTEN, job.contents.notes.values())
        urls = {_relocate(job, url) for url in recorded_urls}
        self._earlier_targets = [JournaledTarget(job, Location(url)) for url in sorted(urls)]
        self.protocols = {url.partition("://")[0] for url in urls if "://" in url}
        """The protocols of the remote targets of earlier runs."""
        self._half_done: list[JournaledTarget] = []
        """The targets that were half done when this run began."""
        self._has_new_target = False
        self._read_by_script: set[str] = set()
        """The URLs of the half-done targets in which the script has looked at a file."""
        self.written_folders: set[str] = set()
        """The URLs of the folders to which the tasks of this run write."""

    def begin(self) -> None:
        for target in self._earlier_targets:
            # A remote target is recovered when its writer is called, since only the call has the credentials.
            # If this project is a copy, a target that may belong to the original project is left alone.
            if not target.is_remote and not target.may_be_of_original:
                target.leftovers.recover()
            if not self._job.options.resume_anyway and (target.has_unfinished_call or self._lacks_files(target)):
                self._half_done.append(target)
        if any(target.is_remote for target in self._half_done):
            read_hooks.install()

    def _lacks_files(self, target: JournaledTarget) -> bool:
        """True if the tasks of a call with `compute=False` have not written all files of a local target."""
        if IS_LAZY not in target.flags or target.is_remote:
            return False
        written = {name for name, _ in target.location.walk()}
        # Zarr writes no file for an empty chunk, but the record of its task has the name.
        for write in self._job.contents.known_writes():
            if "array" in write:
                for name in write["files"]:
                    chunk_url = f"{write['array']}/{name}"
                    written.add(chunk_url.removeprefix(f"{target.url}/"))
        if not target.earlier_files <= written:
            return True
        written_base_names = {posixpath.basename(name) for name in written}
        return not _parquet_base_names(target) <= written_base_names

    def _find_remaining(self, earlier_targets: list[JournaledTarget]) -> Iterator[JournaledTarget]:
        """Yields the targets that still hold data of earlier runs: those not replaced, truncated or deleted since."""
        for earlier in earlier_targets:
            # If this run has opened the target too, use this run's `JournaledTarget`, which is up to date.
            target = self._targets.get(earlier.url, earlier)
            if target.is_recreated or target.is_truncated:
                continue
            if target.is_remote or os.path.lexists(target.url):
                yield target

    def _find_unfinished(self) -> Iterator[JournaledTarget]:
        """Yields the half-done targets whose interrupted call this run has not repeated so far."""
        for target in self._find_remaining(self._half_done):
            if target.has_unfinished_call or self._omits_lazy_call(target):
                yield target

    def _omits_lazy_call(self, target: JournaledTarget) -> bool:
        is_written = any(f"{folder}/".startswith(f"{target.url}/") for folder in self.written_folders)
        return IS_LAZY in target.flags and not (target.call_count or target.pending_call or is_written)

    def note_script_read(self, path: str) -> None:
        for target in self._half_done:
            if path.startswith(f"{target.url}/"):
                self._read_by_script.add(target.url)

    def check_call(self, target: JournaledTarget) -> None:
        """Called when a writer opens a target.

        Stops the run if the target is new, and the script has checked for a half-done target without repeating its
        write. The script has then mistaken that target for a finished one, and moved on to its next output.
        """
        if target.earlier_calls:
            return
        script = self._job.script
        looked_for = [other.url for other in self._find_unfinished() if script.has_looked_for(other.url)]
        _refuse_half_done(looked_for)
        self._has_new_target = True
        if script.count_tasks_before_probe(target.url) == self._job.summary.tasks:
            target.set_flags(_FOLLOWS_PROBE.format(self._job.summary.tasks))

    def check_tasks(self) -> None:
        """Called before tasks run. Stops the run if an existence check has made it skip a half-done write.

        Suppose that an earlier run checked whether a target exists, and called the writer next. If this run makes the
        same check but submits other tasks next, it has skipped the write. An edited script may do things in another
        order, so it is exempt.
        """
        if self._job.is_edited:
            return
        for target in self._find_unfinished():
            task_count = self._job.script.count_tasks_before_probe(target.url)
            follows_probe = _FOLLOWS_PROBE.format(task_count) in target.flags
            if follows_probe and not (target.call_count or target.is_in_call):
                _refuse_half_done([target.url])

    def check_reads(self, urls: Collection[str]) -> None:
        """Stops the run if it reads files of a half-done write that it has not repeated.

        Only an earlier run has written these files, so a run from scratch would not find them at this point.
        """
        for target in self._find_unfinished():
            if not target.call_count and not target.pending_call and _has_file_of_earlier_call(urls, target):
                _refuse_half_done([target.url])

    def check_finish(self) -> None:
        """Called at the end of the run. Only then is it clear that the script does not complete a half-done output."""
        unfinished = [target.url for target in self._find_unfinished()]
        # If this run has written to a new target, the script may no longer need the half-done ones. For example, the
        # name of its output folder may contain a timestamp.
        if not self._has_new_target:
            seen = [url for url in unfinished if url in self._read_by_script or self._job.script.has_probed(url)]
            _refuse_half_done(seen)
        if unfinished:
            warn(f"an earlier run has left a write to {enumerate_files(unfinished)} half done: remove or repeat it")
        omitted = {target.url for target in self._find_remaining(self._earlier_targets) if target.remaining_calls}
        self._job.unused_outputs |= omitted.difference(unfinished)
        self._warn_of_remote_lazy_calls()

    def _warn_of_remote_lazy_calls(self) -> None:
        """Warns of remote writes with `compute=False` that this run has not repeated.

        We cannot check whether they are complete: listing the files needs the credentials passed to the writer.
        """
        urls = []
        for target in self._find_remaining(self._earlier_targets):
            if target.is_remote and self._omits_lazy_call(target):
                urls.append(target.url)
        if urls:
            self._job.unused_outputs.difference_update(urls)
            warn(
                f"an earlier run has begun a write to {enumerate_files(urls)} with compute=False, and this run has "
                "not repeated it: check that it is complete"
            )


def _relocate(job: JournalRun, url: str) -> str:
    """Returns where a target of an earlier run is now, after any move of the project."""
    for run in job.contents.runs.values():
        present = run.relocation.present_path(url)
        if present != url:
            return present
    return url


def _has_file_of_earlier_call(urls: Collection[str], target: JournaledTarget) -> bool:
    prefix = f"{target.url}/"
    parquet_names = _parquet_base_names(target)
    preexisting_files = set()
    if target.earlier_calls:
        # For `to_parquet`, "base" lists files that were in the folder before the call, so the job did not create them.
        preexisting_files = set(target.earlier_calls[0].details.get("base", ()))
    for url in urls:
        if not url.startswith(prefix):
            continue
        name = url.removeprefix(prefix)
        if name in target.earlier_files:
            return True
        if posixpath.basename(name) in parquet_names and name not in preexisting_files:
            return True
    return False


def _parquet_base_names(target: JournaledTarget) -> set[str]:
    """Returns the names of the files that the recorded calls of `to_parquet` write, without their folders."""
    base_names = set()
    for call in target.earlier_calls:
        for name in call.details.get("names", ()):
            base_names.add(posixpath.basename(name))
    return base_names


def _refuse_half_done(urls: list[str]) -> None:
    """Raises `ResumeError` unless the list is empty."""
    if urls:
        raise ResumeError(
            f"an earlier run has left a write to {enumerate_files(urls)} half done, and this run has not repeated it: "
            f"make the same calls in each run, whatever the output already holds, {FINISH_ANYWAY}"
        )
