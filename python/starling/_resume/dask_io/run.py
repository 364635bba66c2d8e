"""`Run`: what the wrappers of writers need from a client that has a journal."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from starling._resume.dask_io.tracker import FileTracker, tracker_of
from starling._resume.fingerprints.hashing import Facts, Hasher
from starling._resume.journal.records import digest

if TYPE_CHECKING:
    from starling._resume.job import Job


class Run(NamedTuple):
    job: Job
    fingerprint_collections: Callable[[Sequence[Any], bool], bytes | None]

    @property
    def files(self) -> FileTracker:
        return tracker_of(self.job)

    def call(self, wrapper: Callable[..., Any], *args: Any) -> Any:
        """Calls the wrapper of a writer, and records that the write has ended."""
        counts = {target: target.call_count for target in self.files.targets}
        result = wrapper(self, *args)
        for target in self.files.targets:
            if target.call_count != counts.get(target, 0):
                target.end_call()
        return result

    def hash(self, values: Sequence[Any]) -> str | None:
        """None if the values cannot be recognized in a later run."""
        hashed = digest(Hasher(self.job).encode(values, facts := Facts()))
        return None if facts.obstacle else hashed.hex()

    def fingerprint(
        self, collections: Sequence[Any], values: Sequence[Any] = (), with_stamps: bool = False
    ) -> str | None:
        """The same for the data of a write."""
        lazy = self.fingerprint_collections(collections, with_stamps) if collections else b""
        return None if lazy is None else self.hash([lazy, *values])
