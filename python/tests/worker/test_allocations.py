"""Tasks with devices and cores. The devices are only declared: no test needs a GPU."""

from __future__ import annotations

import functools
import os
import re
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from nodes import Nodes
from waiting import is_running, until

from starling import Client, LocalCluster, StarlingError, get_client, get_devices, wait

pytestmark = pytest.mark.full_program

GPU = {"GPU": 1}
HALF = {"GPU": 0.5}
VARIABLES = ("CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES")


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    options = {"devices": "auto", "env": {"CUDA_VISIBLE_DEVICES": "3,5"}, "dashboard_address": None}
    with Client(n_workers=1, threads_per_worker=4, **options) as client:
        yield client


def variables() -> list[str]:
    return [os.environ[name] for name in VARIABLES]


def thread_count() -> int:
    return int(os.environ["OMP_NUM_THREADS"])


def occupy(folder: Path, name: str) -> str:
    """Runs until the test removes the file that it creates."""
    (folder / name).touch()
    until(lambda: not (folder / name).exists())
    return ",".join(get_devices())


def test_a_task_sees_exactly_its_devices(client: Client) -> None:
    def seen(resources: dict[str, int] | None) -> Any:
        return client.submit(variables, resources=resources, pure=False).result()

    is_amd = os.path.exists("/dev/kfd") and not os.path.exists("/proc/driver/nvidia")
    for resources, ids, positions in [(GPU, "3", "0"), ({"GPU": 2}, "3,5", "0,1"), (None, "", "")]:
        assert seen(resources) == [positions if is_amd else ids, ids, positions]
    assert list(client.run(get_devices).values()) == [[]]
    (worker,) = client.scheduler_info()["workers"].values()
    assert (worker["devices"], worker["resources"]) == (["3", "5"], {"GPU": 2})


def test_a_mixed_load_overcommits_nothing_and_reuses_processes(client: Client) -> None:
    def record() -> tuple[float, float, int, tuple[str, ...], int]:
        start = time.monotonic()
        time.sleep(0.002)
        return start, time.monotonic(), os.getpid(), tuple(get_devices()), thread_count()

    requests = [(0, None), (0.5, None), (1, None), (0, None), (0.5, None), (0, 3)] * 10
    futures = [client.submit(record, resources={"GPU": n} if n else {}, cores=c, pure=False) for n, c in requests]
    runs = list(zip(requests, client.gather(futures), strict=True))
    for (amount, cores), (start, _, _, devices, threads) in runs:
        assert (len(devices), threads) == (amount > 0, cores or 1)
        running = [(request, run[3]) for request, run in runs if run[0] <= start < run[1]]
        assert sum(request[1] or 1 for request, _ in running) <= 4
        assert all(sum(request[0] for request, ids in running if device in ids) <= 1 for device in devices)
    processes = {run[2] for _, run in runs}
    assert len({run[2:] for _, run in runs}) == len(processes) < len(runs) / 2
    until(lambda: sum(map(is_running, processes)) <= 8)


def test_a_device_is_free_after_a_cancellation_a_crash_and_a_retry(client: Client, tmp_path: Path) -> None:
    def fail_twice() -> list[str]:
        attempt = len(list(tmp_path.glob("attempt*")))
        (tmp_path / f"attempt{attempt}").touch()
        if attempt == 0:
            os._exit(1)
        assert attempt > 1
        return get_devices()

    cancelled, holder = (client.submit(occupy, tmp_path, name, resources=GPU) for name in "ab")
    until(lambda: (tmp_path / "a").exists() and (tmp_path / "b").exists())
    waiting = client.submit(fail_twice, resources=GPU, retries=1)
    cancelled.cancel()
    client.stop_unneeded_calls()
    (device,) = waiting.result()
    (tmp_path / "b").unlink()
    assert {device, holder.result()} == {"3", "5"}


def test_three_thirds_share_a_device(client: Client, tmp_path: Path) -> None:
    futures = [client.submit(occupy, tmp_path, name, resources={"GPU": 1 / 3}) for name in "abc"]
    until(lambda: len(list(tmp_path.iterdir())) == 3)
    for name in "abc":
        (tmp_path / name).unlink()
    assert len(set(client.gather(futures))) == 1


def test_a_waiting_task_keeps_its_device_and_releases_its_cores(client: Client) -> None:
    def parent() -> list[list[str]]:
        return [get_devices(), get_client().submit(get_devices, resources=HALF, cores=4, pure=False).result()]

    assert sorted(client.submit(parent, resources=GPU, cores=4).result()) == [["3"], ["5"]]


def test_actors_get_different_devices(client: Client) -> None:
    class Model:
        def devices(self) -> list[str]:
            return get_devices()

    actors = [client.submit(Model, actor=True, resources=GPU).result() for _ in range(2)]
    assert sorted(actor.devices().result() for actor in actors) == [["3"], ["5"]]


def test_the_dependents_of_a_pinned_result_get_its_device(client: Client) -> None:
    handle = client.submit(lambda: (each for each in get_devices()), resources=GPU)
    with pytest.raises(StarlingError, match="takes 2 GPU, but an input cannot be pickled"):
        client.submit(list, handle, resources={"GPU": 2}).result()
    made_on, runs_on = client.submit(lambda ids: (list(ids), get_devices()), handle, resources=GPU).result()
    assert made_on == runs_on != []


def test_cores_go_to_a_function_that_accepts_them(client: Client) -> None:
    def named(cores: int = 0) -> tuple[int, int]:
        return cores, thread_count()

    @functools.wraps(thread_count)
    def decorated(**kwargs: int) -> tuple[int, int]:
        return kwargs["cores"], thread_count()

    functions: list[Callable[..., Any]] = [named, decorated, lambda: (0, thread_count())]
    assert client.gather([client.submit(each, cores=3) for each in functions]) == [(3, 1), (3, 1), (0, 3)]
    assert client.submit(named, cores=7, task_cores=3).result() == (7, 3)
    assert client.gather(client.map(lambda _: thread_count(), range(2), cores=3)) == [3, 3]
    assert client.get_executor(cores=3).submit(named).result() == (0, 3)
    for cores in (0, 1.5, "4", True):
        with pytest.raises(ValueError, match="give an integer of at least 1"):
            client.submit(thread_count, cores=cores)


def test_annotations_survive_fusion(client: Client) -> None:
    # Each process of the cluster imports this module.
    import dask
    import dask.array as da
    import dask.bag as db
    import numpy as np

    def mark(block: Any) -> Any:
        return block + 10 * len(get_devices()) + thread_count()

    array, bag = da.zeros(4, chunks=2), db.from_sequence([0, 0], npartitions=2)
    with dask.annotate(resources=GPU):
        on_device = [array.map_blocks(mark, meta=np.zeros(0)), bag.map(mark), dask.delayed(mark)(0)]
    with dask.annotate(cores=3):
        on_cores = da.zeros(4, chunks=1).map_blocks(mark, meta=np.zeros(0))
    totals = [(on_device[0] + 1)[::-1].sum(), on_device[1].map(abs).sum(), on_device[2], (on_cores * 2)[::-1].sum()]
    assert [total.compute() for total in totals] == [48, 22, 11, 24]
    assert client.gather(client.compute(totals)) == [48, 22, 11, 24]
    persisted = client.persist(array.map_blocks(mark, meta=np.zeros(0)), cores=3)
    wait(persisted)
    assert persisted.sum().compute() == 12


def annotated_bag() -> Any:
    import dask
    import dask.bag as db

    bag = db.from_sequence([0])
    with dask.annotate(resources=GPU):
        return bag.map(lambda _: len(get_devices()))


@pytest.mark.parametrize("devices", [[], [0]])
def test_an_annotation_does_not_wait_for_devices_that_no_worker_will_declare(devices: list[int]) -> None:
    with LocalCluster(0, 1, devices=devices, dashboard_address=None) as cluster, cluster.get_client() as client:
        future = client.compute(annotated_bag().sum())
        cluster.scale(1)
        assert future.result() == len(devices)


def test_an_annotation_warns_before_unknown_workers_join(nodes: Nodes) -> None:
    with nodes.client() as client, client.as_current(), pytest.warns(UserWarning, match="wait_for_workers"):
        client.compute(annotated_bag().sum())


def test_local_workers_divide_the_devices() -> None:
    def devices() -> list[list[str]]:
        return sorted(worker["devices"] for worker in client.scheduler_info()["workers"].values())

    with LocalCluster(2, 1, devices=[0, 1, 2], dashboard_address=None) as cluster, cluster.get_client() as client:
        assert devices() == [["0", "1"], ["2"]]
        cluster.scale(3)
        until(lambda: devices() == [[], ["0", "1"], ["2"]])


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"devices": [0], "env": {"CUDA_VISIBLE_DEVICES": "1"}}, "not among those that CUDA_VISIBLE_DEVICES grants"),
        ({"devices": [0], "resources": {"gpu": 1}}, "gpu=1 conflicts with the devices"),
        ({"devices": [0], "processes": False}, "threads share their devices"),
        ({"devices": 2}, "a list of indices"),
    ],
)
def test_invalid_devices_are_refused(options: dict[str, Any], message: str) -> None:
    with pytest.raises((StarlingError, TypeError, ValueError), match=message):
        LocalCluster(dashboard_address=None, **options)


def test_preloads_see_the_device_and_other_workers_only_count(nodes: Nodes, tmp_path: Path) -> None:
    (script := tmp_path / "early.py").write_text("import os\nos.environ['EARLY'] = os.environ['ROCR_VISIBLE_DEVICES']")
    python = ["--python", sys.executable]
    nodes.start_worker("declares", options=[*python, "--devices", "GPU-1a2b", "--preload", str(script)])
    nodes.start_worker("counts", options=[*python, "--resources", "GPU=1"])
    with nodes.client() as client:
        early = client.submit(os.getenv, "EARLY", resources=GPU, workers="declares")
        counted = client.submit(os.getenv, VARIABLES[0], resources=GPU, workers="counts")
        assert client.gather([early, counted]) == ["GPU-1a2b", os.getenv(VARIABLES[0])]


def test_nworkers_divides_the_devices_and_unmet_requests_are_explained(nodes: Nodes) -> None:
    nodes.start_worker("host", options=["--python", sys.executable, "--devices", "0,1,2", "--nworkers", "2"])
    with nodes.client() as client:
        client.wait_for_workers(2)
        workers = {worker["name"]: worker["devices"] for worker in client.scheduler_info()["workers"].values()}
        assert workers == {"host-1": ["0", "1"], "host-2": ["2"]}
        futures = [client.submit(abs, -1, resources={"GPU": 3}), client.submit(abs, -2, cores=5)]

        def explanations() -> str:
            jobs = re.findall(r"\d{5,}", nodes.run("jobs"))
            return "".join(nodes.run("explain", f"{job}.{index}") for job in jobs for index in range(4))

        messages = ("has 2 of the resource GPU, and the task takes 3", "has 1 threads, and the task takes 5 cores")
        until(lambda: all(map(explanations().__contains__, messages)))
        client.cancel(futures)
    # The supervisor stops its workers, which have no results to hand over once the client has left.
    nodes.processes["host"].terminate()
    nodes.processes["host"].wait()
