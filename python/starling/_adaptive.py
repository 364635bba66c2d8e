"""Adaptive scaling: the bounds within which the autoscaler follows the load, or a target that a subclass computes."""

from __future__ import annotations

import math
import warnings
from collections import deque
from typing import TYPE_CHECKING, Any

from starling._clusters.deploy.scaler import UNBOUNDED, Policy
from starling._core import event_loop
from starling._core.durations import seconds
from starling._distributed.refused import MEMBERS, no_attribute
from starling._settings import config

if TYPE_CHECKING:
    from starling.cluster import Cluster


class Adaptive:
    """Scales a cluster with its load, until :meth:`stop`, `scale` or another `adapt` is called. A subclass may
    override :meth:`target`.

    Dask's settings below `distributed.adaptive` replace the defaults.

    Parameters
    ----------
    cluster
        The cluster.
    interval
        The time between scaling decisions; 1 s by default.
    minimum, maximum
        The bounds on the number of workers. By default a local cluster grows to one thread per core, and other clusters
        are unbounded.
    wait_count
        The number of intervals for which the load must stay low before workers are retired; 3 by default.
    target_duration
        The desired time to finish the known tasks; 5 s by default. A shorter duration requests more workers.
    minimum_jobs, maximum_jobs, minimum_cores, maximum_cores, minimum_memory, maximum_memory
        The bounds in other units. The tightest bounds apply.
    worker_key
        Accepted for compatibility with Dask, and ignored: the workers of a job always leave together.

    Examples
    --------
    >>> with LocalCluster(n_workers=0) as cluster, Client(cluster) as client:
    ...     adaptive = Adaptive(cluster, maximum=2, interval="100 ms")
    ...     client.submit(sum, [1, 2]).result()  # a worker starts for this
    ...     adaptive.stop()
    3
    """

    def __init__(
        self,
        cluster: Cluster,
        interval: float | str | None = None,
        minimum: int | None = None,
        maximum: float | None = None,
        wait_count: int | None = None,
        target_duration: float | str | None = None,
        worker_key: object = None,
        *,
        minimum_jobs: int | None = None,
        maximum_jobs: int | None = None,
        minimum_cores: int | None = None,
        maximum_cores: int | None = None,
        minimum_memory: str | int | None = None,
        maximum_memory: str | int | None = None,
    ) -> None:
        if (minimum, minimum_jobs, minimum_cores, minimum_memory) == (None,) * 4:
            minimum = config.user_setting("distributed.adaptive.minimum")
        if (maximum, maximum_jobs, maximum_cores, maximum_memory) == (None,) * 4:
            maximum = config.user_setting("distributed.adaptive.maximum")
        min_jobs = max(
            cluster._to_job_counts(math.ceil, minimum, minimum_jobs, minimum_cores, minimum_memory), default=0
        )
        bounds = cluster._to_job_counts(_round_maximum, maximum, maximum_jobs, maximum_cores, maximum_memory)
        max_jobs = min(bounds, default=max(min_jobs, cluster._default_maximum()))
        cluster._check_capacity(min_jobs)
        if min_jobs > max_jobs:
            raise ValueError(f"the minimum needs {min_jobs} jobs and the maximum allows {max_jobs}: raise the maximum")
        max_jobs = min(max_jobs, cluster._jobs_max)
        self.cluster = cluster
        self.minimum = min_jobs * cluster._workers_per_job
        self.maximum = math.inf if max_jobs == UNBOUNDED else max_jobs * cluster._workers_per_job
        self.interval = _setting("interval", interval, 1)
        self.wait_count = _setting("wait_count", wait_count, 3)
        self.target_duration = _setting("target_duration", target_duration, 5)
        self._policy = Policy(min_jobs, max_jobs, self.interval, self.interval * self.wait_count, self.target_duration)
        if hooks := [name for name in MEMBERS["Adaptive"] if hasattr(type(self), name)]:
            warnings.warn(f"{', '.join(hooks)} will not be called: {MEMBERS['Adaptive'][hooks[0]]}", stacklevel=3)
        if (type(self).target, type(self).safe_target) == (Adaptive.target, Adaptive.safe_target):
            cluster._scaler.set_policy(self._policy)
        else:
            self._set_size(min(max(cluster._scaler.size, min_jobs), max_jobs))
            self.loop.add_callback(self._follow_target)

    async def target(self) -> int:
        """The number of workers that the load needs. An override is called once per interval, on :attr:`loop`.

        Examples
        --------
        >>> class WithSpare(Adaptive):
        ...     async def target(self):
        ...         return await super().target() + 1
        >>> with LocalCluster(n_workers=0) as cluster:
        ...     adaptive = cluster.adapt(Adaptive=WithSpare, maximum=4, interval="100 ms")
        ...     cluster.wait_for_workers(1)
        """
        needed: int = await event_loop.in_thread(self._workers_needed)
        return needed

    async def safe_target(self) -> int:
        """:meth:`target`, limited to the minimum and the maximum.

        Examples
        --------
        >>> with LocalCluster(n_workers=0) as cluster:
        ...     cluster.sync(cluster.adapt(minimum=1).safe_target)
        1
        """
        return math.ceil(max(min(await self.target(), self.maximum), self.minimum))

    def _workers_needed(self) -> int:
        demand = self.cluster._companion.session.rpc("demand", target_ms=round(self.target_duration * 1000))
        threads = self.cluster._worker_size()[0] or max((it["nthreads"] for it in self.cluster._joined()), default=0)
        needed: int = math.ceil(demand["threads"] / threads) if threads else int(demand["threads"] > 0)
        return max(needed, int(demand["needs_worker"]))

    async def _follow_target(self) -> None:
        """Scales up at once, and down after `wait_count` lower targets in a row."""
        # Workers import this module, and need neither of these.
        import asyncio
        import logging

        sizes = deque([self._policy.minimum], maxlen=math.ceil(self.wait_count))
        while self._is_active():
            # The first call follows the constructor of the subclass.
            await asyncio.sleep(self.interval)
            try:
                if self._is_active():
                    sizes.append(math.ceil(await self.safe_target() / self.cluster._workers_per_job))
                if self._is_active() and (size := min(max(sizes), self.cluster._jobs_max)) != self._policy.minimum:
                    self._set_size(size)
            except Exception:
                if self._is_active():
                    logging.getLogger("starling.cluster").exception("%s.target has failed", type(self).__name__)

    def _set_size(self, jobs: int) -> None:
        self._policy = Policy(jobs, jobs, self.interval)
        self.cluster._scaler.set_policy(self._policy)

    def _is_active(self) -> bool:
        return self.cluster._scaler.policy is self._policy and self.cluster.status in ("created", "starting", "running")

    @property
    def plan(self) -> set[Any]:
        """The cluster's `plan`."""
        return self.cluster.plan

    @property
    def requested(self) -> set[Any]:
        """The cluster's `requested`."""
        return self.cluster.requested

    @property
    def observed(self) -> set[Any]:
        """The cluster's `observed`."""
        return self.cluster.observed

    @property
    def loop(self) -> Any:
        """The cluster's event loop."""
        return self.cluster.loop

    def stop(self, reason: str = "") -> None:
        """Stops adaptive scaling, and keeps the current size. Retiring workers are not replaced.

        Parameters
        ----------
        reason
            Accepted for compatibility with Dask, and ignored.
        """
        scaler = self.cluster._scaler
        if scaler.policy is self._policy and self.cluster.status == "running":
            self.cluster._stop_adapting(min(max(scaler.size, self._policy.minimum), self._policy.maximum))

    def __getattr__(self, name: str) -> Any:
        raise no_attribute("Adaptive", name, self)

    def __repr__(self) -> str:
        return f"<Adaptive: {self.minimum} to {self.maximum} workers>"


def _round_maximum(jobs: float) -> int:
    """Rounds a maximum down to whole jobs, but a positive one to at least 1, or nothing could run."""
    return max(math.floor(jobs), int(jobs > 0))


def _setting(name: str, given: float | str | None, default: float) -> float:
    if given is None:
        given = config.user_setting(f"distributed.adaptive.{name.replace('_', '-')}")
    value = default if given is None else seconds(given)
    if value is None or not 0 < value < UNBOUNDED:
        raise ValueError(f"{name} is {given!r}: pass a finite value above 0")
    return value
