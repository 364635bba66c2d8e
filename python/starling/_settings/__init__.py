"""Dask's settings and options: which of them Starling supports, and how the user's values reach the nodes.

`table.py` and `options.py` classify them, `config.py` reads the user's values, and `nodes.py` translates these.
"""

from starling._core.lazy_exports import lazy_exports
from starling._settings.config import export

__all__ = ["export"]


# Pickles refer to this class by this module's name.
__getattr__ = lazy_exports(__name__, "starling._core.open_clients", "_Scheduler")
