"""Lazy re-exports for public modules.

A public module may have to offer a name that a higher layer defines. Importing that name on first use avoids an import
cycle.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable
from typing import Any


def lazy_exports(module: str, source: str, *names: str) -> Callable[[str], Any]:
    """Returns a `__getattr__` for `module` that imports these names from the module `source` on first use."""

    def load_export(name: str) -> Any:
        if name not in names:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        return getattr(importlib.import_module(source), name)

    return load_export
