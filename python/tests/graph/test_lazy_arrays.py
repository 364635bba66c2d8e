"""Arrays with large blocks are lowered lazily also in smaller graphs, and the shortcuts give what Dask's tasks give."""

import operator

import dask
import dask.array as da
import numpy as np
import pytest
from dask._task_spec import Alias, List, Task, TaskRef, convert_legacy_graph
from dask.highlevelgraph import HighLevelGraph

from starling import Client
from starling._dask_compat import flat_tasks, graphs, releases
from starling._dask_compat.lazy_tasks import ChainTask, LazyTask, flatten_node
from starling._dask_compat.task_shapes import shape_of
from starling._graph import pipeline

pytestmark = pytest.mark.skipif(not releases.schedules_expressions(), reason="Dask expands the whole graph")
LARGE_BLOCK = 128, 128
"""128 KiB of `float64`."""


def maps(count, block=LARGE_BLOCK):
    return da.ones((count, *block), chunks=(1, *block)) * 2


def lower(*collections):
    lowered, _ = graphs.lower_collections(list(collections), optimize_graph=True, finalize=False)
    return lowered.graph


def has_lazy_tasks(nodes):
    return any(isinstance(node, LazyTask) for node in nodes.values())


def test_a_smaller_graph_is_lazy_only_with_enough_tasks_and_large_blocks():
    assert has_lazy_tasks(lower(maps(128)))
    assert not has_lazy_tasks(lower(maps(127)))
    assert not has_lazy_tasks(lower(maps(128, (128, 127))))
    assert not has_lazy_tasks(lower(dask.delayed(list)(maps(128).to_delayed().ravel().tolist())))


@pytest.mark.slow
def test_a_journal_gets_the_tasks_of_dask(client, tmp_path, monkeypatch):
    """The journals of earlier releases have their fingerprints."""
    are_lazy = []
    run_passes = pipeline.run_passes

    def note_graph(graph, *args):
        are_lazy.append(has_lazy_tasks(graph.nodes))
        run_passes(graph, *args)

    monkeypatch.setattr(pipeline, "run_passes", note_graph)
    total = maps(128).sum()
    assert total.compute(scheduler=client) == 2**22
    with Client(client.cluster, resume=tmp_path / "journal", set_as_default=False) as resumed:
        assert total.compute(scheduler=resumed) == 2**22
        assert resumed.compute(total + 1).result() == 2**22 + 1
    assert are_lazy == [True, False, False]


def canonical(task):
    shape = shape_of(task.structure)
    literals = [task.literals[at] for at in shape.literals]
    return shape.calls, shape.result, literals, [task.inputs[at] for at in shape.inputs]


def test_the_task_of_a_layer_is_flattened_as_the_one_that_it_stands_for():
    x = maps(128)
    # These reductions have layers with the same nesting and other functions.
    nodes = lower(x.sum(0), x.max(0), x.map_blocks(lambda block, block_id: block, dtype=float))
    tasks = []
    for node in nodes.values():
        tasks += node.tasks if type(node) is ChainTask else [node]
    assert all(isinstance(task, LazyTask) for task in tasks)
    for task in tasks:
        assert canonical(flatten_node(task)) == canonical(flat_tasks.flatten_task(task.expand()))


@pytest.mark.parametrize(
    "arguments",
    [
        (),
        (TaskRef("a"), (slice(1), 2)),
        (3, Alias("b", "a"), slice(2), TaskRef("b")),
        (TaskRef("a"), TaskRef("a")),
        (List(TaskRef("a")), 0),
        tuple(map(TaskRef, "abcdefgh")),
    ],
)
def test_a_single_call_is_flattened_as_any_task(arguments, monkeypatch):
    task = Task("task", print, *arguments)
    quick = flat_tasks.flatten_with_keys(task)
    monkeypatch.setattr(flat_tasks, "_flatten_single_call", lambda _: None)
    assert quick == flat_tasks.flatten_with_keys(task)


def test_a_selection_is_converted_as_by_dask():
    x = maps(128)
    block = x.name, 0, 0, 0
    arguments = [
        (block, (slice(1), slice(None))),
        (block, (slice(1), (x.name, 1, 0, 0))),
        ((x.name, 128, 0, 0), (slice(1),)),
        ((abs, block), (slice(1),)),
        (([1], 2), (slice(1),)),
    ]
    layer = {("selection", number): (operator.getitem, *each) for number, each in enumerate(arguments)}
    graph = HighLevelGraph.from_collections("selection", layer, dependencies=[x])
    selections = da.Array(graph, "selection", ((1,) * len(layer),), meta=np.empty(0))
    with dask.config.set({"optimization.fuse.active": False}):
        nodes = lower(selections)
    assert has_lazy_tasks(nodes)
    for key, task in convert_legacy_graph(layer, set(graph)).items():
        assert flat_tasks.flatten_task(nodes[key]) == flat_tasks.flatten_task(task)


@pytest.mark.slow
@pytest.mark.parametrize("is_sliced", [False, True])
def test_a_local_rechunk_takes_lazy_sources_whole(client, monkeypatch, is_sliced):
    values = np.arange(16.0 * 512 * 256).reshape(16, 512, 256)
    monkeypatch.setattr("starling._dask_compat.lazy_lowering._FAST_TASKS_MIN", 1)
    graphs_sent = []
    pickle_tasks = pipeline.pickle_tasks
    monkeypatch.setattr(pipeline, "pickle_tasks", lambda it, run: graphs_sent.append(it) or pickle_tasks(it, run))
    index = np.s_[1:, 8:] if is_sliced else np.s_[:]
    with client.as_current(), dask.config.set(scheduler=client):
        rechunked = (da.from_array(values, (2, -1, -1)) + 1)[index][:, :, :: -1 if is_sliced else 1].rechunk(
            (-1, 64, -1)
        )
        result = rechunked.compute()
    np.testing.assert_array_equal(result, (values + 1)[index][:, :, :: -1 if is_sliced else 1])
    assert graphs_sent[-1].whole_outputs
