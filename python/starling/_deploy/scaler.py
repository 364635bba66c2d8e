"""The scaling loop: polls the autoscaler, and starts and stops the cluster's jobs as it decides.

The autoscaler runs in the companion, the `starling client` subprocess.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, NamedTuple

from starling.errors import StarlingError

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


class Scaler:
    """Manages a cluster's jobs, which are named `PREFIX-NUMBER`. The first `started` jobs already exist."""

    def __init__(self, cluster: Cluster, prefix: str, started: int, job_threads: int | None) -> None:
        self._cluster = cluster
        self._request = {"prefix": prefix, "started": started, "group_threads": job_threads}
        self.jobs = [f"{prefix}-{number}" for number in range(started)]
        """The jobs that were started and not stopped."""
        self.size = started
        """The number of jobs after the last decision, excluding those that are retiring."""
        self.policy = Policy(started, started)
        self.start_error: Exception | None = None
        """Why the last job could not be started; `None` if it could."""
        self.warnings: deque[str] = deque(maxlen=_WARNINGS_MAX)
        """The last problems with jobs, oldest first."""
        self._failed: list[str] = []
        self._is_closed = False
        self._changed = threading.Event()
        # Held during each call of the cluster's job methods.
        self._jobs_lock = threading.RLock()
        self._has_thread = threading.Lock()

    def set_policy(self, policy: Policy) -> None:
        """Replaces the policy. Does not wait."""
        if self._is_closed:
            raise RuntimeError("this cluster is closed: create a new one")
        self.policy, self.start_error = policy, None
        self._changed.set()
        if self._has_thread.acquire(blocking=False):
            threading.Thread(target=self._run, name="starling-scaler", daemon=True).start()

    def close(self) -> None:
        """Stops all jobs at once."""
        self._is_closed = True
        self._changed.set()
        with self._jobs_lock:
            self._stop(list(self.jobs))

    def _run(self) -> None:
        session = self._cluster._companion.session
        while True:
            self._changed.clear()
            if self._is_closed or session.is_over:
                return self.close()
            policy = self.policy
            try:
                self._step(policy)
            except StarlingError as error:
                self._warn("the cluster cannot be scaled", error)
            is_settled = policy.minimum == policy.maximum == self.size == len(self.jobs)
            self._changed.wait(None if is_settled and not self._cluster._replaces_jobs else policy.interval)

    def _step(self, policy: Policy) -> None:
        request = {
            **self._request,
            "minimum": policy.minimum,
            "maximum": policy.maximum,
            "capacity": self._cluster._jobs_max,
            "target_ms": round(policy.target_duration * 1000),
            "cooldown_ms": round(policy.cooldown * 1000),
            "ended": self._take_ended(),
        }
        plan = self._cluster._companion.session.rpc("scale", request=request)
        self.size = plan["size"]
        with self._jobs_lock:
            self._stop(plan["stop"])
            self._start(plan["start"])

    def _take_ended(self) -> list[str]:
        ended, self._failed = self._failed, []
        with self._jobs_lock:
            try:
                ended += self._cluster._ended_jobs(list(self.jobs)) if self.jobs else ()
            except Exception as error:
                self._warn("the state of the jobs is unknown", error)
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
                return self._warn(f"{name} could not be started", error)
            self.start_error = None
            self.jobs.append(name)

    def _stop(self, names: Iterable[str]) -> None:
        for name in filter(self.jobs.__contains__, names):
            try:
                self._cluster._stop_job(name)
            except Exception as error:
                self._warn(f"{name} could not be stopped", error)
            self.jobs.remove(name)

    def _warn(self, what: str, error: Exception) -> None:
        # Workers import this module, and need no logging.
        import logging

        if not (self._is_closed and self._cluster._companion.session.is_over):
            self.warnings.append(f"{what}: {error}")
            logging.getLogger("starling.cluster").warning("%s: %s", what, error)
