"""Shows which parts of a program run natively."""

from __future__ import annotations

from typing import Any

from starling._core import open_clients


class _Text(str):
    """A string that a prompt or a notebook shows without quotes."""

    def __repr__(self) -> str:
        return str(self)


def _has_blocks(collection: Any) -> bool:
    from dask.base import is_dask_collection

    return is_dask_collection(collection) and (
        hasattr(collection, "chunksize") or hasattr(type(collection), "chunksizes")
    )


def explain(*collections: Any) -> str:
    """Explains which parts of a computation would run natively, and why the rest would not.

    For frames it shows the SQL of the engine. For arrays and xarray objects it lists the functions of their blocks.

    The collections are not computed, and no client is needed. The plan depends on the `starling.native` Dask setting,
    on the installed Dask and pandas, and on whether the default client's `starling` binary includes SQL.

    Parameters
    ----------
    *collections
        Dask DataFrames, Series or scalars, or else Dask arrays and xarray objects, that would be computed together.

    Raises
    ------
    TypeError
        An argument is no such collection.

    Examples
    --------
    >>> import dask.datasets
    >>> plan = explain(dask.datasets.timeseries().groupby("name").x.mean())
    """
    from starling._frames.settings import engine_status
    from starling._settings.native import Mode, read_settings

    if read_settings().mode is Mode.OFF:
        return _Text("Python: everything\n  reason: starling.native is off")
    if collections and all(map(_has_blocks, collections)):
        from starling._blocks.graph import explain as blocks

        return _Text(blocks.explain(collections))
    client = open_clients.default()
    if reason := engine_status() or (client and client._session.no_sql_reason):
        return _Text(f"Python: everything\n  reason: {reason}")
    from starling._frames import compute

    return _Text(compute.explain(list(collections), client))
