"""Decides whether a graph gets fast blocks, and for which of its arrays the rules apply."""

from __future__ import annotations

from typing import Final

from starling._dask_compat import block_functions
from starling._settings.native import Mode, read_settings

MANY_TASKS_MIN: Final = 256
"""With fewer tasks, neither lazy programs nor batches save time."""
SMALL_BYTES_MAX: Final = 2 * 1024 * 1024
"""A task with a larger result joins no batch."""
_BLOCK_BYTES_MIN: Final = 128 * 1024
_ELEMENTS_MIN: Final = 16 * 1024
"""For a smaller array, a rule takes longer than NumPy."""


def why_not_applied(block_bytes: int) -> str | None:
    """A reason if a graph with blocks of up to this size stays as it is."""
    if read_settings().mode is Mode.OFF:
        return "starling.native is off"
    if not block_bytes:
        return "the blocks are not NumPy's, or have unknown sizes"
    if elements_min() > 1 and block_bytes < _BLOCK_BYTES_MIN:
        return "the blocks are too small to gain: choose larger chunks"
    return block_functions.why_unknown("numpy") or block_functions.why_unknown("dask")


def allows_batches() -> bool:
    is_unknown = block_functions.why_unknown("numpy") or block_functions.why_unknown("dask")
    return read_settings().mode is not Mode.OFF and not is_unknown


def elements_min() -> int:
    settings = read_settings()
    return 1 if settings.nbytes_min == 0 and settings.mode is not Mode.REQUIRE else _ELEMENTS_MIN
