"""`WriterContext`: what the wrappers of writers need from a client that has a journal."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from inspect import BoundArguments
from typing import TYPE_CHECKING, Any, NamedTuple

from starling._resume.dask_io.location import Location
from starling._resume.dask_io.omitted_calls import IS_LAZY
from starling._resume.dask_io.targets import JournaledTarget
from starling._resume.fingerprints.hashing import HashedFacts, Hasher
from starling._resume.journal.records import digest
from starling._resume.summary import FINISH_ANYWAY
from starling.errors import ResumeError

if TYPE_CHECKING:
    from starling._core.session import Session
    from starling._resume.journal_run import JournalRun


class WriterContext(NamedTuple):
    job: JournalRun
    session: Session

    def call(self, wrapper: Callable[..., Any], write: Callable[..., Any], call: BoundArguments) -> Any:
        """Calls the wrapper of the writer `write`, and records that the call has returned."""
        files = self.job.files
        counts_before = {target: target.call_count for target in list(files.targets.values())}
        is_lazy = not call.arguments.get("compute", True)
        self.job.policy.check_files()
        try:
            result = wrapper(self, write, call)
        finally:
            files.client_writes.end_all()
            for target in list(files.targets.values()):
                target.is_in_call = False
        for target in list(files.targets.values()):
            was_called = target.call_count != counts_before.get(target, 0)
            if was_called:
                if is_lazy:
                    target.set_flags(IS_LAZY)
                target.end_call()
                files.prepare_unobserved_reads(target)
        return result

    def open_target(self, location: Location) -> JournaledTarget:
        """Begins a call of `to_zarr` or `to_parquet`, and returns its target."""
        target = self.job.files.targets.open(location)
        self.job.files.omitted_calls.check_call(target)
        if target.is_before_first_repeat:
            self._refuse_target_of_original(target)
        target.is_in_call = True
        if target.is_before_first_repeat:
            target.leftovers.recover()
        return target

    def _refuse_target_of_original(self, target: JournaledTarget) -> None:
        """Raises `ResumeError` if a copy of a project would continue a write of the original project."""
        runs = self.job.contents.runs.values()
        is_within_original = any(run.relocation.present_path(target.url) != target.url for run in runs)
        if not target.may_be_of_original:
            return
        # The user cannot accept a target within the original. Its recorded paths are read as those of the copy, so
        # nothing could be continued.
        if is_within_original or not self.job.has_accepted_version:
            override = "" if is_within_original else f", {FINISH_ANYWAY}"
            raise ResumeError(
                f"this project is a copy, and would continue the original's write to {target.url}: "
                f"change that path, or resume the original{override}"
            )

    def hash(self, values: Sequence[Any]) -> str | None:
        """Returns a hash of the values, or None if a later run could not recognize them."""
        facts = HashedFacts()
        hashed = digest(Hasher(self.job).encode(values, facts))
        return None if facts.obstacle else hashed.hex()

    def fingerprint(
        self, collections: Sequence[Any], values: Sequence[Any] = (), with_stamps: bool = False
    ) -> str | None:
        """Like `hash`, for the data of a write: Dask collections, and values that are in memory."""
        if not collections:
            return self.hash([b"", *values])
        # This import needs Dask, and xarray also writes without it.
        from starling._resume.whole_results import fingerprint_collections

        fingerprint = fingerprint_collections(self.job, self.session, collections, with_stamps)
        if fingerprint is None:
            return None
        return self.hash([fingerprint, *values])
