"""Options of Dask that could change a result either work or warn."""

from __future__ import annotations

import time
import warnings
from typing import Any

import pytest
from waiting import TIMEOUT_SECONDS

from starling import Client, WorkerPlugin, get_client, worker_client

pytestmark = pytest.mark.own_cluster


@pytest.mark.parametrize(
    "option",
    [
        {"processes": False},
        {"serializers": ["dask", "mine"]},
        {"deserializers": ["msgpack"]},
        {"extensions": {"a": id}},
    ],
)
def test_an_option_of_the_client_warns(client: Client, option: dict[str, Any]) -> None:
    with pytest.warns(UserWarning, match=f"{next(iter(option))}.* has no effect"):
        Client(client.cluster, set_as_default=False, **option).close()


def test_options_that_ask_for_what_happens_anyway_do_not_warn(client: Client) -> None:
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        Client(client.cluster, set_as_default=False, processes=True, serializers=["dask", "pickle"]).close()


def test_calls_for_nannies_warn(client: Client) -> None:
    with pytest.warns(UserWarning, match="no nannies"):
        client.run(int, nanny=True)
    with pytest.warns(UserWarning, match="no nannies"):
        client.get_worker_logs(nanny=True)
    with pytest.warns(UserWarning, match="nanny=True has no effect"):
        client.register_worker_plugin(WorkerPlugin(), nanny=True)


def test_a_default_client_that_was_not_wanted_warns(client: Client) -> None:
    with Client(client.cluster), pytest.warns(UserWarning, match="allow_global=False has no effect"):
        Client.current(allow_global=False)


def test_get_client_follows_its_address(client: Client) -> None:
    address = client.scheduler.address
    with Client(n_workers=0, dashboard_address=None) as default:
        assert get_client(default.scheduler.address) is default
        with get_client(address) as other:
            assert (other.scheduler.address, get_client(address)) == (address, other)


@pytest.mark.slow
@pytest.mark.parametrize("processes", [True, False])
def test_a_task_in_worker_client_may_poll(processes: bool) -> None:
    def poll() -> int:
        with worker_client() as client:
            future = client.submit(abs, -1)
            while not future.done():
                time.sleep(0.01)
        return int(future.result())

    with Client(processes=processes, threads_per_worker=1, dashboard_address=None) as client:
        assert client.submit(poll).result(TIMEOUT_SECONDS) == 1
