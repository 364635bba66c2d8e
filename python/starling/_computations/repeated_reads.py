"""Notices when computations parse the same files repeatedly, and suggests `persist()`.

Dask reads the files again for each `compute`, which is easy to overlook. The advice is shown once, with the summary
line of the progress bar, and only if the reads take a noticeable share of the time.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from typing import Final, NamedTuple, TypeAlias

from starling._computations.counts import Counts
from starling._protocol.urls import without_credentials

_READS_MIN: Final = 3
_SECONDS_MIN: Final = 0.5
_SHARE_MIN: Final = 0.25
"""The minimum share of reads in a computation's total task time. Below it, `persist()` would change little."""
_SOURCES_MAX: Final = 100
_READER: Final = re.compile(r"^read(_parquet|parquet\w*|_csv|_arrow)?(-|$)|^scan (?!a table)")
"""Matches the names of Dask's tasks, and of the SQL engine's stages, that read files.

A task that fuses a read with a user's function is named after that function, so its time does not count.
"""


class ParsedFiles(NamedTuple):
    """The files of one call of `read_csv` or `read_parquet`."""

    digest: int
    """A hash of all the paths."""
    first_path: str
    has_more: bool


FileFinder: TypeAlias = Callable[[], ParsedFiles | None]


class RepeatedReads:
    def __init__(self) -> None:
        # The seconds of the first reads, by digest. The least recently read files are forgotten first.
        self._reads: dict[int, list[float]] = {}

    def add(self, files: ParsedFiles, seconds: float) -> str | None:
        """Returns advice for the third read of these files, and for no other."""
        reads = self._reads[files.digest] = self._reads.pop(files.digest, [])
        if len(self._reads) > _SOURCES_MAX:
            del self._reads[next(iter(self._reads))]
        if len(reads) == _READS_MIN:
            return None
        reads.append(seconds)
        if len(reads) < _READS_MIN:
            return None
        name = os.path.basename(without_credentials(files.first_path).rstrip("/"))
        subject = f"{name} and the other files were" if files.has_more else f"{name} was"
        return (
            f"{subject} parsed {_READS_MIN} times, in {sum(reads):.1f} s of tasks. "
            "If the data fits in memory, df = df.persist() would save that."
        )


def noticeable_read_seconds(counts: Counts) -> float | None:
    """The run time of the tasks that read files, unless it is small."""
    seconds = sum(function.seconds for name, function in counts.functions.items() if _READER.search(name))
    return seconds if seconds >= max(_SECONDS_MIN, _SHARE_MIN * counts.total.seconds) else None
