"""Shows which parts of a dask.dataframe program run on the SQL engine."""

from __future__ import annotations

from typing import Any

from starling._core import open_clients


class _Text(str):
    """A string that a prompt or a notebook shows without quotes."""

    def __repr__(self) -> str:
        return str(self)


def explain(*collections: Any) -> str:
    """What `compute` would run on the engine, with its SQL, and why the rest runs as Python's tasks.

    Nothing is computed, and no client is needed. The answer depends on Dask's setting `starling.native`, and on whether
    the default client's program has SQL.

    Parameters
    ----------
    *collections
        Frames, series or scalars of dask.dataframe, which are to be computed together.

    Raises
    ------
    TypeError
        One is something else.

    Examples
    --------
    >>> import dask.datasets
    >>> plan = explain(dask.datasets.timeseries().groupby("name").x.mean())
    """
    from starling._frames.settings import Mode, read_settings, untested_package

    if read_settings().mode is Mode.OFF:
        untested = f", as it is by default with {package}" if (package := untested_package()) else ""
        return _Text(f"Python: everything\n  reason: starling.native is off{untested}")
    if (client := open_clients.default()) and client._session.no_sql_reason:
        return _Text(f"Python: everything\n  reason: {client._session.no_sql_reason}")
    from starling._frames import compute

    return _Text(compute.explain(list(collections)))
