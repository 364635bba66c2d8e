"""Rechunks, shuffles and groupings of arrays and bags as exchanges, compared with NumPy and with Dask's own tasks."""

from __future__ import annotations

import contextlib
import itertools
import operator
import pickle
import random
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import dask
import dask.array as da
import dask.bag as db
import numpy as np
import pytest
from dask._task_spec import cull
from dask.core import flatten
from dask.graph_manipulation import bind, clone
from submitted import on_submit

from starling import Client
from starling._core import open_clients
from starling._dask_compat import releases
from starling._dask_compat.exchange import writes_of
from starling._dask_compat.graphs import lower
from starling._protocol import call_format, serialization
from starling._shuffle.arrays import grid

pytestmark = pytest.mark.usefixtures("client")
SEEDS = 25
CAN_ADD_AXIS = releases.version_of("dask") >= (2026, 1)
"""Dask 2025.1 fails on an index that has both a list and None."""


@contextlib.contextmanager
def without_client() -> Iterator[None]:
    with mock.patch.object(open_clients, "are_open", False):
        yield


def count_exchanges(collection: Any) -> int:
    return sum(writes_of(node) is not None for node in collection.__dask_graph__().values())


def count_bundles(array: Any) -> int:
    """The number of reads that have several targets."""
    return sum("-read-" in key[0] for key in array.dask)


def blocks_of(collection: Any) -> Any:
    return dask.get(dict(collection.dask), list(flatten(collection.__dask_keys__())))


def count_calls(client: Client, monkeypatch: pytest.MonkeyPatch, collection: Any) -> int:
    calls: list[bytes] = []
    on_submit(client, monkeypatch, calls.append)
    client.gather(client.futures_of(client.persist(collection)))
    return sum(b"is_input_set" not in call for call in calls)


def sources_of(array: Any, source: Any) -> set[Any]:
    graph = cull(lower(array.dask, []).graph, list(flatten(array.__dask_keys__())))
    return {key for key in graph if key[0] == source.name}


def compare(program: Callable[[], Any]) -> Any:
    """Checks that the array has the same blocks as without a client, and returns it."""
    actual = program()
    with without_client():
        expected = program()
    assert count_exchanges(expected) == 0
    assert (str(actual.chunks), actual.dtype, actual.name) == (str(expected.chunks), expected.dtype, program().name)
    assert type(actual._meta) is type(expected._meta)
    for found, wanted in zip(blocks_of(actual), blocks_of(expected), strict=True):
        assert (type(found), found.dtype, found.shape) == (type(wanted), wanted.dtype, wanted.shape)
        assert values_of(found) == values_of(wanted)
    return actual


def values_of(block: Any) -> Any:
    return (block.todense() if hasattr(block, "todense") else block).tolist(), getattr(block, "fill_value", None)


def random_sizes(rng: random.Random, length: int, count_max: int = 7) -> tuple[int, ...]:
    """Some of the sizes may be 0."""
    borders = sorted(rng.randint(0, length) for _ in range(rng.choice([0, 2, 3, count_max, count_max])))
    return tuple(stop - start for start, stop in itertools.pairwise([0, *borders, length]))


def random_array(rng: random.Random, chunks: Any) -> Any:
    shape = tuple(map(sum, chunks))
    values = np.arange(np.prod(shape)).reshape(shape)
    kinds = [values, np.asfortranarray(values), values.astype(object), values.astype("U4")]
    kinds += [np.ma.masked_array(values, values % 7 == 0, fill_value=-5), values.astype("M8[s]")]
    return da.from_array(rng.choice(kinds), chunks, asarray=False)


@pytest.fixture(params=["unbundled", "bundled"])
def is_bundled(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> bool:
    """Lets even tiny arrays have bundles."""
    if request.param == "bundled":
        monkeypatch.setattr(grid, "_PIECES_PER_BLOCK_MIN", 0.3)
    return request.param == "bundled"


@pytest.mark.slow
def test_random_rechunks_give_the_blocks_of_dask(is_bundled: bool) -> None:
    results = []
    for rng in map(random.Random, range(SEEDS)):
        shape = [rng.randint(4, 14) for _ in range(rng.choice([2, 2, 3]))]
        old, new = (tuple(random_sizes(rng, length, 5) for length in shape) for _ in range(2))
        array = random_array(rng, old)
        results.append(compare(lambda array=array, new=new: array.rechunk(new, threshold=1000)))
    assert sum(count_exchanges(it) > 1 for it in results) > SEEDS / 5
    assert any(map(count_bundles, results)) == is_bundled


@pytest.mark.slow
def test_random_shuffles_give_the_blocks_of_dask(is_bundled: bool) -> None:
    results = []
    for rng in map(random.Random, range(SEEDS)):
        length, axis = rng.randint(30, 60), rng.randrange(3)
        chunks = [random_sizes(rng, 3, 1), (2,)]
        chunks.insert(axis, random_sizes(rng, length, 9) if rng.random() < 0.3 else (5,) * (length // 5))
        array, spread = random_array(rng, tuple(chunks)), rng.choice([12, 25, 1000])
        positions = rng.choices(range(array.shape[axis]), k=length) if rng.random() < 0.3 else range(array.shape[axis])
        positions = sorted(positions, key=lambda position: position + spread * rng.random())
        groups = [positions[start : start + 4] for start in range(0, len(positions), 4)]
        index = (*[rng.choice([slice(None), slice(1, None)])] * axis, positions)
        results.append(compare(lambda array=array, index=index: array[index]))
        results.append(compare(lambda array=array, groups=groups, axis=axis: array.shuffle(groups, axis)))
    assert sum(map(bool, map(count_exchanges, results))) > SEEDS
    assert any(map(count_bundles, results)) == is_bundled


def rows(count: int = 6, width: int = 6) -> Any:
    return da.from_array(np.arange(count * width).reshape(count, width), chunks=(1, -1))


PERMUTATION = np.random.default_rng(0).permutation(36)


def test_unknown_chunks_are_kept() -> None:
    array = da.from_array(np.arange(6 * 36 * 4).reshape(6, 36, 4), chunks=(3, 6, 4))
    unknown = array[da.from_array(np.arange(6) != 1, chunks=3)]
    assert count_exchanges(compare(lambda: unknown.rechunk({1: -1, 2: 1})))
    assert count_exchanges(compare(lambda: unknown[:, PERMUTATION]))


@pytest.mark.parametrize("hides_type", [False, True])
def test_sparse_blocks_stay_sparse(is_bundled: bool, hides_type: bool) -> None:
    sparse = pytest.importorskip("scipy.sparse", reason="scipy: it is not installed")
    array = rows().map_blocks(sparse.csr_matrix, meta=np.empty((0, 0), int) if hides_type else None)
    result = compare(lambda: array.rechunk((-1, 1), threshold=1000))
    assert (count_exchanges(result), count_bundles(result) > 0) == (1, is_bundled and hides_type)


@pytest.mark.parametrize(
    "program",
    [
        lambda: da.ones((12, 12), chunks=2).rechunk(6),
        lambda: da.ones((12, 12), chunks=6).rechunk(2),
        lambda: da.ones((12, 12), chunks=3).rechunk({0: 4}),
        lambda: da.ones((0, 6, 6), chunks=(1, 1, 6)).rechunk((1, 6, 1)),
        lambda: da.arange(36, chunks=6)[list(range(3, 33))],
        lambda: da.arange(12, chunks=3)[list(range(12)) * 10],
        lambda: da.arange(600, chunks=3)[np.random.default_rng(0).permutation(600)],
        *([lambda: da.arange(36, chunks=6)[PERMUTATION, None]] if CAN_ADD_AXIS else []),
    ],
)
def test_dask_keeps_what_is_local_or_sparse_or_repeats_its_sources(program: Callable[[], Any]) -> None:
    assert count_exchanges(program()) == 0


def test_the_threshold_applies_to_chunks_that_are_too_uneven_for_an_exchange() -> None:
    array = da.ones((641, 4, 4), chunks=((321, *[2] * 160), 1, 4))
    chunks = ((*[2] * 320, 1), 4, 1)
    single, staged = (array.rechunk(chunks, threshold=threshold) for threshold in (1000, 1))
    assert count_exchanges(single) == 0
    assert len(staged.dask.layers) > len(single.dask.layers)
    assert staged.chunks == single.chunks


def test_bad_arguments_raise_the_errors_of_dask() -> None:
    array = da.arange(36, chunks=6)
    with pytest.raises(IndexError, match="out of bounds"):
        array.shuffle([[0, 36], [7, 20]], 0)
    with pytest.raises(NotImplementedError, match="Unknown rechunking method"):
        rows().rechunk((-1, 1), method="other")


@pytest.mark.parametrize("method", [None, "tasks", "p2p"])
def test_a_rechunk_has_a_cut_for_each_source_and_a_join_for_each_target(
    client: Client, monkeypatch: pytest.MonkeyPatch, method: str | None
) -> None:
    array = da.random.default_rng(0).random((12, 12), chunks=(1, -1))
    assert count_calls(client, monkeypatch, array.rechunk((-1, 1), threshold=1, method=method)) == 12 + 12


def test_sources_that_straddle_borders_need_no_further_tasks(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    array = da.random.default_rng(0).random((20, 21), chunks=(3, 11))
    result = array.rechunk((10, 4))
    assert count_exchanges(result) == 6
    assert count_calls(client, monkeypatch, result) == array.npartitions + result.npartitions
    for index in np.s_[:], np.s_[10:, 9:13], np.s_[:3, 5:]:
        assert (result[index].compute(scheduler=client) == array[index].compute(scheduler="sync")).all()


def test_a_slice_of_a_rechunk_computes_only_its_sources(is_bundled: bool) -> None:
    array = da.ones((20, 21), chunks=(3, 11))
    result = array.rechunk((10, 2))
    for row, column in np.ndindex(result.numblocks):
        same_items = array[10 * row : 10 * row + 10, 2 * column : 2 * column + 2]
        assert sources_of(result.blocks[row, column], array) == sources_of(same_items, array)


def test_a_slice_of_a_shuffle_computes_only_its_region() -> None:
    array = da.ones((72, 2), chunks=(6, 1))
    result = array[np.concatenate([PERMUTATION + 36, PERMUTATION])]
    assert count_exchanges(result) >= 4
    assert sources_of(result[:36, 1], array) == {(array.name, row, 1) for row in range(6, 12)}


def test_the_graph_and_its_tasks_do_not_grow_with_the_product() -> None:
    def measure(count: int) -> tuple[int, int]:
        graph = dict(da.ones((count, count, 10**4), chunks=(1, -1, -1)).rechunk((-1, 1, -1)).dask)
        tasks = [node for key, node in graph.items() if key[0].startswith("rechunk-") and key[1:] == (0, 0, 0)]
        return sum(1 + len(node.dependencies) for node in graph.values()), sum(len(pickle.dumps(it)) for it in tasks)

    (small_graph, small_tasks), (large_graph, large_tasks) = measure(100), measure(1000)
    assert large_graph <= 10 * small_graph
    assert large_tasks <= small_tasks + 100


@pytest.mark.parametrize(
    ("depth", "dtype", "bundles"), [(1, "f8", 34), (125, "f8", 34), (1000, "f8", 250), (10**4, "f8", 0), (1, object, 0)]
)
def test_small_targets_are_bundled_up_to_a_size(depth: int, dtype: Any, bundles: int) -> None:
    array = da.empty((1000, 1020 if depth < 1000 else 1000, depth), chunks=(1, -1, -1), dtype=dtype)
    assert count_bundles(array.rechunk((-1, 1, -1))) in (bundles, bundles - 1)


def test_a_dependent_of_a_bundled_target_takes_only_that_target(client: Client, is_bundled: bool) -> None:
    result = rows(8, 8).rechunk((-1, 1)).map_blocks(np.negative)
    (optimized,) = dask.optimize(result)
    selections = [node for node in optimized.dask.values() if getattr(node, "func", None) is operator.getitem]
    assert len(selections) == (8 if is_bundled else 0)
    assert (result.compute(scheduler=client) == -np.arange(64).reshape(8, 8)).all()
    assert (result[:, 3].compute(scheduler=client) == -np.arange(3, 64, 8)).all()


@pytest.mark.parametrize("program", [lambda it: it.rechunk((-1, 8)), lambda it: it[:, PERMUTATION]])
def test_pieces_are_pickled_out_of_band_and_always_alike(program: Callable[[Any], Any]) -> None:
    graph = dict(program(da.random.default_rng(0).random((4096, 36), chunks=(1024, 12))).dask)
    write = next(key for key in graph if "-write-" in key[0])
    first, second = (
        [call_format.pickle_result(it) for it in dask.get(graph, write) if it is not None] for _ in range(2)
    )
    assert all(len(head) < 300 for head, _ in first)
    assert [b"".join(it) for it in first] == [b"".join(it) for it in second]


def pairs(partitions: int) -> Any:
    keys = ["a", "b", "é", 1, 1.0, True, None, (1, "a"), (True, "a"), b"a", -0.0, 0.0, *range(2, 30)]
    items = [(key, at) for at, key in enumerate(random.Random(partitions).choices(keys, k=4 * partitions))]
    return db.from_sequence(items, partition_size=4)


FIRST = operator.itemgetter(0)
PROGRAMS = pytest.mark.parametrize(
    "program",
    [lambda: rows().rechunk((-1, 1)), lambda: da.arange(36, chunks=6)[PERMUTATION], lambda: pairs(3).groupby(FIRST)],
)


@PROGRAMS
def test_annotations_apply_to_all_tasks(program: Callable[[], Any]) -> None:
    with dask.annotate(retries=3):
        collection = program()
    assert count_exchanges(collection)
    assert all(layer.annotations == {"retries": 3} for layer in collection.dask.layers.values())


def test_an_annotation_may_be_a_function_of_the_key() -> None:
    array = rows()
    with dask.annotate(priority=lambda key: -key[1]):
        result = array.rechunk((-1, 1))
    priorities = lower(result.dask, []).annotations["priority"]
    assert [priority for key, priority in priorities.items() if "-write-" in key[0]] == [0, -1, -2, -3, -4, -5]


@PROGRAMS
def test_collections_compute_anywhere(client: Client, program: Callable[[], Any]) -> None:
    collection = program()
    with without_client():
        earlier = program()
        expected = list(map(repr, earlier.compute(scheduler="sync")))
        assert list(map(repr, collection.compute(scheduler="threads"))) == expected
    for result in dask.compute(
        collection, earlier, pickle.loads(serialization.dumps_by_value(collection)), scheduler=client
    ):
        assert list(map(repr, result)) == expected


@pytest.mark.parametrize(("partitions", "max_branch", "count"), [(1, None, 1), (5, None, 5), (40, None, 49), (7, 2, 8)])
def test_bags_have_the_partitions_of_dask(partitions: int, max_branch: int | None, count: int) -> None:
    actual = pairs(partitions).groupby(FIRST, max_branch=max_branch)
    with without_client():
        expected = pairs(partitions).groupby(FIRST, max_branch=max_branch, shuffle="tasks")
    assert (count_exchanges(actual), actual.npartitions, actual.name) == (1, count, expected.name)
    assert repr(blocks_of(actual)) == repr(blocks_of(expected))


def test_a_grouped_bag_can_be_cloned_and_bound() -> None:
    bag, events = db.from_sequence(range(9), npartitions=3), []
    groups = bag.groupby(lambda item: events.append("grouped") or item % 2)
    expected = groups.compute(scheduler="sync")
    assert not clone(groups).dask.keys() & groups.dask.keys()
    assert clone(groups).compute(scheduler="sync") == expected
    parent = dask.delayed(events.append)("parent")
    bound = bind(groups, parent, omit=bag)
    events.clear()
    assert bound.compute(scheduler="sync") == expected
    assert events[0] == "parent"


def test_bags_have_the_keys_of_the_method_disk_in_each_partition(tmp_path: Path) -> None:
    bag = db.from_sequence([(f"key {at % 11}", at) for at in range(40)], npartitions=4)
    actual = bag.groupby(0, shuffle="disk", npartitions=3)
    with without_client(), dask.config.set(temporary_directory=str(tmp_path)):
        expected = blocks_of(bag.groupby(0, shuffle="disk", npartitions=3))
    assert list(map(dict, blocks_of(actual))) == [{key: sorted(items) for key, items in it} for it in expected]


def test_a_grouped_bag_has_one_stage_even_if_it_is_optimized_twice(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    groups = db.range(60, npartitions=6).map(str).groupby(FIRST, max_branch=2)
    assert Counter({key: len(items) for key, items in groups.compute(scheduler=client)}) == Counter(
        str(n)[0] for n in range(60)
    )
    assert count_calls(client, monkeypatch, db.from_delayed(groups.to_delayed())) == 6 + 8


@pytest.mark.parametrize(
    "program",
    [
        lambda data: data.a.groupby("label").map(lambda group: group - group.mean("time")),
        lambda data: data.a.groupby("label").map(lambda group: group.max("time"), shortcut=True),
        lambda data: data.groupby("label").map(lambda group: group.cumsum("time")).b,
        lambda data: dict(iter(data.groupby("label")))[2].b,
    ],
)
def test_the_groups_of_xarray_share_an_exchange(program: Callable[[Any], Any], is_bundled: bool) -> None:
    xarray = pytest.importorskip("xarray", reason="xarray: it is not installed")
    values = da.from_array(np.arange(120.0).reshape(60, 2), chunks=(12, 1))
    labels = {"label": ("time", np.random.default_rng(0).integers(0, 4, 60))}
    data = xarray.Dataset(
        {"a": (("time", "x"), values), "b": (("x", "time"), values.T), "c": ("time", range(60))}, labels
    )
    result = compare(lambda: program(data).data)
    assert any(key[0].startswith("groupby-write-") for key in result.dask)
    assert not any(key[0].startswith("shuffle-split-") for key in result.dask)
