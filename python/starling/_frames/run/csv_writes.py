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

_OTHER_OPTIONS: Final = ("single_file", "scheduler", "compute_kwargs", "storage_options")


def may_take_rows_from_engine(client: Client, frame: Any, args: Sequence[Any], options: Mapping[str, Any]) -> bool:
    """True for a blocking call that writes a new local file for each partition, and none that it reads."""
    if engine_status() or client._session.no_sql_reason or read_settings().mode is Mode.COMPARE:
        return False
    if dask.get_annotations() or any(map(options.get, _OTHER_OPTIONS)) or not options.get("compute", True):
        return False
    target = args[0] if args else options.get("filename")
    if options.get("mode", "wt") not in ("w", "wt") or not isinstance(target, (str, os.PathLike)):
        return False
    pattern = os.path.expanduser(os.fspath(target))
    if ":" in os.path.splitdrive(pattern)[1]:
        return False
    with _fallbacks.optional("the engine's rows for to_csv"):
        # A name without `*` is that of a folder.
        return may_feed([frame.expr], [pattern.partition("*")[0]])
    return False
