"""`python -m starling --describe-journal`: describes a journal, without changing it or unpickling anything."""

from __future__ import annotations

import collections
import dataclasses
import time
from collections.abc import Iterator
from typing import Final

from starling._protocol.error_format import CONTROL_ESCAPES
from starling._resume.journal import contents, records
from starling._resume.journal.contents import Contents
from starling._resume.journal.folder import Folder, open_folder
from starling._resume.journal.records import Extent
from starling._resume.lease import read_leases, seems_expired
from starling._resume.manifest import Manifest
from starling._resume.summary import format_count

_LABELS_MAX: Final = 20
"""The table of saved results has at most this many rows."""


@dataclasses.dataclass
class _LabelTotals:
    """The sums over the saved results of the tasks that have one label."""

    results: int = 0
    nbytes: int = 0
    seconds: float = 0.0


def describe(location: str) -> str | None:
    """Returns the description of a journal, or `None` if the folder has no unfinished job."""
    root = open_folder(location)
    saved = _read_unfinished_job(root)
    if saved is None:
        return None
    version = records.UNOBSERVED_VERSION if saved.has_unobserved_runs else records.VERSION
    lines = [f"journal: {root.location} (format {version}, {sum(saved.sizes.values()):,} bytes)"]
    for lease in read_leases(root).values():
        if lease is not None and not seems_expired(lease):
            lines.append(f"lease: process {lease.pid} on {lease.host}, {time.time() - lease.time:.0f} s old")
    lines += _describe_job(saved)
    lines += [f"damaged: {name}" for name in sorted(saved.damaged_files)]
    return "\n".join(line.replace("\n", "\\n").translate(CONTROL_ESCAPES) for line in lines)


def _read_unfinished_job(root: Folder) -> Contents | None:
    """Reads the first job that has an intact manifest, or else the first that has damaged files."""
    jobs = [contents.read_job(folder) for folder in contents.job_folders(root)]
    for saved in jobs:
        if saved.manifest:
            return saved
    for saved in jobs:
        if saved.damaged_files:
            return saved
    return None


def _describe_job(saved: Contents) -> Iterator[str]:
    manifest = saved.manifest
    if manifest is None:
        yield "no manifest is intact, so the next run starts over"
        return
    started = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(manifest["time"]))
    yield f"program: {manifest['program']}, with Python {manifest['python']}"
    yield f"runs: {saved.last_run}, the last at {started}"
    for difference in Manifest(manifest).compare():
        yield f"differs here: {difference}"
    yield from _describe_results(saved)


def _describe_results(saved: Contents) -> Iterator[str]:
    totals = _sum_complete_results(saved)
    complete = sum(total.results for total in totals.values())
    yield f"{format_count(complete, 'saved result')}, and the files of {format_count(len(saved.executions), 'task')}"
    if truncated := len(saved.values) - complete:
        yield f"damaged: {format_count(truncated, 'result')} in truncated files"
    if totals:
        yield f"{'results':>10} {'bytes':>16} {'task seconds':>14}  task"
    slowest_first = sorted(totals, key=lambda label: -totals[label].seconds)
    for label in slowest_first[:_LABELS_MAX]:
        total = totals[label]
        yield f"{total.results:>10,} {total.nbytes:>16,} {total.seconds:>14,.1f}  {label}"


def _sum_complete_results(saved: Contents) -> dict[str, _LabelTotals]:
    """Sums the saved results by label. It leaves out those that end beyond the end of their data file."""
    totals: dict[str, _LabelTotals] = collections.defaultdict(_LabelTotals)
    for value in saved.values.values():
        info, storage = value.decode()
        if isinstance(storage, Extent):
            size = sum(storage.lengths)
            if storage.offset + size > saved.sizes.get(storage.file, 0):
                continue
        else:
            size = sum(map(len, storage))
        total = totals[info.label]
        total.results += 1
        total.nbytes += size
        total.seconds += info.seconds
    return totals
