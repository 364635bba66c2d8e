"""Worker and scheduler addresses, and the client methods that use them."""

from __future__ import annotations

import socket
import sys
import time
from pathlib import Path
from typing import Any
from urllib.parse import urlparse

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

from starling import Client, get_client, get_worker, wait
from starling._core import addresses as address_forms


def worker_address() -> str:
    return get_worker().address


def test_nodes_listen_at_their_addresses(client: Client) -> None:
    info = client.scheduler_info()
    urls = [urlparse(address) for address in (info["address"], *info["workers"])]
    assert {(url.scheme, url.hostname) for url in urls} == {("tcp", "127.0.0.1")}
    assert len({url.port for url in urls}) == 3
    for url in urls:
        socket.create_connection((url.hostname, url.port)).close()


def test_each_form_names_the_same_worker(client: Client) -> None:
    for address, worker in client.scheduler_info()["workers"].items():
        endpoint = urlparse(address).netloc
        for name in (address, endpoint, f"tcp://{endpoint}", worker["name"], worker["id"], worker["id"][:8]):
            assert client.submit(worker_address, workers=name, pure=False).result(TIMEOUT_SECONDS) == address
            assert client.run_once(worker_address, workers=[name]) == {name: address}
            assert list(client.who_has(client.scatter(name, workers=name)).values()) == [(address,)]
            assert client.nthreads([name]) == {address: 1}
    assert client.submit(worker_address, workers="127.0.0.1").result(TIMEOUT_SECONDS) in client.nthreads(["127.0.0.1"])


def test_results_and_tasks_are_listed_by_address(client: Client) -> None:
    first, second = client.nthreads()
    finished, busy = client.submit(bytes, 50_000, workers=first), client.submit(time.sleep, 600, workers=second)
    wait(finished)
    assert client.has_what() == {first: (finished.key,), second: ()}
    assert client.sync(client.scheduler.who_has, keys=[finished.key, "other"]) == {finished.key: [first], "other": []}
    assert 50_000 < client.nbytes(summary=False)[finished.key] == client.nbytes()["bytes"] < 51_000
    until(lambda: client.processing() == {first: (), second: (busy.key,)})
    busy.cancel()


def test_a_task_connects_by_address_without_the_secret(nodes: Nodes, tmp_path: Path) -> None:
    def nested(address: str) -> Any:
        with Client(address, security=None) as task_client:
            result = task_client.submit(abs, -1).result()
        return result, task_client.status, get_client().status

    nodes.start_worker("first")
    with nodes.client() as client:
        address = client.scheduler.address
        assert address == f"tcp://127.0.0.1:{nodes.address.rpartition('/')[2]}"
        for form in (address, address.replace("tcp://127.0.0.1", "localhost"), nodes.address):
            assert client.submit(nested, form).result(TIMEOUT_SECONDS) == (1, "closed", "running")
        client.write_scheduler_file(tmp_path / "written.json")
    with Client(scheduler_file=tmp_path / "written.json", secret_file=str(nodes.secret)) as client:
        (worker,) = client.nthreads()
        nodes.start_worker("next")
        client.wait_for_workers(2)
        assert client.retire_workers([worker])[worker]["name"] == "first"


def test_a_worker_without_a_port_uses_its_host_name(nodes: Nodes) -> None:
    options = ["--no-listen", "--threads", "3", "--resources", "gpu=2", "--python", sys.executable]
    nodes.start("hidden", ["--role", "worker", "--join", nodes.address, *options])
    with nodes.client() as client:
        worker = client.submit(get_worker).result(TIMEOUT_SECONDS)
        assert (worker.ip, urlparse(worker.address).port) == (socket.gethostname(), None)
        assert (worker.state.nthreads, worker.state.total_resources) == (3, {"gpu": 2})
        assert client.run_once(worker_address) == {worker.address: worker.address}


def test_another_protocol_and_certificates_are_rejected() -> None:
    with pytest.raises(ValueError, match="give tcp://"):
        Client("ucx://127.0.0.1:0")
    with pytest.raises(TypeError, match="secret_file"):
        Client(security={"tls_ca_file": "ca.pem"})


def test_the_clients_of_tasks_have_keys_of_their_own(client: Client) -> None:
    def nested(address: str) -> Any:
        one, other = Client(address), Client(address)
        futures = [
            task_client.submit(abs, number, key="x") for number, task_client in enumerate([one, other, one, other])
        ]
        return one.gather(futures), futures[0].key

    assert client.submit(nested, client.scheduler.address).result(TIMEOUT_SECONDS) == ([0, 1, 0, 1], "x")


def test_a_short_number_is_only_a_name() -> None:
    workers = [{"name": "0", "host": "vm", "id": "2468135790ab", "address": "tcp://vm:1/2468135790ab"}]
    assert address_forms.select(workers, "2") == address_forms.select(workers, "2468135") == []
    assert address_forms.select(workers, "0") == address_forms.select(workers, "24681357") == workers


def test_a_name_takes_precedence_over_an_id_prefix() -> None:
    ids = {"a": "bc6b", "b": "9f1e"}
    workers = [{"name": name, "host": "vm", "id": it, "address": f"tcp://vm:1/{it}"} for name, it in ids.items()]
    assert address_forms.select(workers, "b") == workers[1:]
    assert address_forms.select(workers, "bc") == workers[:1]
    assert address_forms.select(workers, "vm") == workers
