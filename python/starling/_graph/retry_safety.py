"""Decides which tasks may be the steps of one task, all of which a retry or a crash repeats."""

from __future__ import annotations

import itertools

from starling._dask_compat.effects import Effect, EffectFinder
from starling._dask_compat.flat_tasks import flatten_task
from starling._dask_compat.known_functions import file_functions, record_of
from starling._dask_compat.lazy_tasks import LazyTask
from starling._graph.graph import Key, TaskGraph


def may_follow_unknown(graph: TaskGraph, key: Key, effect: Effect) -> bool:
    """False for a task with several results, if the failure of one could repeat an unknown function that another needs.
    Without retries only a crash repeats a task, and known functions that only compute cause none."""
    has_several_results = key in graph.splits and str(key[0]).startswith("fused-")
    return not has_several_results or (effect is Effect.COMPUTES and not graph.has_retries)


class RetrySafety:
    def __init__(self, graph: TaskGraph) -> None:
        self._graph = graph
        self._finder = EffectFinder()
        self._effects: dict[Key, Effect] = {}

    def may_join(self, branches: list[list[Key]], key: Key) -> bool:
        """True if a task may become the next step after the chains that compute its inputs."""
        earlier = set(map(self._effect_of, itertools.chain.from_iterable(branches)))
        if Effect.WRITES in earlier:
            return False
        if Effect.UNKNOWN in earlier and not may_follow_unknown(self._graph, key, self._effect_of(key)):
            return False
        # The retry of one unknown function must not repeat another. A task that writes may have one too.
        if Effect.UNKNOWN in earlier and self._graph.has_retries and self._effect_of(key) >= Effect.UNKNOWN:
            return False
        if len(branches) > 1:
            # An unknown function may write. Dask itself joins it with the next steps of its block, but never with
            # other blocks.
            if Effect.UNKNOWN in earlier:
                return False
            # A source may be an object of the user, which the retry of another block must not read again.
            if Effect.READS in earlier and self._graph.has_retries:
                return False
        if earlier == {Effect.COMPUTES} or self._effect_of(key) is not Effect.WRITES:
            return True
        # If a write fails halfway, its retry must get the same block, and not read what it has changed. Any function
        # may read an array that is updated in place. Frames and bags are written to new files.
        return Effect.READS not in earlier and not self._may_store_block(key)

    def _effect_of(self, key: Key) -> Effect:
        if key not in self._effects:
            self._effects[key] = self._finder.of_task(self._graph.nodes[key])
        return self._effects[key]

    def _may_store_block(self, key: Key) -> bool:
        node = self._graph.nodes[key]
        task = flatten_task(node.expand() if isinstance(node, LazyTask) else node)
        if task is None:
            return True
        records = map(record_of, filter(callable, task.literals))
        return any(record and record.writer == file_functions.STORE_BLOCK.writer for record in records)
