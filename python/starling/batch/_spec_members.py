"""The members that dask-jobqueue's clusters inherit from `SpecCluster`, as a view of the autoscaler's jobs."""

from __future__ import annotations

import functools
import warnings
from collections.abc import Callable, Iterable
from typing import Any

from starling._core import event_loop
from starling._core.durations import seconds
from starling._deploy.scaler import Policy
from starling.cluster import Cluster, _ScaleResult


class SpecMembers(Cluster):
    """A cluster whose jobs all follow one specification."""

    def _set_spec(self, spec: dict[str, Any]) -> None:
        self.new_spec = spec
        self._unwanted_jobs: set[str] = set()
        """The jobs that :meth:`scale_down` has named."""
        for method in ("new_worker_spec", "_new_worker_name"):
            if hasattr(self, method):
                warnings.warn(f"{method} is not called: vary jobs by their name, in a subclass of Job", stacklevel=3)

    @property
    def worker_spec(self) -> dict[str, dict[str, Any]]:
        """The class and options of each job that is submitted, or is about to be. Changes to it have no effect."""
        scaler, prefix = self._scaler, self._first_jobs()[0]
        count = min(max(scaler.policy.minimum, scaler.size), scaler.policy.maximum)
        submitted = list(scaler.jobs)
        names = [name for name in submitted if name not in self._unwanted_jobs][:count]
        first = max((int(name.rpartition("-")[2]) + 1 for name in submitted), default=0)
        names += [f"{prefix}-{number}" for number in range(first, first + count - len(names))]
        return dict.fromkeys(names, self.new_spec)

    @property
    def plan(self) -> set[str]:
        """The names of the workers in :attr:`worker_spec`."""
        return self._worker_names(self.worker_spec)

    @property
    def requested(self) -> set[str]:
        """The names of the workers whose jobs are submitted."""
        return self._worker_names(list(self._scaler.jobs))

    @property
    def observed(self) -> set[str]:
        """The names of the workers that have joined."""
        return {worker["name"] for worker in self._joined()}

    def _worker_names(self, jobs: Iterable[str]) -> set[str]:
        suffixes = [f"-{number + 1}" for number in range(self._workers_per_job)] if self._workers_per_job > 1 else [""]
        return {job + suffix for job in jobs for suffix in suffixes}

    scale_up = Cluster.scale

    def scale_down(self, workers: Iterable[str]) -> _ScaleResult:
        """Retires the jobs of some workers, and lowers a fixed size accordingly. Does not wait.

        Parameters
        ----------
        workers
            The names of jobs, or of any of their workers.

        Examples
        --------
        >>> with SLURMCluster(cores=8, memory="32 GB") as batch:
        ...     _ = batch.scale_down(batch.requested - batch.observed)  # the pending jobs
        """
        names, policy = set(workers), self._scaler.policy
        jobs = {job for job in list(self._scaler.jobs) if job in names or names & self._worker_names([job])}
        count = max(0, policy.minimum - len(jobs - self._unwanted_jobs))
        self._unwanted_jobs = jobs | self._unwanted_jobs.intersection(self._scaler.jobs)
        self._scaler.set_policy(Policy(count, count) if policy.minimum == policy.maximum else policy)
        return _ScaleResult()

    @property
    def loop(self) -> Any:
        """The event loop on which the jobs' coroutines run."""
        return event_loop.shared_loop()

    def sync(
        self,
        func: Callable[..., Any],
        *args: Any,
        asynchronous: bool | None = None,
        callback_timeout: float | str | None = None,
        **kwargs: Any,
    ) -> Any:
        """Runs a coroutine function on :attr:`loop`.

        Parameters
        ----------
        func, *args, asynchronous, callback_timeout, **kwargs
            As for :meth:`Client.sync`.

        Examples
        --------
        >>> import asyncio
        >>> with SLURMCluster(cores=8, memory="32 GB") as batch:
        ...     batch.sync(asyncio.sleep, 0, "done")
        'done'
        """
        call = functools.partial(func, *args, **kwargs)
        limited = functools.partial(event_loop.call_within, call, seconds(callback_timeout))
        is_awaited = self.asynchronous if asynchronous is None else asynchronous
        return limited() if is_awaited else event_loop.run_on(self.loop, limited)
