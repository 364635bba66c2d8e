"""The passes that features apply to each lowered graph. They replace functions, and keep all keys and dependencies.

All are optional, and leave the given graph unchanged. They precede those of `_graph/pipeline.py`, and the
fingerprints of a journal. This module imports no Dask.
"""

from __future__ import annotations

import pkgutil
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from starling import _fallbacks

if TYPE_CHECKING:
    from starling._dask_compat.lowered import Lowered

_passes: Final[dict[str, Callable[[], object]]] = {}


def attach(name: str, is_active: Callable[[], object] = lambda: True) -> None:
    """Adds a function from `Lowered` to its new graph, as `module:function` in this package. It is imported lazily."""
    _passes[f"starling.{name}"] = is_active


def run(lowered: Lowered) -> Lowered:
    for name, is_active in list(_passes.items()):
        with _fallbacks.optional(f"the pass {name.partition(':')[2]}"):
            if is_active():
                lowered = lowered._replace(graph=pkgutil.resolve_name(name)(lowered))
    return lowered
