"""Task fusion: chains of graph tasks that run as a single task."""

from __future__ import annotations

import functools
import os
import random
import sys
import threading
import time
from pathlib import Path
from typing import Any

import dask
import numpy as np
import pandas as pd
import pytest
from dask._task_spec import Alias, Task, TaskRef
from submitted import on_submit

from starling import Client, TaskTimeout, get_worker
from starling._dask_compat.releases import version_of
from starling._graph.fusion import find_groups

pytestmark = pytest.mark.own_cluster

da = pytest.importorskip("dask.array")

SEEDS = range(int(os.environ.get("FUSION_SEEDS", "4")))


@pytest.fixture
def calls(client: Client, monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The calls that the client submits from now on."""
    found: list[bytes] = []
    on_submit(client, monkeypatch, found.append)
    return found


def run_chain(client: Client, first: Any, *others: Any, **options: Any) -> Any:
    graph = {("step", at + 1): (function, ("step", at)) for at, function in enumerate(others)}
    return client.get({("step", 0): (first,), **graph}, ("step", len(others)), **options)


def increment(block: Any) -> Any:
    block += 1
    return block


def test_a_chain_is_one_task(client: Client, calls: list[bytes]) -> None:
    assert (run_chain(client, int, increment, increment), len(calls)) == (2, 1)


def failing(path: Path, times: int, fail: Any = None) -> Any:
    """A step that fails at first. The size of the file is the number of its runs."""

    def step(value: int = 0) -> int:
        with path.open("a") as file:
            file.write(".")
        if path.stat().st_size <= times:
            (fail or (lambda: 1 / 0))()
        return value + 1

    return step


def sleep_for(seconds: float, value: int = 0) -> int:
    time.sleep(seconds)
    return value + 1


class FailingSource:
    """Its reads are known steps, which may share a task with an unknown function."""

    def __init__(self, step: Any) -> None:
        self.step = step

    def __getitem__(self, value: int) -> int:
        return int(self.step(value))


def test_each_step_has_all_the_retries(client: Client, calls: list[bytes], tmp_path: Path) -> None:
    graph = {
        ("step", 0): (da.core.getter, FailingSource(failing(tmp_path / "a", 2)), 0, False),
        ("step", 1): (failing(tmp_path / "b", 2), ("step", 0)),
        ("step", 2): (da.core.getter, FailingSource(failing(tmp_path / "c", 2)), ("step", 1), False),
    }
    assert (client.get(graph, ("step", 2), retries=2), len(calls)) == (3, 1)


@pytest.mark.slow
@pytest.mark.parametrize("between", ["nothing", "branches", "reduction"])
def test_the_retry_of_a_function_repeats_no_other_function(client: Client, tmp_path: Path, between: str) -> None:
    def count(block: Any) -> Any:
        failing(tmp_path / "counted", 0)()
        return block

    def fail_once(block: Any) -> Any:
        failing(tmp_path / str(block.max()), 1)()
        return block

    blocks = da.from_array(np.arange(80_000.0).reshape(4, -1), (1, -1))
    blocks = blocks.map_blocks(count, meta=blocks._meta)
    if between == "branches":
        blocks = blocks[:, 1:] + blocks[:, :-1]
    elif between == "reduction":
        blocks = blocks + blocks.min(1, keepdims=True)
    total = blocks.map_blocks(fail_once, meta=blocks._meta).sum()
    client.compute(total, retries=1, optimize_graph=between != "nothing").result()
    assert (tmp_path / "counted").read_text() == "...."


@pytest.mark.slow
@pytest.mark.parametrize("is_blocking", [True, False])
def test_the_retry_of_a_frames_function_repeats_no_other(client: Client, tmp_path: Path, is_blocking: bool) -> None:
    def step(frame: Any, name: str, failures: int) -> Any:
        failing(tmp_path / f"{name}-{frame.index[0]}", failures)()
        return frame

    rows = pytest.importorskip("dask.dataframe").from_pandas(pd.DataFrame({"v": range(4)}), 2)
    rows = rows.map_partitions(step, "first", 0, meta=rows._meta).map_partitions(step, "second", 1, meta=rows._meta)
    result = rows.compute(scheduler=client, retries=1) if is_blocking else client.compute(rows, retries=1).result()
    assert list(result.v) == [0, 1, 2, 3]
    # Earlier releases may fuse the two themselves.
    if version_of("dask") >= (2026, 11):
        assert [file.read_text() for file in tmp_path.glob("first-*")] == [".", "."]


def test_no_step_has_more_retries(client: Client, tmp_path: Path) -> None:
    with pytest.raises(ZeroDivisionError):
        run_chain(client, failing(tmp_path / "a", 1), failing(tmp_path / "b", 3), increment, retries=2)
    assert (tmp_path / "b").read_text() == "..."


def test_each_step_has_the_whole_timeout(client: Client, calls: list[bytes]) -> None:
    steps = [functools.partial(sleep_for, 0.3)] * 14
    assert (run_chain(client, *steps, task_timeout=3), len(calls)) == (14, 1)


def test_timeouts_use_the_retries_of_their_step(client: Client, tmp_path: Path) -> None:
    steps = [failing(tmp_path / name, 1, lambda: time.sleep(1e6)) for name in "abc"]
    assert run_chain(client, *steps[:2], task_timeout=3, retries=1) == 2
    with pytest.raises(TaskTimeout):
        run_chain(client, int, steps[2], task_timeout=3)


def test_the_tasks_of_a_template_count_their_steps(client: Client, calls: list[bytes], tmp_path: Path) -> None:
    def flaky(name: str, value: int) -> int:
        return failing(tmp_path / name, 1)(value) - 1 if value == 299 else value

    source = FailingSource(functools.partial(flaky, "first"))
    graph: dict[Any, Any] = {("a", at): (da.core.getter, source, at, False) for at in range(300)}
    graph |= {("b", at): (flaky, "second", ("a", at)) for at in range(300)}
    assert client.get(graph, [("b", at) for at in range(300)], retries=1) == list(range(300))
    assert len(calls) == 301


def test_steps_are_fused_only_if_their_annotations_are_equal(client: Client, calls: list[bytes]) -> None:
    blocks = da.zeros(1)
    for retries in 1, 1, 2, 2:
        with dask.annotate(retries=retries):
            blocks = blocks + 1
    assert client.get(blocks.dask, blocks.__dask_keys__()) == [4]
    assert len(calls) == 3


def test_dasks_setting_disables_fusion(client: Client, calls: list[bytes]) -> None:
    with dask.config.set({"optimization.fuse.active": False}):
        assert (run_chain(client, int, increment), len(calls)) == (1, 2)


def test_annotated_steps_run_on_their_workers(client: Client) -> None:
    visited = da.zeros(0, dtype=object, chunks=-1)
    for address in (addresses := list(client.nthreads())):
        with dask.annotate(workers=[address]):
            visited = visited.map_blocks(lambda block: np.append(block, get_worker().address), meta=visited._meta)
    assert list(visited.compute(scheduler=client, optimize_graph=False)) == addresses


@pytest.mark.parametrize("wrap", [lambda it: it, np.transpose, lambda it: it[:1], lambda it: it[:, ::2], memoryview])
def test_a_step_does_not_change_what_its_process_keeps(client: Client, wrap: Any) -> None:
    def load() -> Any:
        return np.asarray(wrap(sys.__dict__.setdefault("cached", np.zeros((100, 100)))))

    assert run_chain(client, load, increment, lambda block: (block.min(), load().max())) == (1, 0)


@pytest.mark.parametrize("is_future", [False, True])
def test_steps_share_no_argument(client: Client, is_future: bool) -> None:
    seen = client.scatter([[0]])[0] if is_future else [0]
    step = functools.partial(lambda seen, *_: seen.append(1) or len(seen), seen)
    assert run_chain(client, step, step) == 2


@pytest.mark.parametrize("wrap", [np.asarray, pd.DataFrame])
def test_a_new_block_is_not_copied(client: Client, wrap: Any) -> None:
    def make() -> Any:
        block = wrap(np.ones((100, 100)))
        return block, np.asarray(block).ctypes.data

    assert run_chain(client, make, lambda made: np.asarray(made[0]).ctypes.data == made[1])


def test_a_step_may_return_an_unpicklable_value(client: Client) -> None:
    assert run_chain(client, threading.Lock, lambda lock: lock.acquire())


def test_a_traceback_shows_only_the_step(client: Client) -> None:
    with pytest.raises(TypeError) as raised:
        run_chain(client, str, increment)
    assert raised.traceback[-1].name == "increment"
    assert not any("fused_steps" in str(entry.path) for entry in raised.traceback)


@pytest.mark.parametrize(("threads", "source", "expected"), [(2, [], 16), (3, [], 0), (2, ["persisted"], 0)])
def test_branches_fuse_only_if_no_thread_idles_and_no_data_moves(threads: int, source: Any, expected: int) -> None:
    inputs = {("leaf", at): source for at in range(32)}
    inputs |= {("sum", at): [("leaf", at), ("leaf", at + 16)] for at in range(16)}
    assert len(find_groups(inputs, set(inputs), (), lambda: threads)) == expected


def test_a_wide_reduction_has_no_tasks_for_its_leaves(
    client: Client, calls: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("starling._os.cpu_count", lambda: 1)
    assert da.arange(128, chunks=2).sum(split_every=4).compute(scheduler=client) == 127 * 64
    assert len(calls) <= 16 + 4 + 2


class Logged:
    """An array that logs each finished access to a row. The first access to two rows fails."""

    shape = (128, 4)
    dtype = np.dtype(float)
    ndim = 2

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def access(self, row: int) -> Any:
        failing(self.folder / str(row), int(row in (1, 2)))()
        with (self.folder / "log").open("a") as log:
            log.write(f"{row}\n")
        return np.ones((1, 4))


class LoggedSource(Logged):
    def __getitem__(self, index: Any) -> Any:
        return self.access(index[0].start)


class LoggedTarget(Logged):
    def __setitem__(self, index: Any, block: Any) -> None:
        self.access(index[0].start)

    def __getitem__(self, index: Any) -> Any:
        return np.ones((1, 4))


@pytest.mark.parametrize("kind", ["function", "source", "store first", "store last"])
def test_the_retry_of_a_block_repeats_no_effect_of_another(
    client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr("starling._os.cpu_count", lambda: 1)
    ones = da.ones(Logged.shape, chunks=(1, 4))
    if kind == "function":
        array = ones.map_blocks(lambda _, block_id: Logged(tmp_path).access(block_id[0]), meta=ones._meta)
    elif kind == "source":
        array = da.from_array(LoggedSource(tmp_path), (1, 4), name=False, meta=ones._meta, inline_array=True)
    else:
        stored = da.store(ones, LoggedTarget(tmp_path), lock=False, compute=False, return_stored=True)
        # Dask 2025.1 returns a tuple even for one array.
        if isinstance(stored, tuple):
            (stored,) = stored
        parts = [stored, da.zeros_like(ones)]
        array = da.concatenate(parts if kind == "store first" else parts[::-1])
    with dask.config.set({"starling.native-min-size": 0} if kind == "source" else {}):
        assert list(array.sum(0, split_every=4).compute(scheduler=client, retries=1)) == [128] * 4
    assert sorted(map(int, (tmp_path / "log").read_text().split())) == list(range(128))


def mix(number: int, crash: Path | None, *blocks: Any) -> Any:
    """Adds its inputs up, and overwrites them. With `crash`, it ends its process the first time."""
    total = sum(blocks, np.full(300_000, number)) % 1009
    for block in blocks:
        block[::97] = -1
    if crash is not None and not crash.exists():
        crash.touch()
        os._exit(1)
    return total


@pytest.mark.parametrize("seed", SEEDS)
def test_random_graphs_survive_crashes_and_tasks_that_overwrite(client: Client, tmp_path: Path, seed: int) -> None:
    rng, graph, expected = random.Random(seed), dict[Any, Any](), list[int]()
    for at in range(40):
        sources = [at - 1] if at and rng.random() < 0.6 else rng.sample(range(at), min(at, rng.randrange(4)))
        inputs = [TaskRef((rng.choice(["mix", "alias"]), source)) for source in sources]
        graph["mix", at] = Task(("mix", at), mix, at, tmp_path / "crash" if at == 39 - seed % 4 else None, *inputs)
        graph["alias", at] = Alias(("alias", at), ("mix", at))
        expected.append((at + sum(expected[source] for source in sources)) % 1009)
    wanted = [39, *rng.sample(range(39), 4)]
    blocks = client.get(graph, [("alias", at) for at in wanted])
    assert [(block.min(), block.max()) for block in blocks] == [(expected[at],) * 2 for at in wanted]
