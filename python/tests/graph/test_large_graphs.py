"""Large graphs: lazy tasks, templates, and the release of outputs during submission."""

from __future__ import annotations

import contextlib
import functools
import gc
import os
import random
import struct
import traceback
from collections.abc import Callable, Iterator
from typing import Any

import dask
import numpy as np
import pytest
from dask._task_spec import Task, TaskRef
from submitted import on_submit

from starling import Client, get_task_stream, get_worker, wait
from starling._dask_compat import releases
from starling._protocol import call_format, fused_steps, serialization

da = pytest.importorskip("dask.array")

SEEDS = range(int(os.environ.get("LARGE_GRAPH_SEEDS", "12")))
IS_LAZY = releases.schedules_expressions()


@contextlib.contextmanager
def counted_as_large(plain_calls: int = 1) -> Iterator[None]:
    """Treats every graph as a large one."""
    with pytest.MonkeyPatch.context() as patch:
        if IS_LAZY:
            patch.setattr("starling._dask_compat.lazy_lowering._BLOCKS_MIN", 1)
        patch.setattr("starling._graph.templates._WIDTH_MIN", 1)
        patch.setattr("starling._graph.templates._TASKS_PER_THREAD_MIN", 0)
        patch.setattr("starling._graph.templates._PLAIN_CALLS", plain_calls)
        patch.setattr("starling._graph.fusion._TASKS_PER_THREAD_MIN", 1)
        patch.setattr("starling._os.cpu_count", lambda: 1)
        yield


@pytest.fixture
def large() -> Iterator[None]:
    with counted_as_large():
        yield


class Source:
    """An array that is read by slices, as a file is. It refuses to read more than `size_max` items at once."""

    def __init__(self, values: Any, size_max: int = 10**9) -> None:
        self.values, self.size_max = values, size_max
        self.shape, self.dtype, self.ndim = values.shape, values.dtype, values.ndim

    def __getitem__(self, index: Any) -> Any:
        assert self.values[index].size <= self.size_max
        return self.values[index].copy()

    def __reduce__(self) -> tuple[Any, ...]:
        return Source, (self.values, self.size_max)


def random_program(rng: random.Random, persist: Callable[[Any], Any]) -> list[Any]:
    """Square arrays that are computed from each other."""
    size = rng.choice([5, 6])
    shape, values = (size, size), np.arange(size * size, dtype=float).reshape(size, size)
    chunks = rng.choice([2, (2, 3), (1, size)])
    sources = [
        lambda: da.full(shape, rng.random(), chunks=chunks),
        lambda: da.from_array(values, chunks=chunks),
        lambda: da.from_array(Source(values), chunks=chunks, inline_array=rng.random() < 0.3),
        lambda: da.random.default_rng(rng.randrange(99)).random(shape, chunks=chunks),
        lambda: da.arange(size, chunks=2)[:, None] * da.ones(shape, chunks=chunks),
    ]
    operations = [
        lambda x, y: x + y,
        lambda x, y: np.hypot(x, y) * x,
        lambda x, y: x + x.T,
        lambda x, y: x @ y / 100,
        lambda x, y: x - y.mean(axis=rng.choice([0, 1, None]), keepdims=rng.random() < 0.5),
        lambda x, y: x + y.std(axis=0, split_every=2),
        lambda x, y: da.where(x > y, x, values[0]),
        lambda x, y: x[::-1][:, ::-1],
        lambda x, y: da.concatenate([x[2:][:], y[:2]]),
        lambda x, y: x.rechunk(rng.choice([3, (size, 1)])),
        lambda x, y: x.cumsum(axis=1),
        lambda x, y: x.map_blocks(lambda block, block_id: block + block_id[0], dtype=float),
        lambda x, y: x.map_blocks(lambda block, block_info: block + block_info[0]["array-location"][1][0], dtype=float),
        lambda x, y: x.map_blocks(np.add, dask.delayed(float)(3), dtype=float),
        lambda x, y: x.map_blocks(lambda block, by: block * by[0], by=[dask.delayed(2.0)], dtype=float),
        lambda x, y: x + da.blockwise(lambda it: it.max(axis=1), "i", y, "ij", concatenate=True, dtype=float),
        lambda x, y: x.rechunk(3).map_overlap(lambda it: it + np.roll(it, 1, 0), {0: 1}, "reflect", dtype=float),
        lambda x, y: persist(x),
    ]
    arrays = [rng.choice(sources)() for _ in range(2)]
    for _ in range(rng.randrange(2, 6)):
        arrays.append(rng.choice(operations)(arrays[-1], rng.choice(arrays)))
    return [rng.choice([lambda x: x, da.sum, lambda x: x[1:4, 3]])(arrays[-1]), rng.choice(arrays)][
        : rng.choice([1, 2])
    ]


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_random_programs_agree_with_dask(client: Client, seed: int) -> None:
    expected = dask.compute(*random_program(random.Random(seed), lambda x: x), scheduler="sync")
    with counted_as_large(plain_calls=seed % 3), dask.config.set({"optimization.fuse.active": seed % 5 != 4}):
        arrays = random_program(random.Random(seed), client.persist)
        results = dask.compute(*arrays, scheduler=client, optimize_graph=seed % 4 != 3)
    for result, value in zip(results, expected, strict=True):
        np.testing.assert_array_equal(result, value, strict=True)


def test_different_collections_are_computed_together(client: Client, large: None) -> None:
    x = da.arange(12, chunks=2) + 1
    bag = pytest.importorskip("dask.bag").range(6, npartitions=6).map(lambda n: n * n)
    futures = client.compute([x.sum(), dask.delayed(list)(x[:2]), bag.sum()])
    assert client.gather(futures) == [78, [1, 2], 55]


@pytest.mark.slow
def test_a_task_of_a_large_layer_sends_little_more_than_its_key(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes: list[int] = []
    on_submit(client, monkeypatch, lambda body: sizes.append(len(body)))
    monkeypatch.setattr("starling._os.cpu_count", lambda: 2)
    table = {str(number): number for number in range(500)}
    x = da.ones(1000, chunks=1).map_blocks(lambda block: block * table["2"], dtype=float)
    wait(client.persist(x + 1))
    assert len(sizes) == 1001
    assert sum(size > 300 for size in sizes) <= 20


@pytest.mark.parametrize(("nbytes", "has_template"), [(20_000, True), (2_000_000, False)])
def test_a_large_common_input_stays_the_only_one(
    client: Client, large: None, monkeypatch: pytest.MonkeyPatch, nbytes: int, has_template: bool
) -> None:
    calls: list[bytes] = []
    on_submit(client, monkeypatch, calls.append)
    graph = {("size", at): Task(("size", at), len, TaskRef("data")) for at in range(30)}
    assert client.get({**graph, "data": bytes(nbytes)}, list(graph)) == [nbytes] * 30
    input_counts = [struct.unpack_from("<II", call)[1] for call in calls[:10]]
    assert max(input_counts) == 1 + has_template


def test_delayed_calls_share_their_function(client: Client, large: None, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: list[int] = []
    on_submit(client, monkeypatch, lambda body: sizes.append(len(body)))
    text = "x" * 5000
    call = dask.delayed(lambda number: number + len(text))
    assert dask.compute(*map(call, range(20)), scheduler=client) == tuple(range(5000, 5020))
    assert sum(size > 300 for size in sizes) <= 3


def test_a_small_graph_has_no_template(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[bytes] = []
    on_submit(client, monkeypatch, calls.append)
    wait(client.persist(da.ones(40, chunks=1) + 1))
    assert len(calls) == 40


@pytest.mark.parametrize("key_of", [lambda number: ("block", number), "call-{}".format])
def test_outputs_are_released_during_submission(client: Client, monkeypatch: pytest.MonkeyPatch, key_of: Any) -> None:
    monkeypatch.setattr("starling._graph.graph._EARLY_RELEASE_TASKS_MIN", 100)
    graph = {key_of(0): Task(key_of(0), int), key_of(1): Task(key_of(1), int)}
    for key, *inputs in ([key_of(number - back) for back in range(3)] for number in range(2, 100)):
        graph[key] = Task(key, max, *map(TaskRef, inputs))
    before, alive = len(client._session._tasks()), []
    on_submit(client, monkeypatch, lambda _: alive.append(len(client._session._tasks())))
    assert client.get(graph, key_of(99)) == 0
    assert len(alive) == 100
    assert max(alive) - before <= 5


@pytest.mark.slow
def test_the_tasks_of_large_layers_never_exist_at_once(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """Before 2025.4, Dask builds them before a scheduler gets the graph."""

    def count_tasks() -> int:
        return sum(type(each) is Task for each in gc.get_objects())

    def stop(_: bytes) -> None:
        counts.append(count_tasks())
        raise InterruptedError

    x = da.from_array(Source(np.ones((50, 40))), chunks=1)
    total, counts = (x - x.mean(axis=0)).sum(), [count_tasks()]
    on_submit(client, monkeypatch, stop)
    with pytest.raises(InterruptedError):
        total.compute(scheduler=client)
    assert (counts[1] - counts[0] < 200) == IS_LAZY
    assert gc.isenabled()


def test_the_task_stream_has_the_same_keys(client: Client) -> None:
    def keys() -> set[Any]:
        x = da.from_array(np.arange(8), chunks=1) + 1
        with get_task_stream(client) as stream:
            wait(client.persist(x[::-1] * da.ones(8, chunks=1).sum()))
        return {record["key"] for record in stream.data}

    expected = keys()
    with counted_as_large(), pytest.MonkeyPatch.context() as patch:
        patch.setattr("starling._graph.fusion._TASKS_PER_THREAD_MIN", 8)
        assert keys() == expected


def test_slices_of_a_file_are_merged(client: Client, large: None) -> None:
    x = da.from_array(Source(np.arange(40).reshape(10, 4), size_max=1), chunks=(1, 4), meta=np.empty((0, 0), int))
    assert list(x[:, 2].compute(scheduler=client)) == list(range(2, 40, 4))


def test_each_task_and_step_has_its_own_mutable_arguments(client: Client, large: None) -> None:
    seen, counter = [0], np.zeros(1)

    def count(_: Any, seen: list[int], counter: Any) -> Any:
        seen.append(0)
        counter += 1
        return counter + len(seen)

    graph = {}
    for number in range(8):
        own = [number]
        graph["first", number] = Task(("first", number), count, None, own, counter)
        graph["second", number] = Task(("second", number), count, TaskRef(("first", number)), own, counter)
        graph["other", number] = Task(("other", number), count, None, seen, counter)
    assert np.array_equal(client.get(graph, [key for key in graph if key[0] != "first"]), [[3]] * 16)


@pytest.mark.parametrize("size", [1, 10_000])
def test_the_fused_blocks_of_a_reduction_share_no_argument(client: Client, large: None, size: int) -> None:
    counter = np.zeros(size)

    def count(block: Any) -> Any:
        counter[0] += 1
        return block * counter[0]

    assert da.ones(64, chunks=1).map_blocks(count, meta=np.empty(0)).sum().compute(scheduler=client) == 64


class CallCounter:
    """A decorator that has state."""

    def __init__(self, function: Callable[..., Any]) -> None:
        functools.update_wrapper(self, function)
        self.function, self.count = function, 0

    def __call__(self, block: Any) -> Any:
        self.count += 1
        return self.function(block, self.count)


@CallCounter
def multiply_by_count(block: Any, count: int) -> Any:
    return block * count


def test_each_task_has_its_own_decorator_object(client: Client, large: None) -> None:
    x = da.ones(20, chunks=1).map_blocks(multiply_by_count, meta=np.empty(0))
    assert list(x.compute(scheduler=client)) == [1] * 20


SMALL = np.arange(6.0).reshape(2, 3)


@pytest.mark.parametrize("array", [SMALL, SMALL.T, SMALL[:, ::2], np.broadcast_to(1, (2, 2)), np.frombuffer(bytes(8))])
def test_a_small_output_reaches_the_next_step_as_its_pickle_would(array: Any) -> None:
    def describe(item: Any) -> Any:
        return item.tolist(), item.dtype, item.strides, item.flags.writeable

    outputs: dict[str, Any] = {"array": array, "dict": {"n": array}, "twice": {"n": array, "total": array}}
    expected = {key: serialization.loads(call_format.pickle_result(value)) for key, value in outputs.items()}
    for key in expected:
        fused_steps._isolate(outputs, key)
    assert describe(outputs["array"]) == describe(expected["array"])
    assert describe(outputs["dict"]["n"]) == describe(expected["dict"]["n"])
    assert outputs["twice"]["n"] is outputs["twice"]["total"]
    assert not any(np.shares_memory(array, item) for item in (outputs["array"], outputs["dict"]["n"]))


def test_a_step_knows_its_key(client: Client, large: None) -> None:
    def add_key(keys: list[Any]) -> list[Any]:
        return [*keys, get_worker().get_current_task()]

    graph = {("a", at): Task(("a", at), add_key, []) for at in range(4)}
    graph |= {("b", at): Task(("b", at), add_key, TaskRef(("a", at))) for at in range(4)}
    assert client.get(graph, [("b", at) for at in range(4)]) == [[("a", at), ("b", at)] for at in range(4)]


def test_futures_among_the_arguments_work(client: Client, large: None) -> None:
    factor = client.submit(int, 3)
    x = da.ones(6, chunks=1).map_blocks(np.multiply, factor, dtype=float)
    assert x.map_blocks(lambda block: block + factor, dtype=float).sum().compute(scheduler=client) == 36


def test_annotations_vary_by_block(client: Client, large: None) -> None:
    addresses = list(client.nthreads())
    with dask.annotate(workers=lambda key: [addresses[key[1] % 2]]):
        x = da.ones(6, chunks=1).map_blocks(
            lambda _: np.array([get_worker().address], object), meta=np.empty(0, object)
        )
    assert list(x.compute(scheduler=client, optimize_graph=False)) == addresses * 3


def test_an_annotation_around_compute_applies(client: Client, large: None) -> None:
    def find_worker(_: Any) -> Any:
        return np.array([get_worker().address], object)

    x = da.ones(6, chunks=1).map_blocks(find_worker, meta=np.empty(0, object))
    calls = [dask.delayed(find_worker)(number) for number in range(6)]
    for address in client.nthreads():
        with dask.annotate(workers=[address]):
            assert set(x.compute(scheduler=client)) == {address}
            assert set(np.concatenate(dask.compute(*calls, scheduler=client))) == {address}


@pytest.mark.parametrize("own_key", [None, "other"])
def test_a_task_need_not_know_its_key(client: Client, large: None, own_key: str | None) -> None:
    x = da.Array({("full", at): Task(own_key, np.full, 1, at) for at in range(4)}, "full", ((1,) * 4,), dtype=int)
    result = x.map_blocks(np.add, dask.delayed(1), dtype=int).compute(scheduler=client)
    assert list(result) == [1, 2, 3, 4]


def test_an_error_has_its_traceback_and_can_be_recreated(client: Client) -> None:
    def fail_at_three(block: Any) -> Any:
        if block[0] == 3:
            raise ValueError("three")
        return block

    with counted_as_large(plain_calls=0):
        future = client.compute((da.arange(6, chunks=1) * 1).map_blocks(fail_at_three, dtype=int))
    with pytest.raises(ValueError, match="three"):
        future.result()
    assert [entry.name for entry in traceback.extract_tb(future.traceback())] == ["fail_at_three"]
    with pytest.raises(ValueError, match="three"):
        client.recreate_error_locally(future)
