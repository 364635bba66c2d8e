"""Estimates the sizes of the tasks' results, from the chunks of their arrays."""

from __future__ import annotations

import itertools
import math
from collections.abc import Hashable, Iterator
from typing import Any

from starling._blocks.graph.forms import Form
from starling._blocks.graph.program_layers import ProgramLayer
from starling._blocks.graph.table import TaskTable
from starling._blocks.settings import SMALL_BYTES_MAX
from starling._dask_compat.graphs import TASK_CLASSES, Alias
from starling._dask_compat.lazy_tasks import ChainTask, LayerTask
from starling._graph.graph import TaskGraph, layer_of


def find_layer_bytes(graph: TaskGraph) -> dict[Hashable, float]:
    """The size of the largest block of each array, by the name of its layer."""
    layer_bytes = {name: array.block_bytes for name, array in graph.arrays.items()}
    for key, node in graph.nodes.items():
        # Dask renames the tasks that it fuses, and leaves aliases.
        if type(node) is Alias and layer_of(key) in layer_bytes:
            layer_bytes.setdefault(layer_of(node.target), layer_bytes[layer_of(key)])
    return layer_bytes


def count_small_tasks(graph: TaskGraph, layer_bytes: dict[Hashable, float]) -> int:
    small = {name for name, nbytes in layer_bytes.items() if nbytes <= SMALL_BYTES_MAX}
    blocks = (node for key, node in graph.nodes.items() if type(key) is tuple and key and key[0] in small)
    return sum(isinstance(node, TASK_CLASSES) for node in blocks)


class Sizes:
    """In bytes. What is not known is infinite."""

    def __init__(self, graph: TaskGraph, table: TaskTable, layer_bytes: dict[Hashable, float]) -> None:
        self._graph = graph
        self._table = table
        self._layer_bytes = layer_bytes
        self._inner_peaks: dict[Form | None, float] = {None: 0}
        self._results = list(map(layer_bytes.get, table.layers))
        if None in self._results:
            self._estimate_pieces()

    def of_result(self, number: int) -> float:
        """Also takes the number of a value or a future."""
        if number >= 0:
            size = self._results[number]
            return math.inf if size is None else size
        key = self._table.key_of(number)
        value = getattr(self._graph.nodes.get(key), "value", None)
        if value is None:
            return self._layer_bytes.get(layer_of(key), math.inf)
        # Any other value is an index or a source.
        return int(value.nbytes) if type(value).__module__.startswith("numpy") else 0

    def peak_of(self, task: int) -> float:
        """The largest block that a task makes."""
        return max(self._inner_peak_of(task), self.of_result(task))

    def _inner_peak_of(self, task: int) -> float:
        form = self._table.forms[task]
        if form not in self._inner_peaks:
            names = _inner_layers(self._table.node_of(task))
            self._inner_peaks[form] = max((self._layer_bytes.get(name, 0) for name in names), default=0)
        return self._inner_peaks[form]

    def _estimate_pieces(self) -> None:
        """A known task of no array makes a piece of its dependent's block, as in a shuffle, or a partial result."""
        table = self._table
        results = self._results
        for task in reversed(table.traverse().order):
            if results[task] in (None, math.inf) and table.keys[task] in self._graph.splits:
                # It cuts up one of its own blocks. The results of a region have no such bound.
                is_chain = type(table.node_of(task)) is ChainTask
                results[task] = (is_chain and self._inner_peak_of(task)) or math.inf
            for source in table.sources[task]:
                form = table.forms[source]
                if table.layers[source] not in self._layer_bytes and form is not None and form.code.preserves_inputs:
                    results[source] = max(results[source] or 0, self.peak_of(task))


def _inner_layers(node: Any) -> Iterator[Hashable]:
    if type(node) is ChainTask:
        yield from (layer_of(task.key) for task in node.tasks)
    elif type(node) is LayerTask and type(node.layer) is ProgramLayer:
        table = node.layer.table
        for member in itertools.filterfalse(table.is_added, node.layer.members[node.key]):
            yield table.layers[member]
            yield from _inner_layers(table.node_of(member))
