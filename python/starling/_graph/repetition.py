"""Decides whether a graph may run again after one of its sources has given other rows.

The scheduler repeats the affected tasks itself until the client has received one of their results. After that they
fail, but `compute` has not returned anything yet, and can start over.
"""

from __future__ import annotations

from typing import Final

from dask.core import flatten

from starling._core.session import Session
from starling._dask_compat.graphs import Graph, Lowered

_APPENDING_PREFIXES: Final = ("to_sql-", "_write_csv-")


def appending_keys(graph: Graph) -> list[str]:
    """The keys of Dask's tasks that may append to a table or a file, and so would double rows if they ran again. The
    client receives their results, which keeps the scheduler from repeating them."""
    return [key for key in graph if type(key) is str and key.startswith(_APPENDING_PREFIXES)]


def can_restart(lowered: Lowered, session: Session) -> bool:
    """False if a new run would append again, or would reuse some results of the failed run beside new ones."""
    found = session.find_all(lowered.graph)
    has_old_outputs = not found.keys().isdisjoint(flatten([lowered.keys]))
    return not appending_keys(lowered.graph) and not has_old_outputs and len(session.usable(found)) == len(found)
