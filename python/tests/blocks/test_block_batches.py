"""Small tasks run in batches, and nobody can tell. `BATCH_CASES` sets the number of random programs."""

import collections
import os
import random

import dask
import dask.array as da
import numpy as np
import pytest
from block_runs import ANY_SIZE, get, load_kernels, rewrite

from starling import futures_of, wait
from starling._blocks import settings
from starling._blocks.batches.running import run_batch
from starling._dask_compat import lazy_lowering

pytestmark = pytest.mark.linux_only
VALUES = np.random.default_rng(0).normal(size=(1024, 6))
META = VALUES[:0]
BUFFER = np.empty((1, 6))


@pytest.fixture(autouse=True, scope="module")
def _kernels():
    load_kernels()


def rows():
    return da.from_array(VALUES, (1, 6), name=False)


def batches_of(graph):
    """The steps of each."""
    return [node.args[0] for node in graph.nodes.values() if getattr(node, "func", None) is run_batch]


def count_tasks(graph):
    return sum(hasattr(node, "func") for node in graph.nodes.values())


def plan(array):
    expression = dask.base.collections_to_expr([array]).optimize()
    return rewrite(expression, expression.__dask_keys__())[0]


def spoil(block):
    result = block + 1
    if block.flags.writeable:
        block[...] = -1
    return result


@pytest.mark.slow
def test_a_reduction_and_a_gather_of_small_blocks_take_few_tasks():
    x = rows() * 2
    anomaly = (x - x.mean(0)).compute(scheduler=get)
    np.testing.assert_allclose(anomaly, 2 * (VALUES - VALUES.mean(0)))
    assert count_tasks(get.last) < 100


@pytest.mark.slow
def test_each_call_has_its_own_block_arguments_and_result(client):
    def careless(block, seen, block_info=None):
        seen.append(block_info[0]["chunk-location"][0])
        BUFFER[...] = block + sum(seen)
        block[...] = -1
        return BUFFER

    x = rows() * 2
    changed = x.map_blocks(careless, seen=[], meta=META)
    result = da.concatenate([x + 1, changed, x - 1], axis=1).compute(scheduler=client)
    doubled = VALUES * 2
    np.testing.assert_array_equal(result, np.hstack([doubled + 1, doubled + np.arange(1024)[:, None], doubled - 1]))


def test_large_blocks_and_the_sources_of_users_stay_apart():
    class Source:
        shape, dtype, ndim = VALUES.shape, VALUES.dtype, VALUES.ndim

        def __getitem__(self, index):
            return VALUES[index]

    assert count_tasks(plan(da.from_array(Source(), (1, 6), name=False).sum(0))) > 1024
    large = da.ones((1024, 10_000_000), chunks=(1, -1)).map_blocks(spoil, meta=META)
    assert count_tasks(plan(large[:, :1].sum(0))) > 1024


OPERATIONS = (
    lambda x, y: x + y,
    lambda x, y: x - y.mean(0),
    lambda x, y: x * y[::-1],
    lambda x, y: x.T.rechunk((3, 5)).T.rechunk(x.chunks),
    lambda x, y: x.map_blocks(spoil, meta=META) - y,
    lambda x, y: x.map_overlap(spoil, depth=(1, 0), boundary="periodic", meta=META),
    lambda x, y: x.cumsum(0) / 99,
    lambda x, y: x[np.roll(np.arange(len(x)), 3)] + y.max(1, keepdims=True),
    lambda x, y: da.concatenate([x[:50], y[50:]]),
)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(int(os.environ.get("BATCH_CASES", 4))))
def test_batches_change_no_bit(seed, monkeypatch):
    rng = random.Random(seed)
    monkeypatch.setattr(lazy_lowering, "_BLOCKS_MIN", rng.choice([1, 1, 10**6]))
    arrays = [da.random.default_rng(seed).random((280, 6), chunks=(2, 6)), da.from_array(VALUES[:280], (2, 6)) + 1]
    for _ in range(rng.randint(2, 4)):
        arrays.append(rng.choice(OPERATIONS)(arrays[-1], rng.choice(arrays)))
    results = arrays[-1], rng.choice(arrays).std(0)
    with dask.config.set(rng.choice([{}, {}, ANY_SIZE])):
        batched = dask.compute(*results, scheduler=get)
        assert batches_of(get.last)
        monkeypatch.setattr(settings, "allows_batches", lambda: False)
        for ours, expected in zip(batched, dask.compute(*results, scheduler=get), strict=True):
            np.testing.assert_array_equal(ours, expected, strict=True)


def log_call(block, log, faulty, block_id=None):
    with open(log, "a") as file:
        print(block_id[0], file=file)
    if block_id[0] == faulty and not log.with_suffix(".failed").exists():
        log.with_suffix(".failed").touch()
        raise ConnectionError("injected")
    return block


def test_a_retry_repeats_no_other_block(client, tmp_path):
    log = tmp_path / "log"
    total = rows().map_blocks(log_call, log, 13, meta=META).sum(0).compute(scheduler=client, retries=1)
    np.testing.assert_allclose(total, VALUES.sum(0))
    assert collections.Counter(map(int, log.read_text().split())) == collections.Counter([*range(1024), 13])


@pytest.mark.slow
def test_an_error_reaches_only_the_futures_that_need_its_block(client, tmp_path):
    x = rows().map_blocks(log_call, tmp_path / "log", 13, meta=META)
    futures = futures_of(client.persist(x.reshape(256, 4, 6).sum(1)))
    wait(futures)
    assert [future.key[1] for future in futures if future.status == "error"] == [3]


def test_an_unknown_function_shares_no_batch():
    """A crash repeats all the steps of a task, also without `retries`."""
    batches = batches_of(plan(rows().map_blocks(spoil, meta=META).sum(0) + rows().sum(0)))
    shared = [steps for steps in batches if len(steps) > 1]
    assert shared
    for steps in shared:
        assert all(recipe.preserves_inputs for recipe, *_ in steps)
