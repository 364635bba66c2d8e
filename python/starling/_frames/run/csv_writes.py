"""Decides whether the engine may compute the rows of a `to_csv`. Dask's own tasks always write them."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import dask

from starling import _fallbacks
from starling._frames.plan.feeding import may_feed
from starling._frames.settings import engine_status
from starling._settings.native import Mode, read_settings

if TYPE_CHECKING:
    from starling.client import Client

_UNSUPPORTED_OPTIONS: Final = ("single_file", "scheduler", "compute_kwargs", "storage_options")


def may_take_rows_from_engine(client: Client, frame: Any, args: Sequence[Any], options: Mapping[str, Any]) -> bool:
    """True if `frame.to_csv(*args, **options)` blocks, writes a new local file for each partition, and overwrites no
    file that the frame reads."""
    is_engine_unavailable = engine_status() or client._session.no_sql_reason
    if is_engine_unavailable or read_settings().mode is Mode.COMPARE:
        return False
    if dask.get_annotations() or not _are_supported(options):
        return False
    filename = args[0] if args else options.get("filename")
    if not isinstance(filename, (str, os.PathLike)):
        return False
    pattern = os.path.expanduser(os.fspath(filename))
    if _is_url(pattern):
        return False
    with _fallbacks.optional("the SQL engine's rows for to_csv"):
        # Dask puts each partition's number in place of the `*`. A pattern without one names a folder.
        output_prefix = pattern.partition("*")[0]
        return may_feed([frame.expr], [output_prefix])
    return False


def _are_supported(options: Mapping[str, Any]) -> bool:
    if any(options.get(name) for name in _UNSUPPORTED_OPTIONS):
        return False
    if not options.get("compute", True):
        return False
    return options.get("mode", "wt") in ("w", "wt")


def _is_url(pattern: str) -> bool:
    """True if there is a colon, other than that of a drive letter."""
    _, path = os.path.splitdrive(pattern)
    return ":" in path
