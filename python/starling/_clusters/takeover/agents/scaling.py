"""Shows Starling's load to whatever scales the Dask cluster, and lets nodes hand over before their workers retire.

Platforms ask Dask's scheduler by its methods or its handlers, so this wraps both on the scheduler's object.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import pickle
import time
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

from dask.utils import parse_timedelta

from starling._clusters.takeover.agents.closing import has_gateway
from starling._clusters.takeover.agents.comms import Changes, spawn
from starling._clusters.takeover.agents.wrapping import replaced

_HAND_OVER_SECONDS: Final = 240.0
"""How long a retiring node may finish its tasks. Kubernetes' operator abandons its request after 300 s."""
_RECIPIENT_SECONDS: Final = 45.0
_FRESH_LOAD_SECONDS: Final = 10.0
_GATEWAY_SECONDS: Final = 3.0
"""How long a request of dask-gateway is held. It sends no heartbeat meanwhile, and without one the cluster is ended."""
_CLOSE_SECONDS: Final = 30.0
"""How long a worker whose node has left may take to close."""
_ACTIVITY: Final = "starling-activity"
_MEMORY_SHARE_MAX: Final = 0.6
"""The share of the workers' memory in results above which Dask asks for twice as many workers."""


class NodeLoad(NamedTuple):
    tasks: int
    outputs: int
    nbytes: int
    memory: int
    """The memory of all its processes, in bytes."""
    is_surplus: bool


class Load(NamedTuple):
    """A report of `head.py`."""

    threads: int
    """The number of threads that would finish the known tasks within the target duration."""
    needs_worker: bool
    finished: int
    """A number that changes whenever a task finishes."""
    nodes: dict[str, NodeLoad]
    """By the name of Dask's worker."""
    has_datasets: bool = False
    is_blocked: bool = False
    """True if the only tasks wait for a suitable worker. Dask counts that as activity."""

    @property
    def is_busy(self) -> bool:
        return self.threads > 0 or self.is_blocked or any(node.tasks for node in self.nodes.values())


class Scaling:
    def __init__(self, scheduler: Any, changes: Changes, set_target_duration: Callable[[float], None]) -> None:
        self._scheduler, self._changes, self._set_target_duration = scheduler, changes, set_target_duration
        self.load: Load | None = None
        """`None` while Starling's scheduler starts."""
        self.orders: dict[str, str | None] = {}
        """By the name of a worker that is leaving: `retire` if its node should hand over, `stop` if no other stays, and
        `None` while it waits for the node of one that does."""
        self._retirements: dict[str, asyncio.Future[Any]] = {}
        self._updates = 0
        self._originals: dict[str, Any] = {}
        self._undo = contextlib.ExitStack()
        for wrapper in (self.adaptive_target, self.workers_to_close, self.retire_workers):
            name = wrapper.__name__
            self._originals[name] = getattr(scheduler, name)
            self._undo.enter_context(replaced(vars(scheduler), name, wrapper))
            self._undo.enter_context(replaced(scheduler.handlers, name, wrapper))

    def close(self) -> None:
        self.load = Load(0, False, 0, {})
        self._undo.close()

    def update(self, load: Load | None) -> None:
        previous, self.load = self.load, load
        self._updates += 1
        if load is None or previous is None or load.is_busy or load.finished != previous.finished:
            self.note_activity()
        self._changes.notify()

    def note_activity(self) -> None:
        """Restarts the idle timeouts. Dask's and the operator's read `idle_since`, and dask-gateway's the last
        transition."""
        from distributed.scheduler import Transition

        self._scheduler.idle_since = None
        log = self._scheduler.transition_log
        if log and log[-1][0] == _ACTIVITY:
            log.pop()
        log.append(Transition(_ACTIVITY, "released", "released", {}, _ACTIVITY, time.time()))

    def adaptive_target(self, target_duration: Any = None) -> int:
        """The number of workers that Dask and Starling need, whichever is larger."""
        if target_duration is not None:
            self._set_target_duration(parse_timedelta(target_duration))
        # To shrink, Dask subtracts the workers of `workers_to_close`.
        target: int = self._originals["adaptive_target"](target_duration)
        if self.load is None:
            return target
        workers = self._scheduler.workers.values()
        # Without workers, Dask assumes one thread for each.
        worker_threads = sum(worker.nthreads for worker in workers) / len(workers) if workers else 1
        for_threads = math.ceil(self.load.threads / worker_threads)
        nbytes = sum(holder.nbytes for holder in (*workers, *self.load.nodes.values()))
        limit = sum(worker.memory_limit or 0 for worker in workers)
        for_memory = 2 * len(workers) if nbytes > _MEMORY_SHARE_MAX * limit > 0 else 0
        return max(target, for_threads, for_memory, int(self.load.needs_worker))

    def workers_to_close(
        self,
        memory_ratio: float | None = None,
        n: int | None = None,
        key: Any = None,
        minimum: int | None = None,
        target: int | None = None,
        attribute: str = "address",
    ) -> list[Any]:
        """Without a number, the workers that both Dask and Starling can spare. With one, the cheapest to retire."""
        workers, original = self._scheduler.workers, self._originals["workers_to_close"]
        if n is None and target is not None:
            n = len(workers) - target
        closable = original(memory_ratio=memory_ratio, key=key) if n is None else original(n=len(workers), key=key)
        group_of = pickle.loads(key) if isinstance(key, bytes) else key or (lambda worker: worker.address)
        groups: dict[Any, list[Any]] = {}
        for address in closable:
            groups.setdefault(group_of(workers[address]), []).append(workers[address])
        room = min(len(workers) - (minimum or 0), len(workers) if n is None else n)
        chosen: list[Any] = []
        for group in sorted(groups.values(), key=self._cost):
            if len(chosen) + len(group) > room or (n is None and not all(map(self._is_spare, group))):
                break
            chosen += group
        return [getattr(worker, attribute) for worker in chosen]

    def _node_of(self, worker: Any) -> NodeLoad | None:
        return self.load.nodes.get(str(worker.name)) if self.load else None

    def _is_spare(self, worker: Any) -> bool:
        if str(worker.name) in self.orders:
            return True
        node = self._node_of(worker)
        return node.is_surplus if node else self.load is not None and not (self.load.is_busy or self.load.needs_worker)

    def _cost(self, group: list[Any]) -> tuple[bool, bool, int, int]:
        nodes = list(filter(None, map(self._node_of, group)))
        return (
            not all(str(worker.name) in self.orders for worker in group),
            not all(map(self._is_spare, group)),
            sum(node.tasks for node in nodes) + sum(len(worker.processing) for worker in group),
            sum(node.nbytes for node in nodes) + sum(worker.nbytes for worker in group),
        )

    async def retire_workers(
        self,
        workers: Iterable[Any] | None = None,
        *,
        names: Iterable[Any] | None = None,
        close_workers: bool = False,
        remove: bool = True,
        stimulus_id: str | None = None,
        **selection: Any,
    ) -> dict[str, Any]:
        """Retires the nodes, and then the workers. As in Dask, the last worker stays while it holds results."""
        original = functools.partial(
            self._originals["retire_workers"], close_workers=close_workers, remove=remove, stimulus_id=stimulus_id
        )
        if sum((workers is not None, names is not None, bool(selection))) > 1:
            refused: dict[str, Any] = await original(workers, names=names, **selection)
            return refused
        await self._wait_for_fresh_load()
        given = names if names is not None else self.workers_to_close(**selection) if workers is None else workers
        wanted, present = set(map(str, given)), list(self._scheduler.workers.values())
        # A SpecCluster gives names in place of addresses. Dask ignores them, and the cluster then closes the workers.
        leaving = [it for it in present if str(it.name) in wanted or (names is None and it.address in wanted)]
        is_forced = names is None and not any(worker.address in wanted for worker in leaving)
        order = None
        staying = {str(it.name) for it in present} - {str(it.name) for it in leaving} - self.orders.keys()
        if not staying:
            holders = [it for it in leaving if (node := self._node_of(it)) and node.outputs]
            candidates = [it for it in leaving if str(it.name) not in self.orders]
            if holders and candidates and not is_forced:
                leaving.remove(max(candidates, key=lambda worker: self._cost([worker])))
            else:
                order = "stop"
        for worker in leaving:
            if worker.address not in self._retirements:
                self.orders[str(worker.name)] = order
                finish = None if is_forced else original
                self._retirements[worker.address] = spawn(self._retire(worker, finish))
        self._changes.notify()
        retirements = [self._retirements[worker.address] for worker in leaving]
        if retirements:
            await asyncio.wait(retirements, timeout=_GATEWAY_SECONDS if has_gateway(self._scheduler) else None)
        return {address: info for it in retirements if it.done() for address, info in it.result().items()}

    async def _wait_for_fresh_load(self) -> None:
        """The last report may lack a node that has just joined, or its results, and so may the one being taken."""
        fresh = self._updates + 2
        timeout = _GATEWAY_SECONDS if has_gateway(self._scheduler) else _FRESH_LOAD_SECONDS
        await self._changes.until(lambda: self._updates >= fresh, timeout)

    async def _retire(self, worker: Any, finish: Callable[..., Any] | None) -> dict[str, Any]:
        name = str(worker.name)

        def has_left() -> bool:
            is_gone = self._scheduler.workers.get(worker.address) is not worker
            return is_gone or (self.load is not None and name not in self.load.nodes)

        def can_hand_over() -> bool:
            node = self._node_of(worker)
            return not (node and node.outputs) or bool(self.load and self.load.nodes.keys() - self.orders.keys())

        try:
            if self.orders.get(name) is None:
                await self._changes.until(can_hand_over, _RECIPIENT_SECONDS)
                self.orders[name] = "retire"
                self._changes.notify()
            await self._changes.until(has_left, _HAND_OVER_SECONDS)
            return await finish([worker.address]) if finish else {}
        finally:
            del self._retirements[worker.address]
            spawn(self._withdraw_order(worker, is_closing=finish is None))

    async def _withdraw_order(self, worker: Any, is_closing: bool) -> None:
        """Lets the node of a worker that stays after all start again."""
        name = str(worker.name)

        def is_gone() -> bool:
            return self._scheduler.workers.get(worker.address) is not worker

        if is_closing:
            await self._changes.until(is_gone, _CLOSE_SECONDS)
        elif worker.status.name == "closing_gracefully":
            await self._changes.until(lambda: is_gone() or worker.status.name != "closing_gracefully", _CLOSE_SECONDS)
        if worker.address not in self._retirements:
            self.orders.pop(name, None)
            self._changes.notify()
