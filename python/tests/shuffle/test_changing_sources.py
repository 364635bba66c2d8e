"""Exchanges whose sources give other rows when they run again, after a worker was killed."""

from __future__ import annotations

import itertools
import operator
import os
import random
import time
import warnings
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import dask
import fsspec
import numpy as np
import pandas as pd
import pytest
from dask.dataframe.io.csv import _write_csv
from dask.delayed import Delayed
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

from starling import Client, get_task_stream, get_worker, wait
from starling._dask_compat.exchange import exchange_tasks
from starling._dask_compat.graphs import Task, TaskRef
from starling._protocol.fingerprints import of_parts
from starling._sql.arrow_exchange import receive_rows, request_rows, store_rows
from starling.errors import StarlingError
from starling.query import Query

SOURCES, TARGETS, ROWS = 4, 6, 20_000
ALL_ROWS = list(range(SOURCES * ROWS))


class Cluster:
    """Two workers, of which one is killed and replaced."""

    def __init__(self, nodes: Nodes, client: Client) -> None:
        self.nodes, self.client, self.numbers = nodes, client, itertools.count()
        self.victim = ""

    def add_victim(self) -> None:
        self.victim = f"victim-{next(self.numbers)}"
        self.nodes.start_worker(self.victim)
        until(lambda: self.names() == {"survivor", self.victim})

    def kill_victim(self) -> None:
        self.nodes.kill(self.victim)
        until(lambda: self.names() == {"survivor"})

    def names(self) -> set[str]:
        return {worker["name"] for worker in self.client.scheduler_info()["workers"].values()}


@pytest.fixture(scope="module")
def module_cluster(program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    nodes = Nodes(program, tmp_path_factory.mktemp("nodes"))
    try:
        nodes.start_scheduler()
        nodes.start_worker("survivor")
        with nodes.client() as client:
            yield Cluster(nodes, client)
    finally:
        for name in list(nodes.processes):
            nodes.kill(name)


@pytest.fixture
def cluster(module_cluster: Cluster) -> Iterator[Cluster]:
    module_cluster.add_victim()
    yield module_cluster
    if module_cluster.victim in module_cluster.nodes.processes:
        module_cluster.kill_victim()


@pytest.fixture
def caught() -> Iterator[Callable[[], str]]:
    """Gives the texts of the warnings so far."""
    with warnings.catch_warnings(record=True) as records:
        warnings.simplefilter("always")
        yield lambda: "\n".join(str(record.message) for record in records)


def meet(folder: Path, step: str) -> None:
    """Waits until both workers have reached this step."""
    (folder / f"{step}-{get_worker().name}").touch()
    while len(list(folder.glob(f"{step}-*"))) < 2:
        time.sleep(0.01)


def address() -> str:
    return str(get_worker().address)


def write(folder: Path, number: int, is_seeded: bool) -> list[list[int]]:
    meet(folder, "write")
    rows = list(range(number * ROWS, (number + 1) * ROWS))
    random.Random(number if is_seeded else None).shuffle(rows)
    # The parts have the same lengths each time.
    return [rows[target::TARGETS] for target in range(TARGETS)]


def read(folder: Path, pieces: list[list[int]]) -> list[int]:
    meet(folder, "read")
    return list(itertools.chain.from_iterable(pieces))


def pause(folder: Path, rows: Any) -> Any:
    """Lets the first call on each worker pass, and the others once the file `resume` exists."""
    passed = folder / f"passed-{get_worker().name}"
    while passed.exists() and not (folder / "resume").exists():
        (folder / f"paused-{get_worker().name}").touch()
        time.sleep(0.01)
    passed.touch()
    return rows


def shuffle(folder: Path, is_seeded: bool = False) -> tuple[dict[Any, Task], list[Any]]:
    token = dask.base.tokenize(folder)
    writes = [Task((f"draw-{token}", number), write, folder, number, is_seeded) for number in range(SOURCES)]
    graph, bundles = exchange_tasks(f"exchange-{token}", [task.key for task in writes], TARGETS)
    reads = [Task((f"read-{token}", number), read, folder, TaskRef(key)) for number, key in enumerate(bundles)]
    return graph | {task.key: task for task in writes + reads}, [task.key for task in reads]


def kill_halfway(cluster: Cluster, folder: Path, compute: Callable[[], Any]) -> Any:
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(compute)
        try:
            until(lambda: result.done() or len(list(folder.glob("paused-*"))) == 2)
            cluster.kill_victim()
        finally:
            (folder / "resume").touch()
        return result.result(TIMEOUT_SECONDS)


def paused_sum(folder: Path, pieces: list[list[int]]) -> int:
    return pause(folder, sum(map(sum, pieces)))


def paused_sums(folder: Path) -> tuple[dict[Any, Task], list[str]]:
    """A shuffle whose results are so small that the client receives them at once."""
    graph, reads = shuffle(folder)
    sums = [Task(f"sum-{dask.base.tokenize(key)}", paused_sum, *graph.pop(key).args) for key in reads]
    return graph | {task.key: task for task in sums}, [task.key for task in sums]


@pytest.mark.slow
def test_persisted_partitions_are_all_replaced(cluster: Cluster, tmp_path: Path, caught: Callable[[], str]) -> None:
    futures = cluster.client.get(*shuffle(tmp_path), sync=False)
    wait(futures, TIMEOUT_SECONDS)
    cluster.kill_victim()
    assert sorted(cluster.client.submit(sum, futures, []).result(TIMEOUT_SECONDS)) == ALL_ROWS
    until(lambda: "gave a different output when it ran again" in caught())


@pytest.mark.slow
def test_compute_starts_over_after_it_has_received_a_result(
    cluster: Cluster, tmp_path: Path, caught: Callable[[], str]
) -> None:
    sums = kill_halfway(cluster, tmp_path, lambda: cluster.client.get(*paused_sums(tmp_path)))
    assert sum(sums) == sum(ALL_ROWS)
    assert "the computation starts over" in caught()


@pytest.mark.full_program
def test_rows_are_not_appended_twice(cluster: Cluster, tmp_path: Path) -> None:
    graph, appends = paused_sums(tmp_path)
    file = fsspec.open(str(tmp_path / "sums.csv"), "a")
    for key in appends:
        graph[key] = Task(key, _write_csv, Task(None, lambda total: pd.DataFrame([total]), graph[key]), file)
    last = dask.delayed(len)([Delayed(key, {key: graph[key]} | graph) for key in appends])
    with pytest.raises(StarlingError, match="gave a different output"):
        kill_halfway(cluster, tmp_path, lambda: last.compute(scheduler=cluster.client))


@pytest.mark.slow
@pytest.mark.parametrize("is_seeded", [False, pytest.param(True, marks=pytest.mark.full_program)])
def test_a_change_fails_if_the_program_has_seen_a_part(cluster: Cluster, tmp_path: Path, is_seeded: bool) -> None:
    futures = cluster.client.get(*shuffle(tmp_path, is_seeded), sync=False)
    wait(futures, TIMEOUT_SECONDS)
    on_survivor = cluster.client.has_what()[cluster.client.submit(address, workers="survivor", pure=False).result()]
    rows = futures.pop(next(at for at, future in enumerate(futures) if future.key in on_survivor)).result()
    cluster.kill_victim()
    if is_seeded:
        assert sorted(itertools.chain(rows, *cluster.client.gather(futures))) == ALL_ROWS
    else:
        with pytest.raises(StarlingError, match=r"task write.* gave a different output.*already received.*: seed"):
            cluster.client.gather(futures)


def drawn_frame(number: int, folder: Path) -> pd.DataFrame:
    meet(folder, "write")
    return pd.DataFrame({"id": np.arange(ROWS) + number * ROWS, "key": np.random.default_rng().permutation(ROWS)})


@pytest.mark.full_program
def test_a_shuffled_frame_has_each_row_once(cluster: Cluster, tmp_path: Path, caught: Callable[[], str]) -> None:
    import dask.dataframe as dd

    meta = pd.DataFrame({"id": [0], "key": [0]})[:0]
    rows = dd.from_map(drawn_frame, range(SOURCES), folder=tmp_path, meta=meta).shuffle("key", npartitions=TARGETS)
    rows = rows.map_partitions(lambda part: pause(tmp_path, part), meta=meta)
    with dask.config.set({"starling.native": "off"}):
        result = kill_halfway(cluster, tmp_path, lambda: rows.compute(scheduler=cluster.client))
    assert sorted(result.id) == ALL_ROWS
    assert "gave a different output" in caught()


@pytest.mark.full_program
def test_a_persisted_frame_is_replaced_although_its_shuffle_has_many_pieces(
    cluster: Cluster, tmp_path: Path, caught: Callable[[], str], monkeypatch: pytest.MonkeyPatch
) -> None:
    import dask.dataframe as dd

    monkeypatch.setattr("starling._shuffle.frames.planning._PIECES_PER_PARTITION_MAX", 1)
    monkeypatch.setattr("starling._shuffle.frames.planning.choose_width", lambda *_: 2)
    meta = pd.DataFrame({"id": [0], "key": [0]})[:0]
    rows = dd.from_map(drawn_frame, range(SOURCES), folder=tmp_path, meta=meta).shuffle("key", npartitions=TARGETS)
    with dask.config.set({"starling.native": "off", "scheduler": cluster.client}):
        rows = rows.map_partitions(lambda part: meet(tmp_path, "read") or part, meta=meta).persist()
        wait(rows, TIMEOUT_SECONDS)
        cluster.kill_victim()
        assert sorted(rows.id.compute()) == ALL_ROWS
    assert "gave a different output" in caught()


@pytest.mark.full_program
def test_a_shuffle_on_the_engine_has_each_row_once(cluster: Cluster, tmp_path: Path, caught: Callable[[], str]) -> None:
    count = 2_000_000
    for number, ids in enumerate(np.split(np.arange(count), 8)):
        # `to_dask` has to find out whether these integers have NULLs.
        pd.DataFrame({"id": ids}).to_parquet(tmp_path / f"{number}.parquet")
    # An unoptimized program is slow for each partition of a window.
    keyed = f"SELECT id, CAST(random() * 1000 AS BIGINT) AS k FROM '{tmp_path}/*.parquet'"
    rows = cluster.client.sql(f"SELECT id, count(*) OVER (PARTITION BY k) AS n FROM ({keyed})").to_dask()
    wait(rows, TIMEOUT_SECONDS)
    cluster.kill_victim()
    assert np.array_equal(np.sort(rows.id.compute(scheduler=cluster.client)), np.arange(count))
    assert "gave a different output" in caught()


@pytest.mark.full_program
def test_a_query_starts_over_while_its_rows_are_fetched(
    cluster: Cluster, tmp_path: Path, caught: Callable[[], str], monkeypatch: pytest.MonkeyPatch
) -> None:
    count = 200_000
    for number, ids in enumerate(np.split(np.arange(count), 8)):
        pd.DataFrame({"id": ids}).to_parquet(tmp_path / f"{number}.parquet")
    keyed = f"SELECT id, CAST(random() * 1e9 AS BIGINT) AS k FROM '{tmp_path}/*.parquet'"
    # The rows stay on the workers until they are wanted, as for a query of data frames.
    monkeypatch.setattr(Query, "_is_prefetched", property(lambda _: False, lambda *_: None), raising=False)
    query = cluster.client.sql(f"SELECT id, count(*) OVER (PARTITION BY k) AS n FROM ({keyed})")
    until(lambda: "finished" in repr(query))
    # A fetch that is interrupted leaves such receipts.
    receive_rows(request_rows(query._rows))
    cluster.kill_victim()
    assert np.array_equal(np.sort(query.to_arrow(TIMEOUT_SECONDS)["id"]), np.arange(count))
    assert "the computation starts over" in caught()


@pytest.mark.full_program
def test_a_measured_join_on_the_engine_is_repeated(cluster: Cluster, tmp_path: Path, caught: Callable[[], str]) -> None:
    count = 200_000
    for number, ids in enumerate(np.split(np.arange(count), 8)):
        pd.DataFrame({"id": ids}).to_parquet(tmp_path / f"{number}.parquet")
    # With so little memory on one worker, the client waits for the sizes of the join's parts.
    cluster.nodes.start_worker("small", options=("--memory-limit", "10MB"))
    until(lambda: "small" in cluster.names())
    files = f"'{tmp_path}/*.parquet'"
    keyed = f"SELECT id, CAST(floor(random() * {count}) AS BIGINT) AS k FROM {files}"
    with get_task_stream(cluster.client) as tasks:
        join = f"SELECT a.id, b.id AS k FROM ({keyed}) a FULL JOIN {files} b ON a.k = b.id"
        partitions = store_rows(cluster.client, join, {})
    cluster.nodes.kill("small")
    keys = str([record["key"] for record in tasks.data])
    assert ("measure outputs" in keys, "gather_metrics" in keys) == (True, False)
    wait(partitions, TIMEOUT_SECONDS)
    cluster.kill_victim()
    ids = cluster.client.submit(lambda tables: np.concatenate([it["id"].drop_null() for it in tables]), partitions[:])
    assert np.array_equal(np.sort(ids.result(TIMEOUT_SECONDS)), np.arange(count))
    assert "gave a different output" in caught()


def keyed_by_attempt(number: int, folder: Path) -> pd.DataFrame:
    """Each call gives the rows a new key."""
    meet(folder, "write")
    return pd.DataFrame({"id": np.arange(ROWS) + number * ROWS, "key": random.SystemRandom().randrange(10**9)})


@pytest.mark.full_program
def test_a_partitioned_write_keeps_no_files_of_an_earlier_attempt(cluster: Cluster, tmp_path: Path) -> None:
    import dask.dataframe as dd

    (other := tmp_path / "out" / "key=0" / "part.0.parquet").parent.mkdir(parents=True)
    pd.DataFrame({"id": [-1]}).to_parquet(other)
    meta = pd.DataFrame({"id": [0], "key": [0]})[:0]
    rows = dd.from_map(keyed_by_attempt, range(SOURCES), folder=tmp_path, meta=meta).shuffle(["id", "key"])
    rows = rows.map_partitions(lambda part: pause(tmp_path, part), meta=meta)
    write = rows.to_parquet(tmp_path / "out", partition_on="key", write_index=False, compute=False)
    with dask.config.set({"starling.native": "off"}):
        kill_halfway(cluster, tmp_path, lambda: write.compute(scheduler=cluster.client))
    files = list((tmp_path / "out").rglob("*.parquet"))
    assert sorted(pd.concat(map(pd.read_parquet, files)).id) == [-1, *ALL_ROWS]
    folders = list((tmp_path / "out").iterdir())
    assert all(folder.name.startswith("key=") for folder in folders)
    assert not all(map(os.listdir, folders)), "no source has run twice"


def test_harmless_differences_keep_the_fingerprint() -> None:
    numbers = np.arange(1_000)
    frame = pd.DataFrame({"id": numbers, "x": numbers / 4, "small": numbers.astype("f4"), "name": numbers.astype(str)})
    rounded = frame.assign(x=np.nextafter(frame.x, -1), small=np.nextafter(frame.small, np.float32(-1)))
    word = "a word"
    for one, other in [
        (frame, rounded[::-1].reset_index(drop=True)),
        (frame.x.to_numpy(), rounded.x.to_numpy()),
        (frame.small.to_numpy(), rounded.small.to_numpy()),
        ([word, word, {"x": 0.1 + 0.2}, object()], [{"x": 0.3}, object(), word, " ".join(word.split())]),
    ]:
        assert of_parts([None, one]) == of_parts([None, other])


@pytest.mark.parametrize("dtype", ["i8", "f8", "M8[s]", "Int64", "str", "string[pyarrow]", "category"])
def test_rows_that_move_between_parts_change_it(dtype: str) -> None:
    column = pd.Series(np.arange(100)).astype("str" if dtype == "category" else dtype).astype(dtype)
    for convert in (pd.Series.to_frame, operator.methodcaller("rename", "x")):
        assert of_parts([convert(column[:50]), column[50:]]) != of_parts([convert(column[::2]), column[1::2]])
