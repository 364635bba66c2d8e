"""Lowering passes find their tasks wherever Dask has put them, and leave the program's own graph unchanged."""

import operator

import dask
import dask.dataframe as dd
import pandas as pd
import pytest
from dask._task_spec import Task, TaskRef

from starling import _passes
from starling._dask_compat.flat_tasks import flatten_task
from starling._dask_compat.fused_tasks import replace_steps, with_call

ROWS = pd.DataFrame({"k": [0, 1] * 20, "x": range(40)})


def test_steps_are_replaced_layer_by_layer():
    def negate_then_add(name, number):
        negated = Task((f"neg-{name}", number), operator.neg, number)
        return Task.fuse(negated, Task((name, number), operator.add, TaskRef(negated.key), 10))

    def replace(steps):
        return [with_call(step, operator.pos, *step.args) for step in steps] if len(steps) == 2 else None

    graph = {(name, i): negate_then_add(name, i) for name, count in (("a", 2), ("b", 3)) for i in range(count)}
    graph["c", 1] = Task(("c", 1), abs, -1)
    replaced = replace_steps(graph, lambda function: function is operator.neg, replace)
    assert [task({}) for task in replaced.values()] == [10, 11, 10, 9, 8, 1]
    assert [task({}) for task in graph.values()] == [10, 9, 10, 9, 8, 1]


@pytest.mark.slow
@pytest.mark.parametrize(
    "wrap",
    [lambda it: it, lambda it: it.to_delayed(), dask.delayed(str)],
    ids=["as it is", "to_delayed", "as an argument"],
)
def test_the_keys_of_a_shuffle_are_hashed_directly(client, tmp_path, wrap):
    write = dd.from_pandas(ROWS, 40).shuffle("k").to_parquet(tmp_path, partition_on="k", compute=False)
    settings = _passes.read_settings()
    lowered, _ = _passes.lower_collections([wrap(write)], optimize_graph=True, finalize=True, settings=settings)
    literals = (it for node in lowered.graph.values() for it in getattr(flatten_task(node), "literals", ()))
    names = {getattr(getattr(it, "func", it), "__name__", None) for it in literals if callable(it)}
    assert "assign_targets" in names
    client.compute(wrap(write)).result()
    assert sorted(path.name for path in tmp_path.iterdir()) == ["k=0", "k=1"]
    assert sorted(pd.read_parquet(tmp_path).x) == list(ROWS.x)
