"""`run_on_scheduler`, handlers and scheduler plugins."""

from __future__ import annotations

import os
from typing import Any

import pytest
from nodes import Nodes
from waiting import until

from starling import ActorRestarted, Client, KilledWorker, SchedulerPlugin, StarlingError, get_client, wait
from starling._client.scheduler_process import start_handler

pytestmark = pytest.mark.own_cluster


def add_handlers(dask_scheduler: Any) -> None:
    numbers = dask_scheduler.extensions["numbers"] = []

    async def total() -> int:
        return sum(numbers)

    dask_scheduler.handlers.update(add=lambda comm, number: numbers.append(number), total=total)


class Recorder(SchedulerPlugin):
    name = "recorder"

    async def start(self, scheduler: Any) -> None:
        self.seen: list[Any] = []

    def add_worker(self, scheduler: Any, worker: str) -> None:
        self.seen.append(("added", worker))

    async def remove_worker(self, scheduler: Any, worker: str, **kwargs: Any) -> None:
        self.seen.append(("removed", worker))

    def transition(self, key: Any, start: str, finish: str, *args: Any, **kwargs: Any) -> None:
        self.seen.append((key.split("-")[0], finish))
        raise ValueError("this does not stop the plugin")

    def log_event(self, topic: str, msg: Any) -> None:
        self.seen.append((topic, msg))


def seen(client: Client) -> Any:
    return client.run_on_scheduler(lambda dask_scheduler: dask_scheduler.plugins["recorder"].seen)


def test_all_clients_get_the_same_process(client: Client) -> None:
    in_tasks = client.map(lambda _: get_client().run_on_scheduler(os.getpid), range(2))
    assert len({client.run_on_scheduler(os.getpid), *client.gather(in_tasks)}) == 1


def test_handlers_keep_their_state_for_tasks_and_across_a_restart(client: Client) -> None:
    with pytest.raises(StarlingError, match="no handler 'total'"):
        start_handler(client, "total").result()
    client.run_on_scheduler(add_handlers)
    client.gather(client.map(lambda number: start_handler(get_client(), "add", number=number).result(), range(10)))
    client.restart()
    assert client.run_on_scheduler(lambda dask_scheduler: len(dask_scheduler.workers)) == 2
    assert client.sync(client.scheduler.total) == 45


def test_a_plugin_observes_and_survives_its_process(nodes: Nodes) -> None:
    nodes.start_worker("a")
    with nodes.client() as client:
        client.register_plugin(Recorder())
        wait(client.map(divmod, [1, 1, 1], [0, 1, 2]))
        client.register_plugin(Recorder(), idempotent=True)
        assert sorted(finish for label, finish in seen(client) if label == "divmod") == ["erred", "memory", "memory"]
        client.log_event("news", {"n": 1})
        until(lambda: ("news", {"n": 1}) in seen(client))
        with pytest.raises(KilledWorker):
            client.run_on_scheduler(os._exit, 1)
        with pytest.raises(ActorRestarted):
            seen(client)
        assert ("news", {"n": 1}) not in seen(client)
        before = client.nthreads()
        nodes.start_worker("b")
        client.wait_for_workers(2)
        (new,) = client.nthreads().keys() - before.keys()
        until(lambda: ("added", new) in seen(client))
        nodes.kill("b")
        until(lambda: ("removed", new) in seen(client))
        client.unregister_scheduler_plugin("recorder")
        with pytest.raises(ValueError, match="no scheduler plugin"):
            client.unregister_scheduler_plugin("recorder")


def test_an_unsupported_hook_is_reported(client: Client) -> None:
    plugin = type("Graphs", (SchedulerPlugin,), {"update_graph": print})()
    with pytest.warns(UserWarning, match="update_graph will not be called"):
        client.register_scheduler_plugin(plugin)
