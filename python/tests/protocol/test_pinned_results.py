"""Results that cannot be pickled."""

from __future__ import annotations

import os
import signal
import threading
import weakref
from collections.abc import Iterator
from pathlib import Path

import pytest
from waiting import TIMEOUT_SECONDS, until

from starling import Client, ProcessEnded, wait

pytestmark = pytest.mark.slow


class Resource:
    def __init__(self, dropped: Path | None = None) -> None:
        self.lock, self.uses = threading.Lock(), 0
        if dropped:
            weakref.finalize(self, dropped.touch)


def use(resource: Resource) -> tuple[int, int]:
    resource.uses += 1
    return os.getpid(), resource.uses


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with Client(n_workers=2, threads_per_worker=2, resources={"gpu": 1}, set_as_default=False) as client:
        yield client


def test_all_dependents_get_the_same_object(client: Client) -> None:
    resource = client.submit(lambda pair: pair[0], client.submit(lambda: (Resource(), 1)))
    others = client.map(abs, range(500))
    uses = client.map(use, [resource] * 90, pure=False)
    uses += client.map(use, [resource] * 10, pure=False, resources={"gpu": 1})
    processes, counts = zip(*client.gather(uses), strict=True)
    assert (len(set(processes)), sorted(counts)) == (1, list(range(1, 101)))
    assert client.gather(others) == list(range(500))


def test_the_object_stays_until_its_future_is_released(client: Client, tmp_path: Path) -> None:
    resource = client.submit(Resource, tmp_path / "dropped")
    client.replicate(resource)
    client.rebalance()
    assert client.submit(use, resource).result()[1] == 1
    assert len(client.who_has(resource)[resource.key]) == 1
    assert not (tmp_path / "dropped").exists()
    resource.release()
    until((tmp_path / "dropped").exists)


def test_a_pinned_result_is_recomputed_after_its_process_dies(client: Client) -> None:
    resource = client.submit(Resource, pure=False)
    process, _ = client.submit(use, resource, pure=False).result()
    os.kill(process, signal.SIGKILL)
    other, uses = client.submit(use, resource, pure=False).result(TIMEOUT_SECONDS)
    assert other != process
    assert uses == 1


def test_a_dependent_that_always_crashes_fails(client: Client) -> None:
    with pytest.raises(ProcessEnded):
        client.submit(lambda _: os._exit(1), client.submit(Resource, pure=False)).result(TIMEOUT_SECONDS)


def test_a_pinned_result_cannot_be_used_in_another_process(client: Client) -> None:
    one, other = client.nthreads()
    here, there = (client.submit(Resource, workers=[worker], pure=False) for worker in (one, other))
    wait([here, there])
    for future in (here, client.submit(use, here, workers=[other]), client.submit(len, [here, there])):
        with pytest.raises(TypeError, match=r"the result of Resource.*lock.*its own process"):
            future.result(TIMEOUT_SECONDS)


def test_run_treats_an_unpicklable_result_as_an_error(client: Client) -> None:
    assert {isinstance(error, TypeError) for error in client.run(Resource, on_error="return").values()} == {True}
