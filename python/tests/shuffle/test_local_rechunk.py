"""A rechunk on one machine reads its sources whole."""

import dask
import dask.array as da
import numpy as np
import pytest

from starling._blocks.settings import why_not_applied
from starling._dask_compat.releases import schedules_expressions
from starling._graph import pipeline
from starling._graph.target import TargetCluster
from starling._shuffle.arrays import local_rechunk

VALUES = np.arange(4 * 64 * 1024.0).reshape(256, 1024)


@pytest.fixture
def graphs(monkeypatch):
    """The graphs that are submitted from now on."""
    found = []
    pickle_tasks = pipeline.pickle_tasks
    monkeypatch.setattr(
        pipeline, "pickle_tasks", lambda graph, *args: found.append(graph) or pickle_tasks(graph, *args)
    )
    return found


def assert_read_whole(graph):
    # Earlier releases of Dask do not tell the size of the blocks.
    assert not schedules_expressions() or (graph.whole_outputs and not graph.exchanges)


def rows():
    return da.from_array(VALUES, (64, -1)) + 0


def negate_in_place(block):
    block *= -1
    return block


def test_a_target_is_private_and_a_persisted_source_is_not_copied(client, graphs):
    source = client.persist(rows())
    result = source.rechunk((-1, 256)).map_blocks(negate_in_place)
    np.testing.assert_array_equal(result.compute(scheduler=client), -VALUES)
    assert_read_whole(graphs[-1])
    assert graphs[-1].whole_outputs <= graphs[-1].existing.keys()
    np.testing.assert_array_equal(source.compute(scheduler=client), VALUES)


def test_slices_of_the_same_blocks_need_no_tasks(client, graphs):
    source = rows()
    result = da.stack([source[start : start + 128] for start in range(0, 128, 16)]).rechunk((-1, -1, 256))
    np.testing.assert_array_equal(result.compute(scheduler=client), result.compute(scheduler="sync"))
    assert_read_whole(graphs[-1])


def test_a_rechunk_that_may_spill_stays_an_exchange(client, graphs, monkeypatch):
    monkeypatch.setattr(TargetCluster, "local_worker_memory", lambda _: 4 * VALUES.nbytes)
    assert rows().rechunk((-1, 256)).sum().compute(scheduler=client) == VALUES.sum()
    assert graphs[-1].exchanges


@pytest.mark.skipif(bool(why_not_applied(2**30)), reason="these releases have no fast blocks")
def test_the_lazy_steps_after_an_exchange_are_native(client, graphs, monkeypatch):
    monkeypatch.setattr(TargetCluster, "local_worker_memory", lambda _: 1)
    source = da.ones((1024, 2048), chunks=(16, -1))
    with dask.config.set({"array.rechunk.method": "p2p"}):
        total = (source.rechunk((-1, 64)) * 3 + source[0]).sum(axis=0)
    np.testing.assert_array_equal(total.compute(scheduler=client), np.full(2048, 4096.0))
    graph = graphs[-1]
    readers = {key for key, node in graph.nodes.items() if any("bundle" in str(name) for name in node.dependencies)}
    assert len(readers) == 32
    assert readers <= graph.native


def test_a_rechunk_of_which_little_is_needed_stays_an_exchange(client, graphs):
    assert rows().rechunk((-1, 256))[:, :9].sum().compute(scheduler=client) == VALUES[:, :9].sum()
    assert graphs[-1].exchanges


def test_random_rechunks_keep_their_values(client, graphs, monkeypatch):
    monkeypatch.setattr(local_rechunk, "_PIECE_BYTES_MIN", 0)
    monkeypatch.setattr(local_rechunk, "_SOURCE_BYTES_MIN", 0)
    rng = np.random.default_rng(0)
    for _ in range(15):
        expected = rng.random((24, 20))
        array = da.from_array(expected, (int(rng.integers(3, 9)), -1))
        for chunks in (rng.integers(11, 30), rng.integers(3, 7)), (rng.integers(3, 7), rng.integers(9, 30)):
            array = array.rechunk(tuple(map(int, chunks)))
            if rng.random() < 0.5:
                array = array[::-1, 1:]
                expected = expected[::-1, 1:]
        np.testing.assert_array_equal(array.compute(scheduler=client, optimize_graph=rng.random() < 0.7), expected)
    assert not schedules_expressions() or sum(bool(graph.whole_outputs) for graph in graphs) >= 10


def test_a_lazy_chain_that_reads_an_exchange_joins_its_consumer(client, graphs, monkeypatch):
    monkeypatch.setattr(TargetCluster, "local_worker_memory", lambda _: 1)
    columns = da.ones((1024, 2048), chunks=(16, -1)).rechunk((-1, 64), method="p2p")[1:]
    result = da.concatenate([columns + da.arange(2048, chunks=64), da.zeros((1, 2048), chunks=64)]).max(axis=0)
    np.testing.assert_array_equal(result.compute(scheduler=client), np.arange(1, 2049))
    assert graphs[-1].exchanges
