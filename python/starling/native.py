"""Shows which parts of a dask.dataframe program run on the SQL engine."""

from __future__ import annotations

from typing import Any

from starling._core import open_clients


class _Text(str):
    """A string that a prompt or a notebook shows without quotes."""

    def __repr__(self) -> str:
        return str(self)


def explain(*collections: Any) -> str:
    """Explains which parts of a computation would run on the SQL engine, with their SQL, and why the rest would not.

    The collections are not computed, and no client is needed. The plan depends on the `starling.native` Dask setting,
    on the installed Dask and pandas, and on whether the default client's `starling` binary includes SQL.

    Parameters
    ----------
    *collections
        Dask DataFrames, Series or scalars that would be computed together.

    Raises
    ------
    TypeError
        An argument is not a collection of dask.dataframe.

    Examples
    --------
    >>> import dask.datasets
    >>> plan = explain(dask.datasets.timeseries().groupby("name").x.mean())
    """
    from starling._frames.settings import engine_status
    from starling._settings.native import Mode, read_settings

    if read_settings().mode is Mode.OFF:
        return _Text("Python: everything\n  reason: starling.native is off")
    client = open_clients.default()
    if reason := engine_status() or (client and client._session.no_sql_reason):
        return _Text(f"Python: everything\n  reason: {reason}")
    from starling._frames import compute

    return _Text(compute.explain(list(collections), client))
