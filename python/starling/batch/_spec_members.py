"""The members that dask-jobqueue's clusters inherit from `SpecCluster`, as a view of the autoscaler's jobs."""

from __future__ import annotations

import warnings
from collections.abc import Iterable
from typing import Any

from starling._clusters.deploy.scaler import Policy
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
