"""Dask's settings and options: which of them Starling supports, and how the user's values reach the nodes.

`table.py` and `options.py` classify them, `config.py` reads the user's values, and `nodes.py` translates these.
"""

import importlib

from starling._settings.config import export

__all__ = ["export"]


def __getattr__(name: str) -> object:
    # Pickles refer to this class by this module's name.
    if name == "_Scheduler":
        return importlib.import_module("starling._dask_hooks.scheduler")._Scheduler
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
