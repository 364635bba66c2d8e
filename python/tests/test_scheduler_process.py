"""`run_on_scheduler`, handlers and scheduler plugins."""

from __future__ import annotations

import os
from typing import Any

import pytest

from starling import Client, StarlingError, get_client
from starling._client.scheduler_process import call_handler


def add_handlers(dask_scheduler: Any) -> None:
    numbers = dask_scheduler.extensions["numbers"] = []

    async def total() -> int:
        return sum(numbers)

    dask_scheduler.handlers.update(add=lambda comm, number: numbers.append(number), total=total)


def test_all_clients_get_the_same_process(client: Client) -> None:
    in_tasks = client.map(lambda _: get_client().run_on_scheduler(os.getpid), range(2))
    assert len({client.run_on_scheduler(os.getpid), *client.gather(in_tasks)}) == 1


def test_handlers_keep_their_state_for_tasks_and_across_a_restart(client: Client) -> None:
    with pytest.raises(StarlingError, match="no handler 'total'"):
        call_handler(client, "total")
    client.run_on_scheduler(add_handlers)
    client.gather(client.map(lambda number: call_handler(get_client(), "add", number=number), range(10)))
    client.restart()
    assert client.run_on_scheduler(lambda dask_scheduler: len(dask_scheduler.workers)) == 2
    assert client.sync(client.scheduler.total) == 45
