"""Stops a run that takes a half-done data set for a finished one, and lists those that it does not write again."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Final

from starling._resume import target_notes
from starling._resume.dask_io import read_hooks
from starling._resume.dask_io.location import Location
from starling._resume.dask_io.targets import WriteTarget, WriteTargets
from starling._resume.summary import FINISH_ANYWAY, enumerate_files, warn
from starling.errors import ResumeError

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

IS_LAZY: Final = "has a call that returns before its tasks run"
_FOLLOWS_PROBE: Final = "is written right after the script has tested for it, and after {} tasks"


class OmittedCalls:
    def __init__(self, job: JournalRun, targets: WriteTargets) -> None:
        self._job, self._targets = job, targets
        urls = set()
        for url in target_notes.find(target_notes.WRITTEN, job.contents.notes.values()):
            moved = (run.relocation.present_path(url) for run in job.contents.runs.values())
            urls.add(next((path for path in moved if path != url), url))
        self._earlier = [WriteTarget(job, Location(url)) for url in sorted(urls)]
        self.protocols = {url.partition("://")[0] for url in urls if "://" in url}
        """Those of the remote targets of earlier runs."""
        self._half_done: list[WriteTarget] = []
        self._has_new_target = False
        self._seen: set[str] = set()
        self.written_folders: set[str] = set()
        """Those to which the tasks of this run write."""

    def begin(self) -> None:
        for target in self._earlier:
            # A remote target must wait for the credentials of its call.
            if "://" not in target.url and not target.may_be_of_original:
                target.leftovers.recover()
            if not self._job.options.resume_anyway and (target.has_unfinished_call or self._lacks_files(target)):
                self._half_done.append(target)
        if any("://" in target.url for target in self._half_done):
            read_hooks.install()

    def _lacks_files(self, target: WriteTarget) -> bool:
        """True if the tasks of a call with `compute=False` have not written all files of a local target."""
        if IS_LAZY not in target.flags or "://" in target.url:
            return False
        present = {name for name, _ in target.location.walk()}
        # Zarr leaves out empty chunks.
        arrays = (it for it in self._job.contents.known_writes() if "array" in it)
        present.update(f"{it['array']}/{name}".removeprefix(f"{target.url}/") for it in arrays for name in it["files"])
        return not (target.earlier_files <= present and _file_names(target) <= set(map(posixpath.basename, present)))

    def _current(self, targets: list[WriteTarget]) -> Iterator[WriteTarget]:
        """Those that still have what the earlier runs have written, in their present state."""
        for target in (self._targets.get(it.url, it) for it in targets):
            if not (target.is_recreated or target.is_truncated) and (
                "://" in target.url or os.path.lexists(target.url)
            ):
                yield target

    def _find_unfinished(self) -> Iterator[WriteTarget]:
        return (it for it in self._current(self._half_done) if it.has_unfinished_call or self._omits_lazy_call(it))

    def _omits_lazy_call(self, target: WriteTarget) -> bool:
        is_written = any(f"{it}/".startswith(f"{target.url}/") for it in self.written_folders)
        return IS_LAZY in target.flags and not (target.call_count or target.pending_call or is_written)

    def note_script_read(self, path: str) -> None:
        self._seen.update(target.url for target in self._half_done if path.startswith(f"{target.url}/"))

    def check_call(self, target: WriteTarget) -> None:
        """A script that has looked for a half-done output, and goes on to a new one, has taken it for finished."""
        if not target.earlier_calls:
            _refuse([it.url for it in self._find_unfinished() if self._job.script.has_looked_for(it.url)])
            self._has_new_target = True
            if self._job.script.count_tasks_before_probe(target.url) == self._job.summary.tasks:
                target.set_flags(_FOLLOWS_PROBE.format(self._job.summary.tasks))

    def check_tasks(self) -> None:
        """Called before tasks run. In the first run, the write came right after the script's test for its target."""
        if self._job.is_edited:
            return
        for target in self._find_unfinished():
            flag = _FOLLOWS_PROBE.format(self._job.script.count_tasks_before_probe(target.url))
            if flag in target.flags and not (target.call_count or target.is_in_call):
                _refuse([target.url])

    def check_reads(self, urls: Collection[str]) -> None:
        """Takes the files that this run reads. An unbroken run would not find those of a call that it has not made."""
        for target in (it for it in self._find_unfinished() if not it.call_count and not it.pending_call):
            prefix, names = f"{target.url}/", _file_names(target)
            read = (url.removeprefix(prefix) for url in urls if url.startswith(prefix))
            older = set(target.earlier_calls[0].details.get("base", ())) if target.earlier_calls else set()
            if any(it in target.earlier_files or (posixpath.basename(it) in names and it not in older) for it in read):
                _refuse([target.url])

    def check_finish(self) -> None:
        """Only the end shows that a script which has seen a half-done output does not complete it."""
        unfinished = [target.url for target in self._find_unfinished()]
        # Otherwise the script wants other outputs now, as in a folder that is named after the time.
        if not self._has_new_target:
            _refuse([url for url in unfinished if url in self._seen or self._job.script.has_probed(url)])
        if unfinished:
            warn(f"an earlier run has left a write to {enumerate_files(unfinished)} half done: remove or repeat it")
        omitted = {target.url for target in self._current(self._earlier) if target.remaining_calls}
        self._job.unused_outputs |= omitted.difference(unfinished)
        # Without the call, the credentials for a listing are unknown.
        if remote := [it.url for it in self._current(self._earlier) if "://" in it.url and self._omits_lazy_call(it)]:
            self._job.unused_outputs.difference_update(remote)
            warn(
                f"an earlier run has begun a write to {enumerate_files(remote)} with compute=False, and this run has "
                "not repeated it: check that it is complete"
            )


def _file_names(target: WriteTarget) -> set[str]:
    """Those of the calls of `to_parquet`, without the folders of partitions."""
    return {posixpath.basename(name) for call in target.earlier_calls for name in call.details.get("names", ())}


def _refuse(urls: list[str]) -> None:
    if urls:
        raise ResumeError(
            f"an earlier run has left a write to {enumerate_files(urls)} half done, and this run has not repeated it: "
            f"make the same calls in each run, whatever the output already holds, {FINISH_ANYWAY}"
        )
