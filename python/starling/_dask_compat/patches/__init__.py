"""The table of all that Starling changes in other packages and in the interpreter. `patching` applies it.

`row` has the form of a row, and each other module has a part of the table.
"""

from __future__ import annotations

from typing import Final

from starling._dask_compat.patches import collections, journal, process, stores
from starling._dask_compat.patches.row import Patch as Patch

PATCHES: Final[dict[str, Patch]] = collections.ROWS | stores.ROWS | journal.ROWS | process.ROWS
