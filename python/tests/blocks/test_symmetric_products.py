"""A symmetric product computes one triangle of its blocks."""

import dask
import dask.array as da
import numpy as np
import pytest
from block_runs import ANY_SIZE, compute, get, rewrite

import starling
from starling._blocks import settings, symmetric_products
from starling._dask_compat.flat_tasks import flatten_task
from starling._dask_compat.known_functions import known_name
from starling._graph.graph import OutputSaver

pytestmark = pytest.mark.skipif(bool(settings.why_not_applied(2**30)), reason="these releases have no fast blocks")

VALUES = np.random.default_rng(0).normal(size=(14, 23))
PRODUCTS = {
    "rows": lambda a: a @ a.T,
    "columns": lambda a: a.T @ a,
    "dot": lambda a: a.dot(a.T),
    "cov": da.cov,
    "corrcoef": lambda a: da.corrcoef(a, rowvar=False),
    "shared transposition": lambda a: a @ a.T + a.T.sum(axis=0),
    "reduced": lambda a: (a @ a.T)[::-1].cumsum(axis=0),
}


def count_products(array, **config):
    """The number of products of two blocks in the graph that would be submitted."""
    counts = []

    def count(expression, keys, **_):
        graph, _ = rewrite(expression, keys)
        tasks = [flatten_task(node) for node in graph.nodes.values()]
        names = [known_name(literal) for task in tasks for literal in task.literals if callable(literal)]
        counts.append(names.count("dask:_matmul") + names.count("dask:_tensordot"))
        return get(expression, keys)

    with dask.config.set({**ANY_SIZE, "starling.skip-passes": ["rewrite_blocks", "join_unknown"], **config}):
        array.compute(scheduler=count)
    return counts[0]


def is_mirrored(array):
    return count_products(array) < count_products(array, **{"starling.native": "off"})


def assert_same_as_dask(array):
    (result,), expected = compute(array), array.compute(scheduler="sync")
    assert (type(result), result.dtype) == (type(expected), expected.dtype)
    np.testing.assert_allclose(result, expected, rtol=1e-12, atol=1e-12)


@pytest.mark.parametrize("chunks", [(5, 12), ((1, 9, 4), 5)])
@pytest.mark.parametrize("name", PRODUCTS)
def test_a_symmetric_product_is_mirrored(name, chunks):
    product = PRODUCTS[name](da.from_array(VALUES, chunks))
    assert is_mirrored(product)
    assert_same_as_dask(product)


def test_only_one_triangle_and_the_diagonal_are_multiplied():
    a = da.from_array(VALUES, (4, 5))
    assert count_products(a @ a.T) == (4 * 5 // 2) * 5


def test_a_sum_with_several_levels_is_mirrored():
    a = da.from_array(VALUES, (7, 1))
    assert count_products(a @ a.T) == 3 * 23
    assert_same_as_dask(a @ a.T)


def test_integers_wrap_around_as_in_dask():
    a = da.from_array((VALUES * 40).astype("i1"), 5)
    assert is_mirrored(a @ a.T)
    assert_same_as_dask(a @ a.T)


@pytest.mark.parametrize(
    "build",
    [
        lambda a: a @ (a + 1).T,
        lambda a: a[:, :14] @ a[:, :14] + a.T[:14],
        lambda a: a[:, :14].T @ a[:, :14].T,
        lambda a: (a @ a.T)[7:, :7],
        lambda a: da.cov(a + 1j * a[::-1]),
        lambda a: da.ma.masked_less(a, 0).dot(da.ma.masked_less(a, 0).T),
        lambda a: da.tensordot(a[:, :14], a[:, :14].T, axes=(0, 0)),
    ],
)
def test_other_products_stay(build):
    product = build(da.from_array(VALUES, 7))
    assert not is_mirrored(product)
    assert_same_as_dask(product)


@pytest.mark.filterwarnings("ignore:Increasing number of chunks")
def test_partial_sums_do_not_pile_up():
    a = da.from_array(VALUES, (1, 12))
    compute((a @ a.T).sum())
    graph = get.last
    last_uses = {}
    for position, key in enumerate(graph.order):
        last_uses.update(dict.fromkeys(graph.nodes[key].dependencies, position))
    changes = np.zeros(len(graph.order), int)
    for position, key in enumerate(graph.order):
        if type(key) is tuple and key[0].startswith("chunk_sum-"):
            changes[position] += 1
            changes[last_uses[key]] -= 1
    assert 0 < changes.cumsum().max() <= 8


def negate_in_place(block):
    assert block.flags.c_contiguous
    block *= -1
    return block


def test_explain_counts_the_products_that_run():
    a = da.from_array(VALUES, (4, 5))
    with dask.config.set(ANY_SIZE):
        assert f"matmul ({count_products(a @ a.T)})" in starling.explain(a @ a.T)


def test_a_journal_keeps_the_original_tasks(monkeypatch):
    monkeypatch.setattr(OutputSaver, "observes_tasks", True)
    a = da.from_array(VALUES, 7)
    assert not is_mirrored(a @ a.T)


def test_a_function_gets_private_blocks_in_c_order(client, monkeypatch):
    found = []
    find_twins = symmetric_products._find_twins
    monkeypatch.setattr(symmetric_products, "_find_twins", lambda *args: found.append(find_twins(*args)) or found[-1])
    a = client.persist(da.from_array(VALUES, 5) + 0)
    with dask.config.set(ANY_SIZE):
        result = (a @ a.T).map_blocks(negate_in_place, dtype=float).compute(scheduler=client)
    np.testing.assert_allclose(result, -VALUES @ VALUES.T, atol=1e-12)
    assert any(found)
