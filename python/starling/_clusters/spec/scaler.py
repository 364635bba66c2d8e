"""Adaptive scaling of a `SpecCluster`: the companion's autoscaler decides, and this edits `worker_spec`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from starling._clusters.deploy.scaler import Policy, Scaler
from starling._clusters.spec.specs import worker_names
from starling._core import event_loop
from starling._distributed.utils import Status

if TYPE_CHECKING:
    from starling._clusters.spec.cluster import SpecCluster

_PREFIX: Final = "spec"


class SpecScaler(Scaler):
    """A job is an entry of `worker_spec`, which is read and edited only on the cluster's event loop."""

    _cluster: SpecCluster

    def __init__(self, cluster: SpecCluster) -> None:
        super().__init__(cluster)
        self._groups: dict[Any, str] = {}
        """The autoscaler's name of each entry that it knows."""
        self._pending: list[Any] = []
        """The entries from `scale` that had no worker at the last request. They count as new ones, or are dropped."""
        self._next_number = 0

    @property
    def size(self) -> int:
        return len(self._cluster.worker_spec)

    def _is_over(self) -> bool:
        return self._is_closed or self._cluster.loop.asyncio_loop.is_closed()

    def _describe_jobs(self) -> dict[str, Any] | None:
        if self._cluster.status != Status.running:
            return None
        joined = {worker["name"] for worker in self._cluster._joined()}
        return dict(event_loop.run_on(self._cluster.loop, lambda: self._describe_specs(joined)))

    async def _describe_specs(self, joined: set[str]) -> dict[str, Any]:
        cluster, specs = self._cluster, self._cluster.worker_spec
        ended = self._take_ended()
        for name in [name for name in specs if name not in self._groups and cluster._has_joined(name, joined)]:
            self._assign(name, f"{_PREFIX}-{self._next_number}")
        groups = {
            str(worker): group for name, group in self._groups.items() for worker in worker_names(name, specs[name])
        }
        self._pending = [name for name in specs if name not in self._groups]
        threads = cluster._spec_size("threads")
        return {"prefix": _PREFIX, "started": 0, "group_threads": threads, "ended": ended, "groups": groups}

    def _apply(self, plan: dict[str, Any], policy: Policy) -> None:
        event_loop.run_on(self._cluster.loop, lambda: self._apply_to_specs(plan["start"], plan["stop"], policy))
        # Starts may be slow, and must not delay the next decision.
        self._cluster.loop.add_callback(self._cluster._correct_state_or_warn)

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

    async def _apply_to_specs(self, start: list[str], stop: list[str], policy: Policy) -> None:
        if self._policy is not policy:
            return self._failed.extend(start)
        specs, pending = self._cluster.worker_spec, self._pending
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
