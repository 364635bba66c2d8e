"""What `Client.debug` keeps of a computation that has failed: the failed task, and those before it."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any, Final

from starling._dask_compat import task_origins
from starling._dask_compat.graphs import Graph, TaskRef
from starling._dask_compat.known_functions import Access
from starling._dask_compat.task_access import AccessFinder
from starling._protocol import serialization, wire

if TYPE_CHECKING:
    from starling.client import Client

_TASKS_MAX: Final = 5000
_BYTES_MAX: Final = 64 * 1024 * 1024


class FailedGraph:
    """The tasks are a pickle, with keys in place of futures, so that they keep no data of the user's alive."""

    def __init__(self, graph: Graph, key: Any, has_killed_process: bool) -> None:
        self.key = key
        self.has_killed_process = has_killed_process
        self.has_write = False
        """True if the task, or one before it, is a known writer."""
        self._pieces: list[bytes] | None = None
        # This must never replace the user's exception. `load_inputs` reports it.
        with contextlib.suppress(Exception):
            self._pickle_tasks(graph)

    def _pickle_tasks(self, graph: Graph) -> None:
        nodes = task_origins.ancestors(graph, self.key, _TASKS_MAX)
        if nodes is None:
            return
        finder = AccessFinder()
        self.has_write = any(finder.of_task(node) is Access.WRITES for node in nodes.values())
        future_keys = set()

        def reduce_future(future: Any) -> tuple[Any, ...]:
            future_keys.add(future.key)
            return TaskRef, (future.key,)

        pieces = serialization.dumps_with_futures(nodes, reduce_future)
        # Dask does not resolve a key in place of a future that is hidden in another object.
        is_complete = future_keys <= {name for node in nodes.values() for name in node.dependencies}
        if is_complete and wire.nbytes(pieces) <= _BYTES_MAX:
            self._pieces = list(map(bytes, pieces))

    def load_inputs(self, client: Client) -> tuple[Any, dict[Any, Any]]:
        """The failed task, and its inputs, which the cluster computes again."""
        if self._pieces is None:
            raise ValueError(
                f"the task {self.key!r} was not kept, since it needs more than {_TASKS_MAX:,} tasks or "
                f"{_BYTES_MAX >> 20} MiB from the client, or has a future inside an object: persist its inputs and "
                "compute it again, or use compute(scheduler='synchronous')"
            )
        nodes = serialization.loads([self._pieces[0], *map(bytearray, self._pieces[1:])])
        outside = {name for node in nodes.values() for name in node.dependencies} - nodes.keys()
        if missing := outside - client._session.find_all(outside).keys():
            raise ValueError(
                f"the task needs {missing.pop()!r}, whose future or persisted collection has been dropped: persist it "
                "again, and repeat the computation"
            )
        node = nodes.pop(self.key)
        names = list(node.dependencies)
        return node, dict(zip(names, client.get(nodes, names, sync=True) if names else (), strict=True))
