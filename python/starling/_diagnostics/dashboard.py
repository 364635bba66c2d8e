"""The link to a cluster's dashboard."""

from __future__ import annotations

import os
from typing import Final

from starling._core.session import Session

_TEMPLATE: Final = "{scheme}://{host}:{port}/status"


def link(session: Session) -> str | None:
    """The link, formatted by Dask's `distributed.dashboard.link` setting; `None` without a dashboard."""
    found = None if session.is_over else session.rpc("dashboard")
    if found is None:
        return None
    host, _, port = found["addr"].rpartition(":")
    url = format_link(host, port)
    # The token goes into the fragment, which browsers never send.
    return url if found["token"] is None else f"{url}#token={found['token']}"


def format_link(host: str, port: int | str) -> str:
    """The link to a dashboard at this address, without its token."""
    template = _template()
    try:
        return template.format_map({**os.environ, "scheme": "http", "host": host, "port": port})
    except KeyError as error:
        raise ValueError(f"distributed.dashboard.link is {template!r}: set the environment variable {error}") from None


def _template() -> str:
    try:
        import dask.config
    except ImportError:
        return os.environ.get("DASK_DISTRIBUTED__DASHBOARD__LINK", _TEMPLATE)
    return str(dask.config.get("distributed.dashboard.link", None) or _TEMPLATE)
