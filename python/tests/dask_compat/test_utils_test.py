"""The stand-in's `distributed.utils_test`. `upstream/check` runs other projects' tests on it."""

from __future__ import annotations

import asyncio
import os
import sys
import traceback

import dask
import pytest

from starling import Client, default_client, get_worker
from starling._testing.clusters import cluster, gen_cluster, gen_test
from starling._testing.helpers import poll_for, popen, raises_with_cause
from starling._testing.tasks import div, varying

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("number", [7])
@gen_cluster(client=True, nthreads=[("", 1), ("127.0.0.1", 2, {"resources": {"x": 1}})], config={"answer": 42})
async def test_gen_cluster_passes_the_nodes_before_the_fixtures(c, s, a, b, number, tmp_path) -> None:
    assert (number, tmp_path.is_dir(), c.scheduler.address) == (7, True, s.address)
    assert await c.nthreads() == {a.address: 1, b.address: 2}
    assert await c.submit(lambda: (get_worker().name, dask.config.get("answer")), resources={"x": 1}) == (1, 42)
    assert await c.submit(varying([KeyError(), 5]), retries=1) == 5
    assert traceback.extract_tb(await c.submit(div, 1, 0).traceback())[-1].name == "div"


@pytest.mark.base
def test_cluster_runs_tasks_in_processes_and_closes_the_clients() -> None:
    with cluster(nworkers=1) as (scheduler, [worker]):
        client = Client(scheduler["address"])
        assert list(client.nthreads()) == [worker["address"]]
        assert client.submit(os.getpid).result() != os.getpid()
    assert client.status == "closed"
    with pytest.raises(ValueError, match="no client"):
        default_client()


def test_a_failure_or_a_hang_fails_the_test() -> None:
    @gen_cluster(nthreads=[])
    async def failing(s) -> None:
        raise KeyError(s.address)

    @gen_test(timeout=0.01)
    async def hanging() -> None:
        await asyncio.Event().wait()

    with pytest.raises(KeyError):
        failing()
    with pytest.raises(TimeoutError, match="in hanging"):
        hanging()
    with pytest.raises(RuntimeError, match="async def"):
        gen_test()(lambda: None)
    with pytest.raises(pytest.fail.Exception):
        poll_for(lambda: False, timeout=0)
    with pytest.raises(pytest.fail.Exception), raises_with_cause(KeyError, None, ValueError, None):
        raise KeyError


def test_popen_ends_its_process() -> None:
    with popen([sys.executable, "-uc", "import time; print(1); time.sleep(600)"], capture_output=True) as process:
        assert process.stdout.readline() == b"1\n"
    assert process.returncode is not None
