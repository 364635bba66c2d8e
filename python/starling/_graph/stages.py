"""Submits a graph in stages, so that its later tasks can be chosen from the results of earlier ones.

Only shuffles of data frames need this. No task runs twice: the client retains the outputs that later stages need.
"""

from __future__ import annotations

import math
import socket
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from starling import _os
from starling._core.session import RpcRequest
from starling._dask_compat.exchange import bundle_of
from starling._dask_compat.graphs import Alias, DataNode, GraphNode, Task, dependents_of, reachable
from starling._graph.culling import cull_tasks
from starling._graph.exchanges import find_exchanges
from starling._graph.graph import Key, TaskGraph
from starling._graph.lookup import look_up_futures
from starling._graph.splitting import selection_of, split_outputs
from starling._graph.target import Target
from starling.future import Future

if TYPE_CHECKING:
    from starling._frames.exchange.planning import Capacity

_UNGUARDED_BYTES: Final = 128 * 1024 * 1024
"""A worker never kills processes that use less than this."""

Submit = Callable[[TaskGraph], dict[Key, Future]]


def submit_in_stages(graph: TaskGraph, target: Target, submit: Submit, expression: Any) -> dict[Key, Future]:
    """Like `submit(graph)`. It may wait for some tasks, unless the futures are returned to the user."""
    actors = graph.options.get("actors")
    if "starling._frames.exchange.tasks" not in sys.modules or not (actors is None or actors is False):
        return submit(graph)
    from starling._frames.exchange import planning

    if not planning.has_shuffles(graph.nodes):
        return submit(graph)
    try:
        planning.plan_shuffles(_Stages(graph, target, submit), expression, lambda: _find_capacity(target))
        return submit(graph)
    finally:
        # The traceback of an error refers to the graph, which would keep its tasks running.
        graph.earlier.clear()
        graph.existing.clear()
        graph.scattered.clear()


def _find_capacity(target: Target) -> Capacity:
    from starling._frames.exchange.planning import Capacity

    workers = RpcRequest(target.session, "workers", {}).send_and_wait(flags=None)
    threads, limits = sum(it["nthreads"] for it in workers), [it["memory_limit"] for it in workers]
    if not limits or not all(limits):
        return Capacity(threads, (), 0)
    thread_bytes = min(it["memory_limit"] // max(1, it["nthreads"]) for it in workers)
    announced_bytes, host = max(limits), socket.gethostname()
    if _may_share_memory(target, [it for it in workers if it["host"] == host]):
        limits = [_os.memory_limit(), *(it["memory_limit"] for it in workers if it["host"] != host)]
    return Capacity(threads, [max(limit, _UNGUARDED_BYTES) for limit in limits], thread_bytes, announced_bytes)


def _may_share_memory(target: Target, local_workers: list[dict[str, Any]]) -> bool:
    """True if a task may use all of this machine's memory, whatever its worker announces. That holds in a default local
    cluster, and for tasks in threads."""
    if target.is_local:
        cluster: Any = target.client.cluster
        return bool(cluster._shares_memory or not cluster.processes)
    # Another program may have started that cluster.
    return math.isclose(sum(it["memory_limit"] for it in local_workers), _os.memory_limit(), rel_tol=0.01)


class _Stages:
    """Updates the graph in place. What has been submitted and is still needed is in its `earlier`."""

    def __init__(self, graph: TaskGraph, target: Target, submit: Submit) -> None:
        self._graph, self._target, self._submit = graph, target, submit
        self._nodes = graph.nodes = dict(graph.nodes)
        self.can_wait = not graph.keeps_futures
        look_up_futures(graph, target)
        graph.earlier, graph.existing = graph.existing, {}

    def pending_nodes(self) -> Mapping[Key, GraphNode]:
        """The nodes that are needed, and have not been submitted."""
        return self._culled(self._graph.wanted).nodes

    def update(self, nodes: Mapping[Key, GraphNode]) -> None:
        self._nodes.update(nodes)

    def compute(self, tasks: Sequence[Task], deferred: Collection[Key] | None = None) -> list[Any]:
        """Submits these new tasks with all that they need, and returns their results. If `deferred` is given, other
        users of the same inputs are submitted too, except for these keys and their dependents."""
        self.update({task.key: task for task in tasks})
        futures = self._submit_stage([task.key for task in tasks], deferred)
        try:
            results: list[Any] = self._target.client.gather(futures, asynchronous=False)  # type: ignore[attr-defined]
            return results
        finally:
            for future in futures:
                future.release()

    def _submit_stage(self, keys: list[Key], deferred: Collection[Key] | None) -> list[Future]:
        graph, whole = self._graph, self._culled([*self._graph.wanted, *keys])
        split_outputs(whole, self._target)
        find_exchanges(whole, self._target)
        inputs = {key: node.dependencies for key, node in whole.nodes.items()}
        early = reachable(keys, inputs)
        if deferred is not None:
            dependents = dependents_of(whole.nodes)
            early = reachable(reachable(early, dependents) - reachable(deferred, dependents) | early, inputs)
        early = {key for key in early if key in whole.nodes and _is_submitted(whole, key)}
        needed = reachable(graph.wanted, {key: names for key, names in inputs.items() if key not in early})
        # The order of the keys decides that of the tasks.
        retained = [key for key in self._nodes if key in early and key in needed]
        graph.retained |= {key: whole.splits.get(key) for key in retained if key not in whole.outputs}
        futures = self._submit(self._copy([*keys, *retained]))
        graph.earlier = {key: task for key, task in graph.earlier.items() if key in needed}
        graph.earlier |= {key: futures[key]._task for key in retained}
        return [futures[key] for key in keys]

    def _copy(self, wanted: Collection[Key]) -> TaskGraph:
        graph = self._graph
        copy = TaskGraph(self._nodes, dict.fromkeys(wanted), graph.annotations, graph.options)
        copy.has_named_layer, copy.earlier = graph.has_named_layer, graph.earlier
        copy.retained, copy.scattered = graph.retained, graph.scattered
        return copy

    def _culled(self, wanted: Collection[Key]) -> TaskGraph:
        graph = self._copy(wanted)
        graph.existing = graph.earlier
        cull_tasks(graph, self._target)
        return graph


def _is_submitted(graph: TaskGraph, key: Key) -> bool:
    """False for the nodes that do not become tasks of the cluster. Each stage has its own copy of them."""
    node = graph.nodes[key]
    if isinstance(node, (Alias, DataNode)) or key in graph.exchanges:
        return False
    if (bundle := bundle_of(node)) is not None:
        return bundle[0] not in graph.exchanges
    return (selection := selection_of(node)) is None or graph.resolve(selection[0]) not in graph.splits
