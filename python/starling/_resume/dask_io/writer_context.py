"""`WriterContext`: what the wrappers of writers need from a client that has a journal."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from inspect import BoundArguments
from typing import TYPE_CHECKING, Any, NamedTuple

from starling._resume.dask_io.location import Location
from starling._resume.dask_io.omitted_calls import IS_LAZY
from starling._resume.dask_io.targets import WriteTarget
from starling._resume.fingerprints.hashing import Facts, Hasher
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
        """Calls the wrapper of a writer, and records that the write has ended."""
        counts = {target: target.call_count for target in list(self.job.files.targets.values())}
        is_lazy = not call.arguments.get("compute", True)
        self.job.policy.check_files()
        try:
            result = wrapper(self, write, call)
        finally:
            self.job.files.client_writes.end_all()
            for target in list(self.job.files.targets.values()):
                target.is_in_call = False
        for target in list(self.job.files.targets.values()):
            if target.call_count != counts.get(target, 0):
                target.set_flags(*[IS_LAZY] * is_lazy)
                target.end_call()
                self.job.files.prepare_unobserved_reads(target)
        return result

    def open_target(self, location: Location) -> WriteTarget:
        """For a writer whose calls are recorded."""
        target = self.job.files.targets.open(location)
        self.job.files.omitted_calls.check_call(target)
        if target.call_count == 0 and target.earlier_calls:
            self._refuse_target_of_original(target)
        target.is_in_call = True
        if target.call_count == 0 and target.earlier_calls:
            target.leftovers.recover()
        return target

    def _refuse_target_of_original(self, target: WriteTarget) -> None:
        # The stamps of a target within the original are read as those of the copy, so nothing could be continued.
        is_within = any(
            run.relocation.present_path(target.url) != target.url for run in self.job.contents.runs.values()
        )
        if target.may_be_of_original and (is_within or not self.job.has_accepted_version):
            choice = "" if is_within else f", {FINISH_ANYWAY}"
            raise ResumeError(
                f"this project is a copy, and would continue the original's write to {target.url}: "
                f"change that path, or resume the original{choice}"
            )

    def hash(self, values: Sequence[Any]) -> str | None:
        """None if the values cannot be recognized in a later run."""
        hashed = digest(Hasher(self.job).encode(values, facts := Facts()))
        return None if facts.obstacle else hashed.hex()

    def fingerprint(
        self, collections: Sequence[Any], values: Sequence[Any] = (), with_stamps: bool = False
    ) -> str | None:
        """The same for the data of a write."""
        if not collections:
            return self.hash([b"", *values])
        # xarray also writes without Dask.
        from starling._resume.whole_results import fingerprint_collections

        lazy = fingerprint_collections(self.job, self.session, collections, with_stamps)
        return None if lazy is None else self.hash([lazy, *values])
