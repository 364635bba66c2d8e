"""Registers the bridge as an ordinary client of Dask's scheduler, since platforms end clusters that have none."""

from __future__ import annotations

import asyncio
import contextlib
import uuid
from typing import Any, Final

from distributed.versions import get_versions

from starling._clusters.takeover.agents.comms import ANSWER_SECONDS, CONNECTION_ERRORS, Route, ask, first_of

_HEARTBEAT_SECONDS: Final = 5.0
_RETRY_SECONDS: Final = 0.5


async def stay_registered(route: Route) -> None:
    """Runs until it is cancelled, and registers again after each loss of the connection."""
    versions = await asyncio.to_thread(get_versions)
    while True:
        with contextlib.suppress(*CONNECTION_ERRORS), contextlib.ExitStack() as stack:
            comm = await route.connect()
            stack.callback(comm.abort)
            # The scheduler may not have noticed yet that the earlier connection is lost, so its id is not used again.
            client = f"Client-starling-{uuid.uuid4()}"
            await ask(comm, {"op": "register-client", "client": client, "reply": False, "versions": versions})
            await first_of(_send_heartbeats(comm), _discard_reports(comm))
        await asyncio.sleep(_RETRY_SECONDS)


async def _send_heartbeats(comm: Any) -> None:
    while True:
        await asyncio.sleep(_HEARTBEAT_SECONDS)
        await comm.write([{"op": "heartbeat-client"}])


async def _discard_reports(comm: Any) -> None:
    # The scheduler answers each heartbeat, so silence means that the connection is lost.
    while True:
        await asyncio.wait_for(comm.read(), ANSWER_SECONDS)
