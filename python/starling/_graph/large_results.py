"""Keeps the last task of a `compute`, which joins all partitions of a result, from killing its process.

If a result may be too large for a worker, its partitions are computed first. Their measured size then decides whether
a worker joins them, the client does, or nobody can. An array's shape only suggests that size, since the blocks of
`map_blocks` may have other shapes than were declared.

A future's result has to stay on a worker. So for `client.compute` another thread waits, and only refuses.
"""

from __future__ import annotations

import collections
import dataclasses
import functools
import math
import time
from collections.abc import Callable, Collection, Hashable, Mapping
from typing import Any, Final, TypeAlias

from dask.core import flatten
from dask.utils import format_bytes

from starling import _os
from starling._core.deferral import Deferral
from starling._core.keys import has_token
from starling._core.latch import Latch
from starling._core.session import Session
from starling._core.task import Task as ClusterTask
from starling._dask_compat.array_layers import ArrayLayer
from starling._dask_compat.graphs import TASK_CLASSES, Alias, Lowered, Task
from starling._dask_compat.known_functions import Access
from starling._dask_compat.task_access import AccessFinder
from starling._graph.deferred_tasks import can_defer, defer
from starling._graph.graph import Key, layer_of
from starling._graph.submitting import register_keys
from starling._graph.target import UNGUARDED_BYTES, TargetCluster
from starling.future import Future

_JOINING_FUNCTIONS: Final = {
    ("dask.array.core", "finalize"),
    ("dask.bag.core", "finalize"),
    ("dask.dataframe.core", "_concat"),
}
_WORKER_COPIES_MAX: Final = 4
"""A worker may hold a result as the pickles of its partitions, their objects, the joined object and its pickle."""
_COPIES_MIN: Final = 2
"""Whoever joins a result holds it beside its partitions."""
_ASSUMED_PARTITION_BYTES: Final = 100 * 1000 * 1000
"""The size that Dask recommends. It stands in for one that is not known."""
_CLIENT_SHARE: Final = 0.5
"""If a worker might do it too, the client uses at most this part of its memory, of which the program needs some."""
_MEASURE_INTERVAL_SECONDS: Final = 0.25
_ADVICE: Final = (
    "Reduce the data or select a part before compute(), write it with to_zarr() or to_parquet(), "
    "or keep it on the cluster with persist(). Smaller chunks do not help."
)

SubmitJoin: TypeAlias = Callable[[Key, Task, dict[Key, ClusterTask]], Future]
"""Submits a node under a key, with these tasks as its inputs."""


@dataclasses.dataclass(eq=False)
class LargeResult:
    """A result that may be too large for a worker."""

    node: Task
    """Joins the partitions, which are its dependencies."""
    declared_bytes: int | None
    """The size by an array's shape and dtype."""
    measured: list[int] = dataclasses.field(default_factory=list)
    """The size of each partition that has finished."""
    held: list[ClusterTask] = dataclasses.field(default_factory=list)
    """The partitions that a pending future of this result has submitted, until this computation has found them."""

    @property
    def bytes_min(self) -> int:
        """The size is at least this. Blocks that are as large as declared confirm an array's shape early."""
        count = len(self.node.dependencies)
        if self.declared_bytes and len(self.measured) < count and self._mean_bytes * count >= self.declared_bytes:
            return max(self.declared_bytes, sum(self.measured))
        return sum(self.measured)

    @property
    def _mean_bytes(self) -> float:
        return sum(self.measured) / max(1, len(self.measured))

    def describe_size(self) -> str:
        count = len(self.node.dependencies)
        if len(self.measured) == count or self.bytes_min == self.declared_bytes:
            return str(format_bytes(self.bytes_min))
        return (
            f"about {format_bytes(int(self._mean_bytes * count))} "
            f"({format_bytes(self.bytes_min)} in the first {len(self.measured)} of its {count} partitions)"
        )


def find_large_results(
    lowered: Lowered, arrays: Mapping[Hashable, ArrayLayer], target: TargetCluster, may_assume_sizes: bool
) -> dict[Key, LargeResult]:
    """Among the wanted keys. Unless `may_assume_sizes`, only arrays of a known shape count."""
    found = {}
    worker_bytes = None
    for key in flatten([lowered.keys]):
        node = lowered.graph.get(key)
        if not isinstance(node, Task) or len(node.dependencies) < 2 or not _joins_partitions(node):
            continue
        first = next(iter(node.dependencies))
        declared_bytes = _declared_bytes(arrays.get(layer_of(first)))
        if declared_bytes is not None:
            expected_bytes = declared_bytes
        elif may_assume_sizes:
            expected_bytes = len(node.dependencies) * (lowered.block_bytes or _ASSUMED_PARTITION_BYTES)
        else:
            continue
        if _WORKER_COPIES_MAX * expected_bytes <= UNGUARDED_BYTES:
            continue
        if worker_bytes is None:
            worker_bytes = target.smallest_task_memory()
        if _WORKER_COPIES_MAX * expected_bytes > worker_bytes and not _writes(lowered, first):
            found[key] = LargeResult(node, declared_bytes)
    return found


def _joins_partitions(node: Task) -> bool:
    return (getattr(node.func, "__module__", None), getattr(node.func, "__name__", None)) in _JOINING_FUNCTIONS


def _declared_bytes(array: ArrayLayer | None) -> int | None:
    if array is None or array.block_bytes == math.inf:
        return None
    return int(math.prod(array.shape) * array.dtype.itemsize)


def _writes(lowered: Lowered, key: Key) -> bool:
    """The array of `store` has the shape of its source, but empty blocks."""
    node = lowered.graph.get(key)
    if isinstance(node, Alias):
        node = lowered.graph.get(node.target)
    return isinstance(node, TASK_CLASSES) and AccessFinder().of_task(node) is Access.WRITES


def without_held(results: Mapping[Key, LargeResult], session: Session, is_blocking: bool) -> dict[Key, LargeResult]:
    """Leaves out the results whose futures exist, since the computation reuses those.

    A pending future may yet be refused, although the client could join the result. So a computation that `is_blocking`
    only shares the partitions of one whose join has not been submitted.
    """
    # The future's thread may drop its partitions at any time, but not before it has submitted the join.
    for result in results.values():
        result.held = list(session.find_all(result.node.dependencies).values()) if is_blocking else []
    found = {key: task for key, task in session.find_all(results).items() if not task.is_named}
    reused = session.usable({key: task for key, task in found.items() if task.is_sent or not is_blocking})
    return {key: result for key, result in results.items() if key not in reused}


def partition_keys(keys: Any, results: Mapping[Key, LargeResult]) -> list[Key]:
    """The keys to submit first: those in these nested lists, with its partitions in place of each large result."""
    wanted = []
    for key in flatten([keys]):
        # The order of the keys decides that of the tasks.
        wanted += sorted(results[key].node.dependencies, key=_position_of) if key in results else [key]
    return wanted


def _position_of(key: Key) -> list[int]:
    return [index for index in key if type(index) is int] if type(key) is tuple else []


def join_large_results(
    futures: dict[Key, Future], results: Mapping[Key, LargeResult], target: TargetCluster, submit_join: SubmitJoin
) -> dict[Key, Any]:
    """Returns the values of the results that the client has joined, and adds the futures of the others to `futures`.

    Raises `MemoryError` as soon as a result is known to fit nowhere.
    """
    client: Any = target.client

    def check(result: LargeResult) -> None:
        if _COPIES_MIN * result.bytes_min > (own_bytes := _os.memory_limit()):
            _refuse_if_too_large(result, target.task_memory_limits(), own_bytes)

    if (failed := _wait_and_measure(futures, results.values(), target, check)) is not None:
        client.gather(failed, asynchronous=False)
    limits = target.task_memory_limits()
    client_bytes = _os.memory_limit()
    values = {}
    for key, result in results.items():
        inputs = {name: futures[name] for name in result.node.dependencies}
        if _is_for_client(result.bytes_min, limits, client_bytes):
            values[key] = result.node(client.gather(inputs, asynchronous=False))
        else:
            _refuse_if_too_large(result, limits, client_bytes)
            futures[key] = submit_join(key, result.node, {name: future._task for name, future in inputs.items()})
        client_bytes -= result.bytes_min
    return values


def join_later(
    futures: Mapping[Key, Future], key: Key, result: LargeResult, target: TargetCluster, submit_join: SubmitJoin
) -> Future:
    """Returns the result's future at once. It fails with `MemoryError` if the partitions fit no worker."""
    client: Any = target.client
    partitions = {name: futures[name] for name in result.node.dependencies}
    inputs = {name: future._task for name, future in partitions.items()}

    def check(result: LargeResult) -> None:
        _refuse_future_if_too_large(result, target.task_memory_limits())

    def submit(deferral: Deferral) -> list[ClusterTask]:
        # A partition that has failed passes its error on to the join.
        with deferral.interruptible():
            if _wait_and_measure(partitions, [result], target, check) is not None:
                deferral.mark_tasks()
        return [] if deferral.is_abandoned else [submit_join(key, result.node, inputs)._task]

    if can_defer(client):
        (task,) = defer(client, [key], submit, held=inputs.values())
    else:
        task = submit_join(key, result.node, inputs)._task
    if any(partition.origins for partition in inputs.values()):
        from starling._graph.error_notes import inherit_outlines

        inherit_outlines(target.session, [task], inputs.values())
    is_ambiguous = not has_token(key) or any(partition.is_named for partition in inputs.values())
    renamed = register_keys(target.session, {key: task}, {key} if is_ambiguous else set())
    return Future(task, client, renamed.get(key, key))


def _is_for_client(nbytes: int, limits: Collection[int], client_bytes: int) -> bool:
    if not limits or _WORKER_COPIES_MAX * nbytes <= min(limits):
        return False
    may_fit_worker = _COPIES_MIN * nbytes <= max(limits)
    return _COPIES_MIN * nbytes <= client_bytes * (_CLIENT_SHARE if may_fit_worker else 1)


def _refuse_if_too_large(result: LargeResult, limits: Collection[int], client_bytes: int) -> None:
    if limits and _COPIES_MIN * result.bytes_min > max(client_bytes, *limits):
        raise MemoryError(
            f"the result of compute() has {result.describe_size()}, and joining its partitions takes twice that. "
            f"A worker has at most {format_bytes(max(limits))}, and this process {format_bytes(max(0, client_bytes))}. "
            f"{_ADVICE}"
        )


def _refuse_future_if_too_large(result: LargeResult, limits: Collection[int]) -> None:
    if limits and _COPIES_MIN * result.bytes_min > max(limits):
        raise MemoryError(
            f"the result of client.compute() has {result.describe_size()}, and joining its partitions takes twice "
            f"that. A worker has at most {format_bytes(max(limits))}. The collection's own compute() would join them "
            f"in your process, if they fit there. {_ADVICE}"
        )


def _wait_and_measure(
    futures: Mapping[Key, Future],
    results: Collection[LargeResult],
    target: TargetCluster,
    check: Callable[[LargeResult], None],
) -> Future | None:
    """Waits for all futures, or returns the first that fails. It calls `check` as the results grow, so that one which
    is refused fills no disk."""
    done = _DoneKeys()
    for key, future in futures.items():
        future._task.when_done(functools.partial(done.add, key))
    pending_count = len(futures)
    unmeasured: list[Key] = []
    measured_at = -math.inf
    while pending_count:
        for key in done.take(target.session):
            if futures[key]._task.failure is not None:
                return futures[key]
            unmeasured.append(key)
            pending_count -= 1
        if not pending_count or time.monotonic() - measured_at >= _MEASURE_INTERVAL_SECONDS:
            _measure({key: futures[key]._task for key in unmeasured}, results, target)
            for result in results:
                check(result)
            unmeasured, measured_at = [], time.monotonic()
    return None


class _DoneKeys:
    """Passes the keys of tasks that are done from the reader thread to the waiting one."""

    def __init__(self) -> None:
        self._keys: collections.deque[Key] = collections.deque()
        self._latch = Latch()

    def add(self, key: Key) -> None:
        self._keys.append(key)
        self._latch.set()

    def take(self, session: Session) -> list[Key]:
        """Waits unless there are any."""
        # A key that is added after the check below sets the new latch.
        self._latch = Latch()
        if not self._keys:
            session.wait_for(self._latch)
        return [self._keys.popleft() for _ in range(len(self._keys))]


def _measure(tasks: Mapping[Key, ClusterTask], results: Collection[LargeResult], target: TargetCluster) -> None:
    """Adds the sizes of these finished tasks to their results. One that has been lost meanwhile is left out."""
    sizes = dict(target.session.rpc("nbytes", tasks=[task.number for task in tasks.values()]))
    for result in results:
        for key in tasks.keys() & result.node.dependencies:
            if tasks[key].number in sizes:
                result.measured.append(sizes[tasks[key].number])
