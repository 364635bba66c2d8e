"""Finds the `Facts` of any task of a graph, from the records of its functions. It does not examine sources."""

from __future__ import annotations

from collections.abc import Hashable, Iterable

from starling._dask_compat import joins
from starling._dask_compat.flat_tasks import FlatTask
from starling._dask_compat.joins import Facts, Join, Verdict, Writes
from starling._dask_compat.known_functions import Access, Writing, record_of
from starling._dask_compat.lazy_tasks import flatten_node
from starling._dask_compat.task_access import AccessFinder
from starling._graph.graph import Key, TaskGraph, layer_of


class StepFacts:
    """Examines each task at most once."""

    def __init__(self, graph: TaskGraph) -> None:
        self._graph = graph
        self._has_retries = graph.has_retries
        self._finder = AccessFinder()
        self._by_key: dict[Key, Facts] = {}
        self._layers_writing_in_place: set[Hashable] = set()

    def may_join(self, steps: Iterable[Key], key: Key, join: Join) -> Verdict:
        """Asks `joins.may_join` whether a task may follow these steps."""
        distinct = set(map(self.of, steps))
        earlier = distinct.pop() if len(distinct) == 1 else Facts.of_all(distinct)
        # Examining a task takes a while, and is rarely needed after steps that only compute.
        later = joins.UNEXAMINED if earlier == joins.ONLY_COMPUTES else self.of(key)
        return joins.may_join(earlier, later, join, self._has_retries, key)

    def of(self, key: Key) -> Facts:
        if key not in self._by_key:
            self._by_key[key] = self._describe(key, self._finder.of_task(self._graph.nodes[key]))
        return self._by_key[key]

    def of_flat(self, key: Key, task: FlatTask) -> Facts:
        """Like :meth:`of`, for a caller that has flattened the task already."""
        return self._describe(key, self._finder.of_value(task.literals))

    def _describe(self, key: Key, access: Access) -> Facts:
        if access is Access.NONE:
            facts = joins.ONLY_COMPUTES
        elif access is Access.READS:
            facts = joins.READS_ANY_SOURCE
        elif access is Access.UNKNOWN:
            facts = joins.UNKNOWN_FUNCTION
        else:
            facts = Facts(writes=self._find_writes(key), may_change_inputs=True)
        # The other tasks with parts cut up one result.
        if key in self._graph.splits and str(key[0]).startswith("fused-"):
            return facts._replace(has_several_results=True)
        return facts

    def _find_writes(self, key: Key) -> Writes:
        """One task that writes in place stands for its layer, since that is the more careful answer."""
        layer = layer_of(key)
        if layer in self._layers_writing_in_place or self._may_write_in_place(key):
            self._layers_writing_in_place.add(layer)
            return Writes.IN_PLACE
        return Writes.FILES

    def _may_write_in_place(self, key: Key) -> bool:
        task = flatten_node(self._graph.nodes[key])
        if task is None:
            return True
        records = [record_of(literal) for literal in task.literals if callable(literal)]
        return any(record is not None and record.writing is Writing.IN_PLACE for record in records)
