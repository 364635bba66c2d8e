"""Which tasks of arrays are fused, and what users see of fast blocks on a cluster."""

import collections
import functools
import operator
import os
import pickle
import signal
import time
import tracemalloc

import dask
import dask.array as da
import numpy as np
import pytest
from block_runs import ANY_SIZE, call, compute, get, load_kernels, rewrite
from dask.utils import key_split

from starling import Client
from starling._blocks.graph.outcomes import number_outcomes
from starling._blocks.graph.outputs import number_parts
from starling._blocks.program import run_program
from starling._dask_compat import lazy_lowering
from starling._graph.splitting import selection_of
from starling.errors import NativeError

pytestmark = pytest.mark.linux_only
VALUES = np.random.default_rng(0).normal(size=(32, 6, 5))


@pytest.fixture(autouse=True, scope="module")
def _kernels():
    load_kernels()


class Source:
    """Counts the reads of each instance, also through copies."""

    reads = collections.Counter()  # noqa: RUF012

    def __init__(self, values):
        self.values, self.shape, self.dtype, self.ndim, self.name = (
            values,
            values.shape,
            values.dtype,
            values.ndim,
            os.urandom(8),
        )

    def __getitem__(self, index):
        block = self.values[index].copy()
        Source.reads[self.name] += block.size > 0
        return block


def read(values=VALUES, chunks=(1, 6, 5)):
    """With a lock, Dask reads an array in memory as it reads a stored one."""
    return da.from_array(values, chunks, name=False, lock=dask.utils.SerializableLock())


def count_tasks(*arrays):
    """Checks the results. Returns the number of tasks that run, by their labels."""
    for ours, theirs in zip(compute(*arrays), dask.compute(*arrays, scheduler="sync"), strict=True):
        np.testing.assert_allclose(ours, theirs, strict=True)
    graph = get.last
    tasks = {key: node for key, node in graph.nodes.items() if hasattr(node, "func")}
    return collections.Counter(
        key_split(key) for key, it in tasks.items() if (selection_of(it) or [None])[0] not in graph.splits
    )


def test_the_consumers_of_a_block_run_in_its_task_and_combine_their_partial_results():
    u, v = read(), read(VALUES + 1)
    counts = count_tasks((u * u).mean(0), (u * v).mean(0), (v - v.mean(2, keepdims=True)).max(0))
    assert counts["fused"] == 8
    assert sum(counts.values()) <= 8 + 3 * 3


def test_consumers_that_depend_on_each_other_through_other_blocks_stay_apart():
    x = read(chunks=(4, 6, 5))
    counts = count_tasks((x - x.mean(0)).sum((1, 2)))
    assert "fused" not in counts
    assert counts["array"] == 8


def test_a_region_does_not_spread_along_an_axis_and_narrow_layers_keep_their_branches():
    x = read()
    assert sum(count_tasks(da.diff(x, axis=0) * 2).values()) >= 31
    whole = da.from_array(Source(VALUES), -1, name=False)
    assert sum(count_tasks(whole.sum(0), whole.max(1), whole.min(2)).values()) == 4


@pytest.mark.parametrize(("block_count", "side", "expected"), [(64, 256, 16), (64, 1024, 64), (1024, 1024, 256)])
def test_a_reduction_of_known_reads_keeps_tasks_for_hundreds_of_cores_if_it_has_the_work(block_count, side, expected):
    values = np.broadcast_to(np.float32(1), (block_count, side, side))
    source = da.from_array(values, (1, -1, -1), name=False, lock=dask.utils.SerializableLock())
    graph = rewrite_arrays(source.mean(0, split_every=4), has_separate_outcomes=False)
    tasks = {key: node for key, node in graph.nodes.items() if hasattr(node, "func")}
    assert sum(tasks.keys().isdisjoint(map(graph.resolve, node.dependencies)) for node in tasks.values()) == expected


def test_what_does_not_depend_on_the_block_is_computed_once():
    mask = Source(VALUES[0])
    product = read() * da.cos(da.from_array(mask, (3, 5), name=False))
    np.testing.assert_array_equal(compute(product)[0], VALUES * np.cos(VALUES[0]))
    assert Source.reads[mask.name] == 2


def test_a_function_that_changes_its_input_affects_no_other_consumer():
    def spoil(block):
        block[...] = -1
        return block

    x = read() + 1
    results = compute(
        x.map_blocks(spoil, meta=VALUES[:0]), x * 2, x.sum(0), x[:, :2].map_blocks(spoil, meta=VALUES[:0])
    )
    np.testing.assert_array_equal(results[1], (VALUES + 1) * 2)
    np.testing.assert_allclose(results[2], (VALUES + 1).sum(0))


def test_a_task_keeps_few_blocks_alive_and_a_region_has_few_large_results():
    tracemalloc.start()
    try:
        functools.reduce(lambda total, _: call(operator.add, total, np.ones(2_000_000)), range(12), 0)
        assert tracemalloc.get_traced_memory()[1] < 7 * 16_000_000
    finally:
        tracemalloc.stop()
    x = da.random.default_rng(0).random((8, 30_000_000), chunks=(1, -1))
    expression = dask.base.collections_to_expr([x * factor for factor in range(20)]).optimize()
    assert max(map(len, rewrite(expression, expression.__dask_keys__())[0].splits.values()), default=0) <= 4


def test_a_function_of_another_class_that_is_called_compose_runs_as_it_is():
    function = type("Compose", (), {"__call__": lambda _, block: -block})()
    np.testing.assert_array_equal(compute(read().map_blocks(function, dtype=float) + 1)[0], 1 - VALUES)


def test_the_parts_that_one_task_takes_have_one_number():
    outputs = [["a0", "a1"], ["b1", "b2"], ["c2", "c0", "c3"]]
    parts = number_parts(outputs, {key: {key[1]} for keys in outputs for key in keys})
    assert {len(it) for it in parts} == {3}
    assert [sorted(filter(None, it)) for it in parts] == list(map(sorted, outputs))
    assert len({(key[1], number) for keys in parts for number, key in enumerate(keys) if key}) == 4


def test_programs_and_their_partial_results_survive_pickling():
    x = read()
    compute((x * x).mean(0), (x + 1).mean(0))
    graph, results = get.last, {}
    for key in graph.order:
        node = pickle.loads(pickle.dumps(graph.nodes[key]))
        results[key] = pickle.dumps(node({it: pickle.loads(results[it]) for it in node.dependencies}))
    means = [pickle.loads(results[key]) for key in graph.wanted]
    np.testing.assert_allclose(means, [(VALUES**2).mean(0), (VALUES + 1).mean(0)])


@pytest.mark.parametrize(
    ("settings", "chunks", "is_applied"),
    [
        ({}, 200, True),
        ({}, 20, False),
        ({"starling.native": "off"}, 200, False),
        ({"starling.native": "require"}, 20, False),
    ],
)
def test_large_blocks_get_programs_unless_the_setting_is_off(settings, chunks, is_applied):
    with dask.config.set(settings):
        assert (da.ones((400, 200), chunks=chunks) + 1).sum().compute(scheduler=get) == 160_000
    assert any(getattr(it, "func", None) is run_program for it in get.last.nodes.values()) is is_applied


def test_tasks_have_one_number_only_if_the_same_futures_need_them():
    rng = np.random.default_rng(0)
    for _ in range(200):
        inputs = {key: [source for source in range(key) if rng.random() < 0.2] for key in range(12)}
        futures = set(rng.choice(12, 4).tolist())
        needed_by = {key: {key} & futures for key in inputs}
        for key in reversed(inputs):
            for source in inputs[key]:
                needed_by[source] |= needed_by[key]
        futures_by_number = {}
        for key, number in enumerate(number_outcomes(list(inputs.values()), list(inputs), futures)):
            assert futures_by_number.setdefault(number, needed_by[key]) == needed_by[key]


def test_a_single_future_is_fused_like_a_blocking_computation():
    x = read()
    expression = dask.base.collections_to_expr([(x * x).mean(0) - x.max(0)]).optimize()
    with dask.config.set(ANY_SIZE):
        graphs = [rewrite(expression, expression.__dask_keys__(), is_separate)[0] for is_separate in (False, True)]
    assert graphs[0].nodes.keys() == graphs[1].nodes.keys()
    assert graphs[1].splits


def test_the_error_of_one_future_does_not_reach_another(client):
    x = read()
    weights = da.from_delayed(dask.delayed(operator.truediv)(1, 0), (5,), float)
    with dask.config.set(ANY_SIZE):
        plain, weighted = client.compute([x.mean(0), (x * weights).sum(0)])
    assert isinstance(weighted.exception(), ZeroDivisionError)
    np.testing.assert_allclose(plain.result(), VALUES.mean(0))


def slow_once(block, marker):
    """The first process that gets here is killed."""
    if marker and not os.path.exists(marker):
        open(marker, "w").close()
        os.kill(os.getpid(), signal.SIGKILL)
        time.sleep(60)
    return block


@pytest.mark.slow
def test_results_have_the_same_bits_with_any_workers_and_after_a_kill(client, tmp_path):
    values = np.random.default_rng(1).normal(300, 9, (32, 200, 200)).astype("f4")

    def results(scheduler, marker=""):
        x = read(values, (1, 200, 200))
        late = x.mean(0).map_blocks(slow_once, marker, meta=values[0])
        return dask.compute((x * x).mean(0), x.std((0, 2)), (x - late).sum(1), scheduler=scheduler)

    expected = results(get)
    assert not np.array_equal(expected[1], results("sync")[1])
    with Client(n_workers=1, threads_per_worker=3, processes=False, set_as_default=False) as threads:
        for actual in results(client), results(client, str(tmp_path / "killed")), results(threads):
            for ours, theirs in zip(actual, expected, strict=True):
                np.testing.assert_array_equal(ours, theirs, strict=True)
    assert (tmp_path / "killed").exists()


def test_persisted_results_of_one_region_and_errors_reach_the_client(client):
    x = read()
    with dask.config.set(ANY_SIZE | {"scheduler": client}):
        doubled, totals = dask.persist(x * 2, x.sum(1))
        np.testing.assert_array_equal(doubled.compute(), VALUES * 2)
        np.testing.assert_allclose((doubled.sum(1) - totals).compute(), VALUES.sum(1))
        with pytest.raises(ValueError, match="Integers to negative integer powers"):
            ((x.astype(int) + 9) ** da.full(5, -1)).sum().compute()


@pytest.mark.slow
def test_a_large_graph_with_lazy_tasks_and_templates_gives_numpys_results(client):
    values = np.random.default_rng(2).normal(size=(1100, 3, 4))
    x, weights = read(values, (1, 3, 4)), read(values[0], (3, 4))
    with dask.config.set(ANY_SIZE | {"scheduler": client}):
        results = dask.compute((x * da.exp(weights)).mean(0), (x[1:] * 2).max((1, 2)), (x - x.mean(0)).var())
    expected = (values * np.exp(values[0])).mean(0), (values[1:] * 2).max((1, 2)), (values - values.mean(0)).var()
    for ours, theirs in zip(results, expected, strict=True):
        np.testing.assert_allclose(ours, theirs)


@pytest.mark.slow
def test_compare_reports_a_rule_that_differs(client):
    def corrupt():
        from starling._blocks import rules  # noqa: F401
        from starling._dask_compat.known_functions import Check, Rule, add_rule, record_of

        add_rule(record_of(da.reductions._sqrt), Rule(lambda _, block: block, Check.FIRST_BLOCK))

    with dask.config.set({"starling.native": "compare", "scheduler": client}):
        x = read()
        np.testing.assert_allclose(x.std(0).compute(), VALUES.std(0))
        with Client(n_workers=1, threads_per_worker=1) as other:
            other.submit(corrupt).result()
            with pytest.raises(NativeError, match=r"dask:_sqrt differs: at \(0, 0\)"):
                x.std(0).compute(scheduler=other)


def rewrite_arrays(*arrays, has_separate_outcomes=False):
    expression = dask.base.collections_to_expr(list(arrays)).optimize()
    with dask.config.set(ANY_SIZE):
        return rewrite(expression, expression.__dask_keys__(), has_separate_outcomes)[0]


def test_persisted_blocks_share_a_read_only_if_its_source_is_known():
    def count_shared(source):
        # With a lock, Dask reads an array in memory as it reads a stored one.
        weights = da.cos(da.from_array(source, (3, 5), name=False, lock=True))
        graph = rewrite_arrays(da.from_array(VALUES, (1, 3, 5)) * weights, has_separate_outcomes=True)
        return sum(key[0].startswith("shared-") for key in graph.nodes)

    assert count_shared(VALUES[0]) == 2
    assert count_shared(Source(VALUES[0])) == 0


def test_the_known_consumers_of_an_unknown_function_form_one_region():
    x = read().map_blocks(lambda block: block + 1, meta=VALUES[:0])
    assert count_tasks(x.mean(0), x.std(0))["fused-var"] == 32


@pytest.mark.parametrize("index", [np.s_[:, 3, 2], np.s_[1:, 1:5:2], np.s_[:, ::-1, -2], np.s_[::3, None, 4]])
def test_a_lazy_layer_reads_the_same_slices_as_dask(index, monkeypatch):
    monkeypatch.setattr(lazy_lowering, "_BLOCKS_MIN", 1)
    indexes = []
    array = read(chunks=(2, 3, 5))[index]
    monkeypatch.setattr(Source, "__getitem__", lambda self, item: indexes.append(repr(item)) or self.values[item])
    for result in array, array * 2:
        expected = result.compute(scheduler="sync")
        dasks = sorted(indexes)
        indexes.clear()
        np.testing.assert_array_equal(compute(result)[0], expected, strict=True)
        assert sorted(indexes) == dasks
        indexes.clear()
