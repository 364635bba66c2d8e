"""The scaling loop: polls the autoscaler, and starts and stops the cluster's jobs as it decides.

The autoscaler runs in the companion, the `starling client` subprocess.
"""

from __future__ import annotations

import abc
import threading
from collections import deque
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final, NamedTuple

if TYPE_CHECKING:
    from starling.cluster import Cluster

UNBOUNDED: Final = 2**31
"""The number of jobs that stands for no limit."""
_WARNINGS_MAX: Final = 1000


class Policy(NamedTuple):
    """The scaling bounds, in jobs, and the timing parameters, in seconds."""

    minimum: int
    maximum: int
    interval: float = 0.5
    cooldown: float = 0
    target_duration: float = 5


class Scaler(abc.ABC):
    """Polls on a thread of its own. A subclass knows the jobs."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._policy: Policy | None = None
        self.start_error: Exception | None = None
        """Why the last job could not be started; `None` if it could."""
        self.warnings: deque[str] = deque(maxlen=_WARNINGS_MAX)
        """The last problems with jobs, oldest first."""
        self._failed: list[str] = []
        self._is_closed = False
        self._changed = threading.Event()
        self._has_thread = threading.Lock()

    @property
    @abc.abstractmethod
    def size(self) -> int:
        """The number of jobs after the last decision, excluding those that are retiring."""

    @abc.abstractmethod
    def _describe_jobs(self) -> dict[str, Any] | None:
        """The fields of the autoscaler's request that describe the jobs, or `None` to omit this poll."""

    @abc.abstractmethod
    def _apply(self, plan: dict[str, Any], policy: Policy) -> None:
        """Starts and stops jobs, as the autoscaler has decided for this policy."""

    def _is_settled(self, policy: Policy) -> bool:
        """True if only another policy can lead to another decision."""
        return False

    @property
    def policy(self) -> Policy:
        return self._policy or Policy(self.size, self.size)

    def set_policy(self, policy: Policy | None) -> None:
        """Replaces the policy, or pauses the polling with `None`. Does not wait."""
        self._policy = policy
        self._changed.set()
        if policy is not None and self._has_thread.acquire(blocking=False):
            threading.Thread(target=self._run, name="starling-scaler", daemon=True).start()

    def close(self) -> None:
        self._is_closed = True
        self._changed.set()

    def warn(self, what: str, error: BaseException) -> None:
        """Logs a problem, and keeps it for `get_logs`."""
        # Workers import this module, and need no logging.
        import logging

        self.warnings.append(f"{what}: {error}")
        logging.getLogger("starling.cluster").warning("%s: %s", what, error)

    def _run(self) -> None:
        while True:
            self._changed.clear()
            if self._is_over():
                return self.close()
            if (policy := self._policy) is not None:
                try:
                    self._poll(policy)
                except Exception as error:
                    if self._policy is policy and not self._is_closed:
                        self.warn("the cluster cannot be scaled", error)
            self._changed.wait(None if policy is None or self._is_settled(policy) else policy.interval)

    def _is_over(self) -> bool:
        return self._is_closed

    def _poll(self, policy: Policy) -> None:
        if (jobs := self._describe_jobs()) is not None:
            bounds = {"minimum": policy.minimum, "maximum": policy.maximum}
            times = {"target_ms": round(policy.target_duration * 1000), "cooldown_ms": round(policy.cooldown * 1000)}
            self._apply(self._cluster._companion.session.rpc("scale", request=jobs | bounds | times), policy)


class JobScaler(Scaler):
    """Manages a cluster's jobs, which are named `PREFIX-NUMBER`. The first `started` jobs already exist."""

    def __init__(self, cluster: Cluster, prefix: str, started: int, job_threads: int | None) -> None:
        super().__init__(cluster)
        self._request = {"prefix": prefix, "started": started, "group_threads": job_threads}
        self.jobs = [f"{prefix}-{number}" for number in range(started)]
        """The jobs that were started and not stopped."""
        self._size, self._policy = started, Policy(started, started)
        # Held during each call of the cluster's job methods.
        self._jobs_lock = threading.RLock()

    @property
    def size(self) -> int:
        return self._size

    def set_policy(self, policy: Policy | None) -> None:
        if self._is_closed:
            raise RuntimeError("this cluster is closed: create a new one")
        self.start_error = None
        super().set_policy(policy)

    def close(self) -> None:
        """Stops all jobs at once."""
        super().close()
        with self._jobs_lock:
            self._stop(list(self.jobs))

    def warn(self, what: str, error: BaseException) -> None:
        if not (self._is_closed and self._cluster._companion.session.is_over):
            super().warn(what, error)

    def _is_over(self) -> bool:
        return self._is_closed or self._cluster._companion.session.is_over

    def _is_settled(self, policy: Policy) -> bool:
        return policy.minimum == policy.maximum == self.size == len(self.jobs) and not self._cluster._replaces_jobs

    def _describe_jobs(self) -> dict[str, Any]:
        return {**self._request, "capacity": self._cluster._jobs_max, "ended": self._take_ended()}

    def _apply(self, plan: dict[str, Any], policy: Policy) -> None:
        self._size = plan["size"]
        with self._jobs_lock:
            self._stop(plan["stop"])
            self._start(plan["start"])

    def _take_ended(self) -> list[str]:
        ended, self._failed = self._failed, []
        with self._jobs_lock:
            try:
                ended += self._cluster._ended_jobs(list(self.jobs)) if self.jobs else ()
            except Exception as error:
                self.warn("the state of the jobs is unknown", error)
        return ended

    def _start(self, names: list[str]) -> None:
        for index, name in enumerate(names):
            if self._is_closed:
                return
            try:
                self._cluster._start_job(name)
            except Exception as error:
                # The remaining jobs would fail in the same way. The autoscaler retries after a backoff.
                self.start_error, self._failed = error, names[index:]
                return self.warn(f"{name} could not be started", error)
            self.start_error = None
            self.jobs.append(name)

    def _stop(self, names: Iterable[str]) -> None:
        for name in filter(self.jobs.__contains__, names):
            try:
                self._cluster._stop_job(name)
            except Exception as error:
                self.warn(f"{name} could not be stopped", error)
            self.jobs.remove(name)
