"""What the layers of a graph tell about its arrays, before any task is built."""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterable
from typing import Any, NamedTuple

from dask.highlevelgraph import HighLevelGraph

from starling import _fallbacks


class ArrayLayer(NamedTuple):
    """The metadata of a Dask array whose blocks are NumPy arrays. An axis of unknown length has the length NaN."""

    shape: tuple[int, ...]
    chunks: tuple[int, ...]
    """The shape of its largest block."""
    dtype: Any
    is_derived: bool
    """True if it is computed from other arrays."""

    @property
    def block_bytes(self) -> float:
        """The size of the largest block, or infinity if the shape is unknown or the dtype holds Python objects."""
        nbytes: float = math.prod(self.chunks) * self.dtype.itemsize
        return math.inf if math.isnan(sum(self.shape)) or self.dtype.hasobject else nbytes

    @property
    def block_counts(self) -> list[int]:
        """The number of blocks along each axis. It is a lower bound if the blocks differ in size."""
        axes = zip(self.shape, self.chunks, strict=True)
        return [math.ceil(length / chunk) if chunk > 0 and length > 0 else 1 for length, chunk in axes]


def merge_layers(collections: Iterable[Any]) -> HighLevelGraph:
    """Merges the `HighLevelGraph`s of the collections into one. Collections without such a graph are skipped."""
    layers: dict[Any, Any] = {}
    dependencies: dict[Any, Any] = {}
    for collection in collections:
        # For a collection that is backed by an expression, `__dask_graph__` would materialize all tasks.
        if hasattr(type(collection), "expr"):
            continue
        graph = collection.__dask_graph__()
        if isinstance(graph, HighLevelGraph):
            layers.update(graph.layers)
            dependencies.update(graph.dependencies)
    return HighLevelGraph(layers, dependencies)


def find_arrays(graph: Any) -> dict[Hashable, ArrayLayer]:
    """Returns the arrays in a `HighLevelGraph`, or in an expression that wraps such graphs, by layer name."""
    with _fallbacks.optional("the shapes of arrays"):
        return _find_arrays(graph)
    return {}


def _find_arrays(graph: Any) -> dict[Hashable, ArrayLayer]:
    arrays: dict[Hashable, ArrayLayer] = {}
    if not isinstance(graph, HighLevelGraph):
        # Dask wraps a `HighLevelGraph` in expressions such as `HLGExpr`, which may be nested.
        if "HLG" in type(graph).__name__:
            for operand in graph.operands:
                arrays |= _find_arrays(operand)
        return arrays
    # Only a layer that is the output of a collection has these annotations.
    metadata_by_layer = {name: layer.collection_annotations for name, layer in graph.layers.items()}
    for name, metadata in metadata_by_layer.items():
        if metadata and metadata.get("chunk_type") == "numpy.ndarray":
            input_layers = graph.dependencies.get(name, ())
            is_derived = any(map(metadata_by_layer.get, input_layers))
            arrays[name] = ArrayLayer(metadata["shape"], metadata["chunksize"], metadata["dtype"], is_derived)
    return arrays
