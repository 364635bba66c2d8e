"""What the layers of a graph tell about its arrays, before any task is built."""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterable
from typing import Any, NamedTuple

from dask.highlevelgraph import HighLevelGraph

from starling import _fallbacks


class ArrayLayer(NamedTuple):
    """An array whose blocks are NumPy's. An unknown length is NaN."""

    shape: tuple[int, ...]
    chunks: tuple[int, ...]
    """The shape of its largest block."""
    dtype: Any
    is_derived: bool
    """True if it is computed from other arrays."""

    @property
    def block_bytes(self) -> float:
        """Infinite if it is not known."""
        nbytes: float = math.prod(self.chunks) * self.dtype.itemsize
        return math.inf if math.isnan(sum(self.shape)) or self.dtype.hasobject else nbytes

    @property
    def block_counts(self) -> list[int]:
        """Along each axis; at least so many, if the blocks differ."""
        axes = zip(self.shape, self.chunks, strict=True)
        return [math.ceil(length / chunk) if chunk > 0 and length > 0 else 1 for length, chunk in axes]


def merge_layers(collections: Iterable[Any]) -> HighLevelGraph:
    """The graph of those collections that have layers."""
    layers: dict[Any, Any] = {}
    dependencies: dict[Any, Any] = {}
    for collection in collections:
        # An expression would build all its tasks.
        graph = None if hasattr(type(collection), "expr") else collection.__dask_graph__()
        if isinstance(graph, HighLevelGraph):
            layers.update(graph.layers)
            dependencies.update(graph.dependencies)
    return HighLevelGraph(layers, dependencies)


def find_arrays(graph: Any) -> dict[Hashable, ArrayLayer]:
    """Those of a graph or an expression, by their names."""
    with _fallbacks.optional("the shapes of arrays"):
        return _find_arrays(graph)
    return {}


def _find_arrays(graph: Any) -> dict[Hashable, ArrayLayer]:
    arrays: dict[Hashable, ArrayLayer] = {}
    if not isinstance(graph, HighLevelGraph):
        for operand in graph.operands if "HLG" in type(graph).__name__ else ():
            arrays |= _find_arrays(operand)
        return arrays
    described = {name: layer.collection_annotations for name, layer in graph.layers.items()}
    for name, facts in described.items():
        if facts and facts.get("chunk_type") == "numpy.ndarray":
            is_derived = any(map(described.get, graph.dependencies.get(name, ())))
            arrays[name] = ArrayLayer(facts["shape"], facts["chunksize"], facts["dtype"], is_derived)
    return arrays
