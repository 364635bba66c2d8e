"""An exchange in a Dask graph: on a cluster, each read fetches only its own pieces."""

from __future__ import annotations

import os

import dask
import pytest
from dask._task_spec import fuse_linear_task_spec

from starling._dask_compat.exchange import exchange_tasks
from starling._dask_compat.graphs import Task, TaskRef

SOURCES, BUNDLES = 5, 3


def graph_of(side, on_load=None):
    """Loading a piece of the last bundle calls `on_load`."""

    class Piece:
        def __reduce__(self):
            return on_load

    def write(source):
        pieces = [(side, source, bundle) for bundle in range(BUNDLES)]
        return [*pieces[:-1], Piece()] if on_load else pieces

    writes = {(f"write-{side}", source): Task((f"write-{side}", source), write, source) for source in range(SOURCES)}
    tasks, keys = exchange_tasks(f"exchange-{side}", list(writes), BUNDLES)
    return writes | tasks, keys


def test_a_read_takes_its_bundle_of_two_exchanges(client):
    (left, left_keys), (right, right_keys) = graph_of("left"), graph_of("right")
    reads = {
        ("read", number): Task(("read", number), lambda *sides: sides, *map(TaskRef, keys))
        for number, keys in enumerate(zip(left_keys, right_keys, strict=True))
    }
    graph, wanted = left | right | reads, [*reads, left_keys[1]]
    assert client.get(graph, wanted) == list(dask.get(graph, wanted))


@pytest.mark.parametrize("count", [1, 2])
def test_other_bundles_are_not_loaded_even_after_dask_has_fused_the_graph(client, count):
    graph, keys = graph_of("left", on_load=(os.stat, ("",)))
    reads = {("read", number): Task(("read", number), len, TaskRef(keys[number])) for number in range(count)}
    assert client.get(fuse_linear_task_spec(graph | reads, list(reads)), list(reads)) == [SOURCES] * count


def test_a_write_that_is_also_wanted_stays_whole(client):
    graph, keys = graph_of("left")
    wanted = [("write-left", 2), *keys]
    assert client.get(graph, wanted) == list(dask.get(graph, wanted))
