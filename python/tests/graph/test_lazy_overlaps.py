"""A selection from `map_overlap` builds only the tasks that it needs, and these are Dask's."""

from __future__ import annotations

import itertools
import os
import random
import sys
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

import dask.array as da
import dask.layers
import numpy as np
import pytest
import xarray as xr

from starling import Client
from starling._dask_compat import graphs, overlap_layers, releases
from starling._dask_compat.lazy_tasks import LazyTask
from starling._graph import pipeline

pytestmark = pytest.mark.skipif(not releases.schedules_expressions(), reason="Dask expands the whole graph")
SEEDS = range(int(os.environ.get("OVERLAP_SEEDS", "30")))
BOUNDARIES = ("none", "periodic", "reflect", "nearest", 7)
PLANNERS = ("dask.", *[f"starling.{name}" for name in ("_blocks", "_dask_compat", "_graph", "_shuffle")])


@pytest.fixture
def large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("starling._dask_compat.lazy_lowering._BLOCKS_MIN", 1)


@pytest.fixture
def new_self_check() -> Iterator[None]:
    overlap_layers._builds_the_tasks_of_dask.cache_clear()
    yield
    overlap_layers._builds_the_tasks_of_dask.cache_clear()


def overlaps_of(array: da.Array) -> list[Any]:
    return [layer for layer in array.dask.layers.values() if type(layer) is dask.layers.ArrayOverlapLayer]


def mix(*blocks: Any) -> Any:
    """Each element of the result depends on all elements of the blocks, and on their order."""
    checksum = sum(int((block.ravel() * np.arange(1, block.size + 1)).sum()) for block in blocks)
    return (blocks[0] + checksum) % 1009


def mix_with_id(*blocks: Any, block_id: Any = None) -> Any:
    return mix(*blocks, np.array(block_id))


def mix_with_info(*blocks: Any, block_info: Any = None) -> Any:
    return mix(*blocks, *[np.array(info["array-location"]) for info in block_info.values()])


def random_halos(rng: random.Random, ndim: int) -> tuple[dict[int, Any], dict[int, Any]]:
    boundary = {axis: rng.choice(BOUNDARIES) for axis in range(ndim)}
    depth: dict[int, Any] = {axis: rng.choice([0, 1, 1, 2, 3]) for axis in range(ndim)}
    for axis in range(ndim):
        if boundary[axis] == "none" and rng.random() < 0.6:
            depth[axis] = rng.randrange(3), rng.randrange(3)
    return depth, boundary


def random_overlap(rng: random.Random, x: da.Array) -> da.Array:
    depth, boundary = random_halos(rng, x.ndim)
    function = rng.choice([mix, mix_with_id, mix_with_info])
    inputs = rng.choice([[x], [x], [x, x + 1], [x, x[::-1]]])
    options = {"depth": depth, "boundary": boundary, "meta": x._meta, "dtype": x.dtype}
    if rng.random() < 0.7:
        return da.map_overlap(function, *inputs, **options)
    aligned = inputs if len({each.chunks for each in inputs}) == 1 else [x]
    return da.map_overlap(
        function, *aligned, trim=False, chunks=da.overlap.overlap(x, depth, boundary).chunks, **options
    )


def random_index(rng: random.Random, length: int) -> Any:
    start = rng.randrange(length)
    return rng.choice([start, slice(start, start + 3), slice(start, None, -2), slice(2), slice(-2, None), slice(None)])


def random_selection(seed: int) -> da.Array:
    rng = random.Random(seed)
    ndim = rng.choice([1, 2, 2, 2, 3])
    chunks = tuple((3, *rng.choices([1, 3, 4], k=rng.randrange(6 - ndim))) for _ in range(ndim))
    values = np.random.default_rng(seed).integers(1000, size=tuple(map(sum, chunks)))
    result = random_overlap(rng, da.from_array(values, chunks=chunks))
    if ndim < 3 and rng.random() < 0.3:
        result = random_overlap(rng, result)
    return result[tuple(random_index(rng, length) for length in result.shape)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_random_selections_agree_with_dask(client: Client, large: None, seed: int) -> None:
    selection = random_selection(seed)
    computed = selection.compute(scheduler=client)
    persisted = client.persist(selection).compute(scheduler=client)
    assert not any(layer.is_materialized() for layer in overlaps_of(selection))
    expected = selection.compute(scheduler="synchronous")
    np.testing.assert_array_equal(computed, expected, strict=True)
    np.testing.assert_array_equal(persisted, expected, strict=True)


@pytest.mark.parametrize("seed", SEEDS[::3])
def test_the_tasks_are_those_of_dask(seed: int) -> None:
    """Their representations tell 1 from 1.0, as the fingerprints of a journal may."""
    rng = random.Random(seed)
    shape = [3 * rng.randint(1, 4) for _ in range(rng.randint(1, 3))]
    depth, _ = random_halos(rng, len(shape))
    (layer,) = overlaps_of(da.overlap.overlap_internal(da.ones(shape, chunks=3), depth))
    own, tasks = overlap_layers.as_overlap_layer(layer), {}
    for index in itertools.product(*map(np.arange, own.shape)):
        tasks.update(own.build_tasks((own.name, *index)))
    assert set(map(repr, tasks.items())) == set(map(repr, dict(layer).items()))


def test_another_layer_of_dask_is_expanded_whole(
    client: Client, large: None, new_self_check: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    construct = dask.layers.ArrayOverlapLayer._construct_graph
    monkeypatch.setattr(dask.layers.ArrayOverlapLayer, "_construct_graph", lambda layer: construct(layer) | {"new": 1})
    selection = da.ones(12, chunks=3).map_overlap(np.cumsum, depth=1)[4:6]
    assert selection.compute(scheduler=client).tolist() == [3, 4]
    assert [layer.is_materialized() for layer in overlaps_of(selection)] == [True]


@pytest.mark.parametrize(
    ("side", "laziness", "is_lazy"),
    [
        (11, graphs.Laziness.LARGE_OR_FAST_BLOCKS, False),
        (12, graphs.Laziness.LARGE_OR_FAST_BLOCKS, True),
        (12, graphs.Laziness.LARGE, False),
    ],
)
def test_many_halos_make_a_graph_lazy_unless_it_has_a_journal(side: int, laziness: Any, is_lazy: bool) -> None:
    selection = da.ones((side, side), chunks=1).map_overlap(np.negative, depth=1)[5, 5]
    lowered, _ = graphs.lower_collections([selection], optimize_graph=True, finalize=False, laziness=laziness)
    assert any(isinstance(node, LazyTask) for node in lowered.graph.values()) == is_lazy


class Planned(Exception):
    """All tasks have been pickled."""


def count_calls_of_planning(client: Client, collection: Any) -> int:
    count = 0

    def note_call(frame: Any, event: str, _: object) -> None:
        nonlocal count
        count += event == "call" and frame.f_globals.get("__name__", "").startswith(PLANNERS)

    earlier = sys.getprofile()
    sys.setprofile(note_call)
    try:
        with pytest.raises(Planned):
            collection.compute(scheduler=client)
    finally:
        sys.setprofile(earlier)
    return count


@pytest.mark.slow
@pytest.mark.parametrize(
    "build",
    [
        lambda x: x + 1,
        lambda x: x.map_overlap(np.negative, depth=1),
        lambda x: x.map_overlap(np.negative, depth=2, boundary="periodic").map_overlap(np.negative, depth=1),
        lambda x: da.map_overlap(mix_with_id, x, x + 1, depth=1, boundary="reflect", meta=x._meta),
        lambda x: xr.DataArray(x).rolling(dim_0=3).construct("window").max("window"),
    ],
)
def test_the_work_for_a_selection_does_not_grow_with_the_array(
    client: Client, monkeypatch: pytest.MonkeyPatch, build: Callable[[da.Array], Any]
) -> None:
    def discard_steps(_graph: object, _target: object, steps: Any) -> None:
        deque(steps, maxlen=0)
        raise Planned

    def count_calls(side: int) -> int:
        return count_calls_of_planning(client, build(da.ones((5 * side, 5 * side), chunks=5))[51:54, 51:54])

    monkeypatch.setattr(pipeline, "submit_steps", discard_steps)
    # The first run also imports, checks and fills caches.
    _, small, large = map(count_calls, (32, 32, 64))
    assert large < 1.25 * small
