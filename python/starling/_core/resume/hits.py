"""Decides whether the records of earlier runs still hold, and turns saved results into calls that load them."""

from __future__ import annotations

import itertools
import pickle
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling._core import plain_results
from starling._core.resume.hashing import looks_like_path
from starling._core.session import Session
from starling._protocol import call_format
from starling._protocol.journal import loading, stamps
from starling._protocol.journal.contents import Prefix, StampHistory
from starling._protocol.journal.records import Extent, digest
from starling._protocol.journal.tickets import Outputs
from starling.errors import ResumeError

if TYPE_CHECKING:
    from starling._core.resume.job import Job

PYTHON: Final = "{}.{}".format(*sys.version_info)
_CALLS_PER_WORKER: Final = 4
_VALUES_PER_CALL: Final = 2000


def in_epoch(fingerprint: bytes, epoch: int) -> bytes:
    """Makes a fingerprint differ from that of the same task before its files changed, or before it was drawn again."""
    return fingerprint if epoch == 1 else digest(b"%b epoch %d" % (fingerprint, epoch))


class Loader(NamedTuple):
    """A call that returns a saved result."""

    function: Callable[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class Hits:
    """The view of a run on the records of the earlier ones."""

    def __init__(self, job: Job) -> None:
        self._job, self._contents = job, job.contents
        self._verified: set[bytes] = set()
        self._has_verified_all = False
        # The tasks of this run change shared outputs, which would hide that they were deleted.
        self._folders: dict[str, str | None] = {}
        self._prefixes: dict[str, set[Prefix]] = {}
        self._logs: set[str] = set()

    def find_epoch(self, key: bytes, paths: Mapping[str, bool], outputs: Sequence[Outputs]) -> tuple[int, str | None]:
        """The epoch of a task's files. If they have changed, also the field of the summary that counts this."""
        if (history := self._contents.stamps.get(key)) is None:
            return self._job.run if outputs or any(map(looks_like_path, paths)) else 1, None
        if not all(self._is_input_intact(path, stamp) for path, stamp in history.inputs):
            return self._job.run, "changed_inputs"
        return (history.epoch, None) if self._are_intact(history, outputs) else (self._job.run, "changed_outputs")

    def _are_intact(self, history: StampHistory, outputs: Sequence[Outputs]) -> bool:
        if not all(self._is_output_intact(path, history) for path in history.outputs):
            return False
        try:
            return all(each.is_intact(saved) for each, saved in zip(outputs, history.writes, strict=True))
        except Exception:
            return False

    def _is_input_intact(self, path: str, saved: str) -> bool:
        now = stamps.stamp(path)
        if saved == stamps.MISSING:
            return now is None or stamps.size_in(now) < 0 or path in self._contents.changes
        return now == saved or (bool(self._intact_prefixes(path)) and path in self._logs)

    def _is_output_intact(self, path: str, history: StampHistory) -> bool:
        if (saved := history.outputs[path]) not in (stamps.FOLDER, stamps.FILLED_FOLDER):
            return history.prefixes.get(path) in self._intact_prefixes(path) or stamps.stamp(path) == saved
        if path not in self._folders:
            kind = stamps.FILLED_FOLDER if stamps.has_entries(path) else stamps.FOLDER
            self._folders[path] = stamps.stamp(path) and kind
        return self._folders[path] in (saved, stamps.FILLED_FOLDER)

    def _intact_prefixes(self, path: str) -> Collection[Prefix]:
        """For a file that several tasks have made longer, such as a log: the earlier states that it still begins with.
        Any other change to a shared file may have destroyed what a task has written, or replaced what one has read."""
        changes = self._contents.changes.get(path, ())
        if len(changes) > 1 and path not in self._prefixes:
            prefixes = {it for it in changes if it is not None and it[1] is not None}
            intact = {it for it in prefixes if stamps.prefix_checksum(path, it[0]) == it[1]}
            self._prefixes[path] = set() if None in changes else intact
            if self._prefixes[path].issuperset(changes):
                self._logs.add(path)
        return self._prefixes.get(path, ())

    def loaders(self, session: Session, keys: Collection[bytes], expects_more: bool = False) -> dict[bytes, Loader]:
        """The calls for those saved results that can be read. The others are dropped from the job's contents.

        This waits while workers verify the large ones. With `expects_more`, they verify all at once, in parallel.
        """
        values = self._contents.values
        decoded = {key: saved.decode() for key in keys if (saved := values.get(key)) is not None}
        extents = {key: it for key, (_, it) in decoded.items() if isinstance(it, Extent) and key not in self._verified}
        if extents and expects_more and not self._has_verified_all:
            self._has_verified_all = True
            others = ((key, saved.decode()[1]) for key, saved in list(values.items()) if key not in self._verified)
            extents = {key: place for key, place in others if isinstance(place, Extent)}
        if extents:
            self._verify(session, extents)
        found = {}
        for key, (info, place) in decoded.items():
            if key in values and (loader := self._loader(place, info.modules)) is not None:
                found[key] = loader
            else:
                values.pop(key, None)
        return found

    def _loader(self, place: list[bytes] | Extent, module_names: Sequence[str]) -> Loader | None:
        classes = self._job.classes
        if isinstance(place, Extent):
            modules = [sys.modules[name] for name in module_names if name in sys.modules]
            return Loader(loading.load, (self._job.folder.location, place, dict(classes), modules), {})
        head, buffers = place[0], list(map(bytearray, place[1:]))
        if loading.CLASS_BY_VALUE not in head or not classes:
            return Loader(pickle.loads, (head,), {"buffers": buffers} if buffers else {})
        if self._job.has_old_workers:
            return None
        return Loader(loading.unpickle, ([head, *buffers], dict(classes)), {})

    def _verify(self, session: Session, extents: Mapping[bytes, Extent]) -> None:
        """Workers read the values, since they must be able to, and together are faster than the client. These calls
        bypass the queue: the program may add workers, or let their tasks finish, only after this submission."""
        job, keys = self._job, sorted(extents, key=lambda key: extents[key][:2])
        job.check_workers(session)
        if job.has_old_workers:
            # They cannot load the values.
            for key in keys:
                self._contents.values.pop(key, None)
            return
        workers = [worker for worker in session.rpc("workers") if worker["python"] == PYTHON]
        addresses = [it["address"] for at in range(_CALLS_PER_WORKER) for it in workers if at < it["nthreads"]]
        count = max(1, len(addresses)) * _VALUES_PER_CALL
        for start in range(0, len(keys), count):
            self._verify_round(session, {key: extents[key] for key in keys[start : start + count]}, addresses)
        job.count(
            damaged=sum(self._contents.values.pop(key, None) is not None for key in keys if key not in self._verified)
        )

    def _verify_round(self, session: Session, extents: Mapping[bytes, Extent], addresses: Sequence[str]) -> None:
        keys, location = list(extents), self._job.folder.location
        if not addresses:
            return self._verified.update(itertools.compress(keys, loading.find_intact(location, [*extents.values()])))
        function, calls = call_format.pickle_function(loading.find_intact), []
        for at, address in enumerate(addresses[: len(keys)]):
            batch = keys[at :: len(addresses)]
            call = call_format.pickle_call(function, (location, [extents[key] for key in batch]), {})
            calls.append((batch, session.run_on("run", call, {"workers": [address]})))
        for batch, task in calls:
            task.wait()
            self._verified.update(() if task.failure else itertools.compress(batch, plain_results.load(task)))

    def drop_unreadable(self, error: Exception) -> bool:
        """True for the error of a verified value that has become unreadable, as when the journal was deleted. No large
        value is used after that."""
        if not isinstance(error, ResumeError) or not str(error).startswith(loading.LOAD_FAILURE):
            return False
        values = self._contents.values
        for key in [key for key, saved in list(values.items()) if isinstance(saved.decode()[1], Extent)]:
            values.pop(key, None)
        self._job.count(damaged=1)
        return True
