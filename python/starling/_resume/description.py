"""`python -m starling --describe-journal`: says what a journal holds. It changes and unpickles nothing."""

from __future__ import annotations

import collections
import time
from collections.abc import Iterator
from typing import Final

from starling._protocol.error_format import CONTROL_ESCAPES
from starling._resume.journal import contents, records
from starling._resume.journal.contents import Contents
from starling._resume.journal.folder import open_folder
from starling._resume.journal.records import Extent
from starling._resume.lease import read_leases, seems_expired
from starling._resume.manifest import Manifest
from starling._resume.summary import counted

_LABELS_MAX: Final = 20


def describe(location: str) -> str | None:
    """`None` if the folder has no unfinished job."""
    root = open_folder(location)
    jobs = [job for job in map(contents.read_job, contents.job_folders(root)) if job.manifest or job.damaged_files]
    if not jobs:
        return None
    job = next((job for job in jobs if job.manifest), jobs[0])
    version = records.UNOBSERVED_VERSION if job.has_unobserved_runs else records.VERSION
    lines = [f"journal: {root.location} (format {version}, {sum(job.sizes.values()):,} bytes)"]
    for lease in read_leases(root).values():
        if not seems_expired(lease):
            lines.append(f"lease: process {lease['pid']} on {lease['host']}, {time.time() - lease['time']:.0f} s old")
    lines += [*_describe_job(job), *(f"damaged: {name}" for name in sorted(job.damaged_files))]
    return "\n".join(line.replace("\n", "\\n").translate(CONTROL_ESCAPES) for line in lines)


def _describe_job(job: Contents) -> Iterator[str]:
    if job.manifest is None:
        yield "no manifest is intact, so the next run starts over"
        return
    started = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(job.manifest["time"]))
    yield f"program: {job.manifest['program']}, with Python {job.manifest['python']}"
    yield f"runs: {job.last_run}, the last at {started}"
    yield from (f"differs here: {difference}" for difference in Manifest(job.manifest).compare())
    totals: dict[str, list[float]] = collections.defaultdict(lambda: [0, 0, 0.0])
    truncated = 0
    for saved in job.values.values():
        info, place = saved.decode()
        size = sum(place.lengths if isinstance(place, Extent) else map(len, place))
        if isinstance(place, Extent) and place.offset + size > job.sizes.get(place.file, 0):
            truncated += 1
        else:
            totals[info.label] = [a + b for a, b in zip(totals[info.label], (1, size, info.seconds), strict=True)]
    results = counted(len(job.values) - truncated, "saved result")
    yield f"{results}, and the files of {counted(len(job.executions), 'task')}"
    yield from [f"damaged: {counted(truncated, 'result')} in truncated files"] * bool(truncated)
    yield from [f"{'results':>10} {'bytes':>16} {'task seconds':>14}  task"] * bool(totals)
    for label, (count, nbytes, seconds) in sorted(totals.items(), key=lambda item: -item[1][2])[:_LABELS_MAX]:
        yield f"{count:>10,} {nbytes:>16,} {seconds:>14,.1f}  {label}"
