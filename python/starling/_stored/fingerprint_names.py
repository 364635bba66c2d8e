"""Keeps the fingerprints of Starling's own functions as they are in the journals of earlier releases."""

from __future__ import annotations

from typing import Final

HASHED_BY_CODE: Final = tuple(
    f"starling._frames.{name}" for name in ("dtypes", "sort_divisions", "task_faults", "task_order")
)
"""The modules whose portable functions are known by their code, and not by their names."""
_RELEASED_MODULES: Final = {
    "_frames.tasks": "_frames",
    "_shuffle.frames.stale_files": "_frames.stale_files",
    "_shuffle.frames": "_frames.exchange",
    "_shuffle.arrays": "_dask_hooks.exchanges",
    "_shuffle": "_dask_hooks.exchanges",
}
"""The released name of each moved module or package. They are replaced in order, so a package follows its modules."""
_RELEASED_FUNCTIONS: Final = {
    "shuffle_write": "cut_partition",
    "shuffle_read": "join_partition",
    "plan_reads": "plan_joins",
    "read_bundle": "join_bundle",
    "read_targets": "join_targets",
    "concat_ranges": "join_ranges",
    "write_items": "cut_items",
    "read_items": "join_items",
    "write_block": "cut_block",
    "read_boxes": "join_boxes",
    "write_positions": "cut_positions",
    "read_positions": "join_positions",
}
"""The released name of each renamed function."""


def released_name(name: str, module: str | None) -> tuple[str, str | None]:
    """Returns the name and the module under which earlier releases have hashed a portable function."""
    if module:
        for present, released in _RELEASED_MODULES.items():
            module = module.replace(f"starling.{present}", f"starling.{released}")
    return _RELEASED_FUNCTIONS.get(name, name), module
