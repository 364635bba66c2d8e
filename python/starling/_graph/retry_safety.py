"""Decides which tasks may be the steps of one task, all of which a retry or a crash repeats."""

from __future__ import annotations

import itertools

from starling._dask_compat.flat_tasks import flatten_task
from starling._dask_compat.known_functions import Access, Writing, record_of
from starling._dask_compat.lazy_tasks import LazyTask
from starling._dask_compat.task_access import AccessFinder
from starling._graph.graph import Key, TaskGraph


def may_follow_unknown(graph: TaskGraph, key: Key, access: Access) -> bool:
    """False for a task with several results, if the failure of one could repeat an unknown function that another needs.
    Without retries only a crash repeats a task, and known functions that only compute cause none."""
    has_several_results = key in graph.splits and str(key[0]).startswith("fused-")
    return not has_several_results or (access is Access.NONE and not graph.has_retries)


class RetrySafety:
    def __init__(self, graph: TaskGraph) -> None:
        self._graph = graph
        self._finder = AccessFinder()
        self._accesses: dict[Key, Access] = {}

    def may_join(self, branches: list[list[Key]], key: Key) -> bool:
        """True if a task may become the next step after the chains that compute its inputs."""
        earlier = set(map(self._access_of, itertools.chain.from_iterable(branches)))
        if Access.WRITES in earlier:
            return False
        if Access.UNKNOWN in earlier and not may_follow_unknown(self._graph, key, self._access_of(key)):
            return False
        # The retry of one unknown function must not repeat another. A task that writes may have one too.
        if Access.UNKNOWN in earlier and self._graph.has_retries and self._access_of(key) >= Access.UNKNOWN:
            return False
        if len(branches) > 1:
            # An unknown function may write. Dask itself joins it with the next steps of its block, but never with
            # other blocks.
            if Access.UNKNOWN in earlier:
                return False
            # A source may be an object of the user, which the retry of another block must not read again.
            if Access.READS in earlier and self._graph.has_retries:
                return False
        if earlier == {Access.NONE} or self._access_of(key) is not Access.WRITES:
            return True
        # If a write fails halfway, its retry must get the same block, and not read what it has changed. Any function
        # may read an array that is updated in place. Frames and bags are written to new files.
        return Access.READS not in earlier and not self._may_store_block(key)

    def _access_of(self, key: Key) -> Access:
        if key not in self._accesses:
            self._accesses[key] = self._finder.of_task(self._graph.nodes[key])
        return self._accesses[key]

    def _may_store_block(self, key: Key) -> bool:
        node = self._graph.nodes[key]
        task = flatten_task(node.expand() if isinstance(node, LazyTask) else node)
        if task is None:
            return True
        records = map(record_of, filter(callable, task.literals))
        return any(record and record.writing is Writing.IN_PLACE for record in records)
