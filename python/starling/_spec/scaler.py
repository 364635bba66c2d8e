"""Adaptive scaling of a `SpecCluster`: the companion's autoscaler decides, and this edits `worker_spec`."""

from __future__ import annotations

import asyncio
import functools
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from starling._core import event_loop
from starling._deploy.scaler import Policy
from starling._distributed.utils import Status
from starling._servers.node import logger
from starling._spec.specs import worker_names

if TYPE_CHECKING:
    from starling._spec.cluster import SpecCluster

_PREFIX: Final = "spec"
_WARNINGS_MAX: Final = 1000


class SpecScaler:
    """Has the attributes of `Scaler` that `Cluster` and `Adaptive` use. A job is an entry of `worker_spec`."""

    def __init__(self, cluster: SpecCluster) -> None:
        self._cluster = cluster
        self._policy: Policy | None = None
        self._groups: dict[Any, str] = {}
        """The autoscaler's name of each entry that it knows."""
        self._next_number = 0
        self._failed: list[str] = []
        self._step_lock = asyncio.Lock()
        self.start_error: Exception | None = None
        self.warnings: deque[str] = deque(maxlen=_WARNINGS_MAX)

    @property
    def size(self) -> int:
        return len(self._cluster.worker_spec)

    @property
    def policy(self) -> Policy:
        return self._policy or Policy(self.size, self.size)

    def set_policy(self, policy: Policy | None) -> None:
        """Starts adaptive scaling, or stops it with `None`. Does not wait."""
        self._policy = policy
        if policy is not None:
            self._cluster.loop.add_callback(self._run, policy)

    def warn(self, what: str, error: BaseException) -> None:
        """Logs a problem, and keeps it for `get_logs`."""
        self.warnings.append(f"{what}: {error}")
        logger.warning("%s: %s", what, error)

    async def _run(self, policy: Policy) -> None:
        while self._policy is policy:
            try:
                async with self._step_lock:
                    if self._cluster.status == Status.running:
                        await self._step(policy)
            except Exception as error:
                if self._policy is policy:
                    self.warn("the cluster cannot be scaled", error)
            await asyncio.sleep(policy.interval)

    async def _step(self, policy: Policy) -> None:
        cluster, specs = self._cluster, self._cluster.worker_spec
        joined = {worker["name"] for worker in await event_loop.in_thread(cluster._joined)}
        ended = self._take_ended()
        for name in [name for name in specs if name not in self._groups and cluster._has_joined(name, joined)]:
            self._assign(name, f"{_PREFIX}-{self._next_number}")
        groups = {
            str(worker): group for name, group in self._groups.items() for worker in worker_names(name, specs[name])
        }
        request = {
            "prefix": _PREFIX,
            "started": 0,
            "minimum": policy.minimum,
            "maximum": policy.maximum,
            "group_threads": cluster._spec_size("threads"),
            "target_ms": round(policy.target_duration * 1000),
            "cooldown_ms": round(policy.cooldown * 1000),
            "ended": ended,
            "groups": groups,
        }
        pending = [name for name in specs if name not in self._groups]
        plan = await event_loop.in_thread(functools.partial(cluster._companion.session.rpc, "scale", request=request))
        if self._policy is policy:
            self._apply(plan["start"], plan["stop"], pending)
        else:
            self._failed += plan["start"]
        # Starts may be slow, and must not delay the next decision.
        cluster.loop.add_callback(cluster._correct_state_or_warn)

    def _take_ended(self) -> list[str]:
        """Removes the entries that have stopped or failed, and returns their groups."""
        cluster = self._cluster
        ended, self._failed = self._failed, []
        for name in list(self._groups):
            status = getattr(cluster.workers.get(name), "status", None)
            if name not in cluster.worker_spec or name in cluster._failed or status in (Status.closed, Status.failed):
                cluster.worker_spec.pop(name, None)
                ended.append(self._groups.pop(name))
        return ended

    def _apply(self, start: list[str], stop: list[str], pending: list[Any]) -> None:
        """`pending` are entries from `scale` that have no worker yet. They count as new ones, or are dropped."""
        specs = self._cluster.worker_spec
        for index, group in enumerate(start):
            try:
                if pending:
                    name = pending.pop()
                else:
                    specs.update(new := self._cluster.new_worker_spec())
                    name = next(iter(new))
            except Exception as error:
                self.start_error, self._failed = error, start[index:]
                self.warn("no worker can be added", error)
                break
            self._assign(name, group)
        for name in [*pending, *(name for name, group in self._groups.items() if group in stop)]:
            specs.pop(name, None)
            self._groups.pop(name, None)

    def _assign(self, name: Any, group: str) -> None:
        self._groups[name] = group
        self._next_number = max(self._next_number, int(group.rpartition("-")[2]) + 1)
