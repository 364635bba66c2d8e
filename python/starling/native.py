"""Shows which parts of a program run natively."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from starling._core import open_clients

if TYPE_CHECKING:
    from starling.client import Client


class _Text(str):
    """A string that a prompt or a notebook shows without quotes."""

    def __repr__(self) -> str:
        return str(self)


class CallCount(NamedTuple):
    """How often workers have called a function on blocks with the same outcome. See :func:`native_calls`.

    Examples
    --------
    >>> CallCount("load_store_chunk", "declined", "the write has a lock", calls=8).outcome
    'declined'
    """

    function: str
    outcome: Literal["native", "declined", "failed"]
    """After `declined` and `failed`, the library's own function has given the result."""
    reason: str
    """Empty for native calls."""
    calls: int


def native_calls(client: Client | None = None) -> list[CallCount]:
    """Returns what has really run natively on the blocks of a client's arrays, and why the rest has not.

    The counts cover all computations of the client so far, with repeated attempts. Failures come first, and then the
    most frequent calls. Tasks that Starling leaves as they are, such as those of small blocks, are not counted.

    Parameters
    ----------
    client
        By default, the default client.

    Raises
    ------
    ValueError
        There is no client.

    Examples
    --------
    >>> import dask.array as da
    >>> total = (da.ones((800, 400), chunks=400) * 2).sum().compute(scheduler=client)
    >>> [row for row in native_calls(client) if row.outcome == "failed"]
    []
    """
    from starling._blocks.counts import fetch_counts

    client = client or open_clients.default()
    if client is None:
        raise ValueError("there is no default client: pass the one that has run the computation")
    rows = [CallCount(*kind, count) for kind, count in fetch_counts(client._session).items()]
    return sorted(rows, key=lambda row: (row.outcome != "failed", -row.calls, row))


def explain(*collections: Any) -> str:
    """Explains which parts of a computation would run natively, and why the rest would not.

    For frames it shows the SQL of the engine. For arrays and xarray objects it lists the functions of their blocks, as
    the native steps decide for blocks of zeros, and says where only the run can tell. See also :func:`native_calls`.

    The collections are not computed, and no client is needed. The plan depends on the `starling.native` Dask setting,
    on the installed Dask and pandas, and on whether the default client's `starling` binary includes SQL.

    Parameters
    ----------
    *collections
        Dask collections or xarray objects that would be computed together.

    Raises
    ------
    TypeError
        An argument is no such collection.

    Examples
    --------
    >>> import dask.datasets
    >>> plan = explain(dask.datasets.timeseries().groupby("name").x.mean())
    """
    from dask.base import is_dask_collection

    from starling._dask_compat.expression_arrays import is_expression_array
    from starling._settings.native import Mode, read_settings

    if read_settings().mode is Mode.OFF:
        return _Text("Python: everything\n  reason: starling.native is off")
    frames = []
    others = []
    for collection in collections:
        is_frame = type(collection).__module__.startswith("dask.dataframe") or hasattr(type(collection), "expr")
        if is_frame and not is_expression_array(collection):
            frames.append(collection)
        elif is_dask_collection(collection):
            others.append(collection)
        else:
            raise TypeError(
                f"explain takes Dask collections, such as frames and arrays, not a {type(collection).__name__}"
            )
    sections = []
    if frames or not others:
        sections.append(_explain_frames(frames))
    if others:
        sections.append(_explain_blocks(others))
    return _Text("\n".join(sections))


def _explain_frames(frames: list[Any]) -> str:
    from starling._frames.settings import engine_status

    client = open_clients.default()
    if reason := engine_status() or (client and client._session.no_sql_reason):
        return f"Python: everything\n  reason: {reason}"
    from starling._frames import compute

    return compute.explain(frames, client)


def _explain_blocks(collections: list[Any]) -> str:
    """A delayed call may take arrays, as that of `to_zarr(compute=False)` does."""
    are_bags = all(type(collection).__module__.startswith("dask.bag") for collection in collections)
    if are_bags or sys.modules.keys().isdisjoint(("dask.array", "dask_array")):
        return "Python: everything\n  reason: only DataFrames and arrays have native steps"
    from starling._blocks.explain import report

    return report.explain(collections)
