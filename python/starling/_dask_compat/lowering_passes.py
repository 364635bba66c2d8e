"""The passes that features apply to each lowered graph. They replace functions, and keep all keys and dependencies.

They precede those of `_graph/pipeline.py`, and the fingerprints of a journal. This module imports no Dask.
"""

from __future__ import annotations

import pkgutil
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from starling._dask_compat.lowered import Graph

_passes: Final[dict[str, Callable[[], object]]] = {}


def attach(name: str, is_active: Callable[[], object] = lambda: True) -> None:
    """Adds a function from graph to graph, as `module:function` in this package. It is imported when it is needed."""
    _passes[f"starling.{name}"] = is_active


def run(graph: Graph) -> Graph:
    for name, is_active in list(_passes.items()):
        graph = pkgutil.resolve_name(name)(graph) if is_active() else graph
    return graph
