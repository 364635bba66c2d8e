"""The state of a takeover, as the bridge reports it to its client."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple


class TakeoverStatus(NamedTuple):
    """Each line of the bridge replaces some fields. Most come from `agents/scheduler_agent.py`."""

    no_dask: str | None = None
    """Why no scheduler of Dask has ever answered."""
    failure: str | None = None
    ended: str | None = None
    """The reason with which Dask's scheduler has closed for good."""
    secret: str | None = None
    dashboard_token: str = ""
    is_ready: bool = False
    wanted: Sequence[str] = ()
    """The files that the bridge should upload."""
    chunks: int = 0
    """Grows while files are transferred."""
    joined: int = 0
    pending: Sequence[str] = ()
    """The names of Dask's workers whose node is still expected."""
    problems: Sequence[str] = ()
    worker_names: Mapping[str, str] = {}
    """By the address of Dask's worker, unless that is its name."""
