"""Speculative execution: which tasks get a second copy when they stall, and what becomes of the copies."""

from __future__ import annotations

import os
import signal
import socket
import threading
import time
from pathlib import Path
from typing import Any

import dask
import dask.bag
import numpy as np
import pandas as pd
import pytest
from fsspec.implementations.dirfs import DirFileSystem
from fsspec.implementations.local import LocalFileSystem
from waiting import is_running, until

from starling import Client, Lock, TaskTimeout
from starling._dask_compat.sources import Repeat, repeat_for
from starling._graph import pipeline

da = pytest.importorskip("dask.array")
xr = pytest.importorskip("xarray")
dd = pytest.importorskip("dask.dataframe")

pytestmark = pytest.mark.own_cluster

FOREVER = 1e6


def processes_of(log: Path) -> list[int]:
    return list(map(int, log.read_text().split())) if log.exists() else []


@pytest.fixture
def act(tmp_path: Path) -> Any:
    """A function whose runs do these things in turn. Each notes its process in the file `log`."""
    log = tmp_path / "log"

    def act(*actions: Any) -> int:
        with log.open("a") as file:
            file.write(f"{os.getpid()}\n")
        run = len(log.read_text().split())
        action = actions[run - 1] if run <= len(actions) else 0
        if action == "raise":
            raise ConnectionError(run)
        if action == "crash":
            os._exit(1)
        if action == "compute":
            end = time.process_time() + 2
            while time.process_time() < end:
                pass
        else:
            time.sleep(action)
        return run

    return act


def submit_after_sibling(client: Client, act: Any, *actions: Any, **options: Any) -> Any:
    def task(*actions: Any) -> Any:
        return actions and act(*actions)

    worker = min(client.nthreads())
    with dask.annotate(speculative=True):
        # They pay for four copies.
        client.gather([client.submit(task, workers=worker, pure=False) for _ in range(128)])
        return client.submit(task, *actions, workers=worker, pure=False, **options)


@pytest.mark.parametrize("actions", [[], [FOREVER], ["raise", "raise"], ["crash"]], ids=str)
def test_a_copy_replaces_a_task_that_stalls(client: Client, act: Any, tmp_path: Path, actions: list[Any]) -> None:
    assert submit_after_sibling(client, act, FOREVER, *actions).result() == 2 + len(actions)
    first, *_, winner = processes_of(tmp_path / "log")
    until(lambda: not is_running(first))
    assert is_running(winner)


def test_the_original_may_win(client: Client, act: Any, tmp_path: Path) -> None:
    def wait_for_copy(*actions: Any) -> int:
        run = act(*actions)
        while len((tmp_path / "log").read_text().split()) < 2:
            time.sleep(0.2)
        return run

    assert submit_after_sibling(client, wait_for_copy, 0, *[FOREVER] * 9).result() == 1
    original, *copies = processes_of(tmp_path / "log")
    until(lambda: not any(map(is_running, copies)))
    assert is_running(original)


@pytest.mark.linux_only
def test_a_copy_that_waits_for_the_original_is_ended(client: Client, act: Any, tmp_path: Path) -> None:
    def locked(*actions: Any) -> int:
        run = act(*actions)
        with Lock("speculation"):
            while (
                len(processes := (tmp_path / "log").read_text().split()) < 2 or Path(f"/proc/{processes[1]}").exists()
            ):
                time.sleep(0.2)
        return run

    assert submit_after_sibling(client, locked, 0).result() == 1


def test_a_process_that_holds_a_result_is_never_killed(client: Client, act: Any, tmp_path: Path) -> None:
    def hold() -> Any:
        return threading.Lock(), os.getpid()

    worker = min(client.nthreads())
    held = client.submit(hold, workers=worker, pure=False)
    process = client.submit(lambda pair: pair[1], held).result()
    assert submit_after_sibling(client, act, 3).result() == 1
    assert processes_of(tmp_path / "log") == [process]


def test_a_task_that_computes_gets_no_copy(client: Client, act: Any, tmp_path: Path) -> None:
    assert submit_after_sibling(client, act, "compute").result() == 1
    assert len(processes_of(tmp_path / "log")) == 1


@pytest.mark.linux_only
@pytest.mark.parametrize("medium", ["socket", "file"])
def test_a_task_that_receives_bytes_gets_no_copy(client: Client, act: Any, tmp_path: Path, medium: str) -> None:
    def receive(*actions: Any) -> int:
        run = act(*actions)
        with (
            socket.create_server(("127.0.0.1", 0)) as server,
            socket.create_connection(server.getsockname()) as sender,
            open("/dev/zero", "rb") as file,
        ):
            receiver, _ = server.accept()
            for _ in range(60):
                time.sleep(0.04)
                if medium == "file":
                    file.read(32 * 1024)
                else:
                    sender.send(b"x")
                    receiver.recv(1)
            receiver.close()
        return run

    assert submit_after_sibling(client, receive, 0).result() == 1
    assert len(processes_of(tmp_path / "log")) == 1


@pytest.mark.slow
def test_copies_stay_a_small_share_of_the_tasks(act: Any, tmp_path: Path) -> None:
    def task(is_slow: bool) -> None:
        if is_slow:
            act(*[1.5] * 99)

    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client, dask.annotate(speculative=True):
        for is_slow in [False] * 20 + [True] * 5:
            client.submit(task, is_slow, pure=False).result()
    assert len(processes_of(tmp_path / "log")) <= 5 + 2


def test_stopping_a_call_ends_both_processes(client: Client, act: Any, tmp_path: Path) -> None:
    future = submit_after_sibling(client, act, *[FOREVER] * 9)
    until(lambda: len(processes_of(tmp_path / "log")) > 1)
    future.cancel()
    client.stop_unneeded_calls()
    until(lambda: not any(map(is_running, processes_of(tmp_path / "log"))))


def test_a_copy_outlives_the_process_of_the_original(client: Client, act: Any, tmp_path: Path) -> None:
    def kill_original(*actions: Any) -> int:
        if (run := act(*actions)) == 2:
            os.kill(int((tmp_path / "log").read_text().split()[0]), signal.SIGKILL)
            act(0, 0, "compute")
        return run

    assert submit_after_sibling(client, kill_original, FOREVER).result() == 2


def test_a_timeout_ends_all_copies(client: Client, act: Any) -> None:
    with pytest.raises(TaskTimeout):
        submit_after_sibling(client, act, *[FOREVER] * 9, task_timeout=3).result()


@pytest.mark.parametrize("count", [200, 3000])
def test_a_read_that_stalls_does_not_hold_an_array(client: Client, act: Any, tmp_path: Path, count: int) -> None:
    class Source:
        shape, ndim, dtype = (count,), 1, np.dtype(int)

        def __getitem__(self, index: tuple[slice]) -> Any:
            if index[0].start == count // 2:
                act(FOREVER)
            return np.arange(count)[index]

    array = da.from_array(Source(), chunks=1, name=False, meta=np.zeros(0, int))
    with dask.annotate(speculative=True):
        assert (2 * array).sum().compute(scheduler=client) == count * (count - 1)
    until(lambda: not is_running(processes_of(tmp_path / "log")[0]))


@pytest.fixture
def count_speculative(client: Client, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Computes a collection as tasks, and returns how many of these may get a copy."""
    pickle_tasks, graphs = pipeline.pickle_tasks, []
    monkeypatch.setattr(pipeline, "pickle_tasks", lambda graph, it: graphs.append(graph) or pickle_tasks(graph, it))

    def count(collection: Any) -> int:
        graphs.clear()
        dask.compute(collection, scheduler=client)
        return sum(len(graph.speculative) for graph in graphs)

    return count


def test_reads_of_arrays_are_speculative_unless_other_code_runs_with_them(
    count_speculative: Any, tmp_path: Path
) -> None:
    class Stored:
        shape, ndim, dtype = (4, 50_000), 2, np.dtype(float)

        def __getitem__(self, index: Any) -> Any:
            return np.ones(self.shape)[index]

        def __setitem__(self, index: Any, block: Any) -> None:
            pass

    xr.Dataset({"v": (("y", "x"), np.ones(Stored.shape))}).to_netcdf(tmp_path / "a.nc")
    array = xr.open_dataset(tmp_path / "a.nc", chunks={"y": 1}).v.data
    own = da.from_array(Stored(), chunks=(1, -1), name=False)
    assert count_speculative(own.max(1)) == 0
    assert count_speculative((own + array).max(1)) == 0
    locked = xr.open_dataset(tmp_path / "a.nc", chunks={"y": 1}, from_array_kwargs={"lock": True})
    assert count_speculative(locked.v.data.max(1)) == 0
    assert count_speculative(np.exp(array[:, ::2] + 1).astype("f4").max(1)) == 4
    assert count_speculative(array.map_blocks(lambda block: block).max(1)) == 0
    assert count_speculative(da.ones(4, chunks=1).sum()) == 0
    with dask.annotate(speculative=True):
        assert count_speculative(da.store(da.ones((4, 50_000), chunks=(1, -1)), Stored(), compute=False)) <= 1
        allowed = array.map_blocks(lambda block: block)
    assert count_speculative(da.store(allowed, Stored(), lock=False, compute=False)) == 4 + 4
    with dask.annotate(speculative=False):
        assert count_speculative(array.max(1)) == 0


def test_reads_of_frames_and_bags_are_speculative_and_writes_are_not(count_speculative: Any, tmp_path: Path) -> None:
    frame = dd.from_pandas(pd.DataFrame({"a": range(8), "b": 1.0, "s": "text"}), 2)
    frame.to_parquet(tmp_path / "parquet", compute_kwargs={"scheduler": "sync"})
    frame.to_csv(tmp_path / "csv", compute_kwargs={"scheduler": "sync"})
    own_sum = dd.Aggregation("own", lambda it: it.sum(), lambda it: it.sum())
    for read in dd.read_parquet(tmp_path / "parquet"), dd.read_csv(tmp_path / "csv/*"):
        assert count_speculative(read[read.a > 1].assign(c=read.b + 1).groupby("s").c.mean()) in (1, 2)
        assert count_speculative(read.map_partitions(lambda partition: partition)) == 0
        assert count_speculative(read.groupby("s").a.agg(own_sum)) == 0
        assert count_speculative(read.to_parquet(tmp_path / "out", compute=False)) == 0
    lines = dask.bag.read_text(str(tmp_path / "csv/*"))
    assert (count_speculative(lines.count()), count_speculative(lines.map(lambda line: line))) == (2, 0)


def test_a_read_of_a_frame_is_speculative_only_for_a_known_source(count_speculative: Any, tmp_path: Path) -> None:
    class OwnFiles(LocalFileSystem):
        pass

    assert repeat_for(OwnFiles()) is Repeat.NOTHING
    data = pd.DataFrame({"a": range(8)})
    data.to_csv(tmp_path / "a.csv")
    data.to_parquet(parquet := str(tmp_path / "a.parquet"))
    cached = {"simplecache": {"cache_storage": str(tmp_path / "cache")}}
    assert count_speculative(dd.read_csv(tmp_path / "a.csv")) == 1
    assert count_speculative(dd.read_parquet(parquet)) == 1
    assert count_speculative(dd.read_parquet(parquet, filesystem="arrow")) == 1
    data.to_json(tmp_path / "a.json", orient="records", lines=True)
    assert count_speculative(dd.read_json(str(tmp_path / "a.json"))) == 1
    (tmp_path / "paths").write_text(f"path\n{tmp_path}/a.csv")
    for unsafe in (
        dd.read_csv(tmp_path / "paths").path.map(pd.read_csv, meta=("path", object)).isna(),
        dd.read_csv(f"simplecache::file://{tmp_path}/a.csv", storage_options=cached),
        dd.read_csv(tmp_path / "a.csv", converters={"a": lambda text: int(text)}),
        dd.read_parquet(f"simplecache::file://{parquet}", storage_options=cached),
        dd.read_parquet(parquet, open_file_options={"open_file_func": lambda path, **_: Path(path).open("rb")}),  # noqa: SIM115
        dask.bag.read_text("/dev/null"),
    ):
        assert count_speculative(unsafe) == 0


def test_a_delayed_call_is_speculative_only_by_annotation(count_speculative: Any) -> None:
    with dask.annotate(speculative=True):
        annotated = dask.delayed(abs)(-1)
    assert count_speculative([annotated, dask.delayed(abs)(-2)]) == 1


@pytest.mark.full_program
def test_the_tasks_that_read_for_the_engine_are_speculative(count_speculative: Any, tmp_path: Path) -> None:
    dd.from_pandas(pd.DataFrame({"a": range(8)}), 2).to_parquet(tmp_path, compute_kwargs={"scheduler": "sync"})
    files = DirFileSystem(str(tmp_path.parent), LocalFileSystem())
    with dask.config.set({"starling.native": "require", "starling.native-min-size": 0}):
        assert count_speculative(dd.read_parquet(tmp_path.name, filesystem=files).a.sum()) == 2
