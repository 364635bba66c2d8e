"""Starling's tasks for a shuffle give exactly the partitions of Dask's, for any bundles. No cluster is needed."""

import dataclasses
import pickle
import random

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from frame_sources import edge_case_table
from pandas.testing import assert_frame_equal

from starling._dask_compat.expressions import AssignPartitioningIndex
from starling._dask_compat.graphs import Lowered, Task, TaskRef
from starling._frames.checks import self_checks
from starling._protocol import serialization
from starling._shuffle.frames import hashing, pieces, sizes, tasks
from starling._shuffle.frames.planning import Capacity, choose_width
from starling._stored import frame_shuffle


class Subclass(pd.DataFrame):
    @property
    def _constructor(self):
        return Subclass


def with_attrs(data, number):
    data.attrs = {"unit": "m"}
    return data


SHAPES = {
    "plain": lambda data, number: data,
    "nullable": lambda data, number: data.astype({"gap": "Int64", "flag": "boolean", "s": object}),
    "Arrow": lambda data, number: data.convert_dtypes(dtype_backend="pyarrow").astype({"s": "string[pyarrow]"}),
    "durations": lambda data, number: data.assign(t=data.t - pd.Timestamp(0)).set_index("zoned"),
    "strings as labels": lambda data, number: data.set_index("s").rename_axis(columns="field"),
    "objects as labels": lambda data, number: data.set_axis(pd.Index(data.n.to_numpy(), dtype=object)),
    "two levels": lambda data, number: data.set_index(["s", "k"]),
    "missing integer labels": lambda data, number: data.set_axis(
        pd.MultiIndex([[1, 2], ["a"]], [np.arange(len(data)) % 3 - 1, np.zeros(len(data), int)])
    ),
    "known categories": lambda data, number: data.assign(s=pd.Categorical.from_codes(data.n % 3 - 1, ["b", "a"])),
    "unknown categories": lambda data, number: data.assign(s=pd.Categorical(data.n % 5 + number)),
    "categories as labels": lambda data, number: data.set_axis(pd.CategoricalIndex(data.n % 5 + number)),
    "a dtype for each partition": lambda data, number: data.astype({"k": ["int8", "float64", "Float64"][number % 3]}),
    "wide integers": lambda data, number: data.assign(k=-(2 ** (15 * number)) - 1, u=np.uint64(2**64 - 1 - number)),
    "intervals and periods": lambda data, number: data.assign(
        i=pd.interval_range(0, periods=len(data)), p=pd.period_range("2020", periods=len(data), freq="D")
    ),
    "subclass": lambda data, number: Subclass(data),
    "attrs": with_attrs,
}


def lower(parts, key="n", selected=None, **options):
    """The `TaskShuffle`, and the graph of Dask's own tasks."""
    with dask.config.set({"dataframe.convert-string": False}):
        rows = dd.from_map(lambda part: part, parts, meta=parts[0][:0], enforce_metadata=False)
        lowered = rows.shuffle(key, shuffle_method="tasks", **options).expr.lower_completely()
    expr = next(it for it in lowered.walk() if type(it).__name__ == "TaskShuffle")
    expr = expr if selected is None else expr.substitute_parameters({"_partitions": selected})
    with self_checks.probing("TaskShuffle"):
        return expr, expr.__dask_graph__()


def tasks_of(expr, width=1, boundaries=None):
    described = dataclasses.replace(tasks.describe_shuffle(expr), width=width)
    layer = described.exchange_layer() | tasks.read_layer([described])
    if boundaries:
        ranges, keys = described.range_tasks(0, boundaries)
        drops_labels = described.label_groups is not None
        for key, target in described.outputs.items():
            if target in keys:
                layer[key] = Task(key, pieces.concat_ranges, drops_labels, *map(TaskRef, keys[target]))
        layer |= ranges
    return layer


def assert_as_by_dask(parts, variants, **options):
    expr, graph = lower(parts, **options)
    expected = dask.get(graph, expr.__dask_keys__())
    for variant in variants:
        for actual, reference in zip(
            dask.get(graph | tasks_of(expr, *variant), expr.__dask_keys__()), expected, strict=True
        ):
            assert_frame_equal(actual, reference, check_exact=True)
            assert (type(actual), actual.attrs) == (type(reference), reference.attrs)


@pytest.mark.slow
@pytest.mark.parametrize("shape", SHAPES)
def test_awkward_partitions(shape):
    rng = random.Random(shape)
    parts = [SHAPES[shape](edge_case_table(rng, rows).to_pandas(), at) for at, rows in enumerate([30, 3, 25, 0, 9])]
    count = rng.randint(5, 8)
    assert_as_by_dask(parts, [(1,), (rng.randint(2, count), [0, 2, 5])], npartitions=count)
    assert_as_by_dask(parts, [(rng.randint(2, count),)], ignore_index=True, selected=[4, 1, 1, 2], npartitions=count)


@pytest.mark.slow
@pytest.mark.parametrize("ignore_index", [False, True])
@pytest.mark.parametrize("count", [2, 4, 10, 12])
def test_one_pass_gives_the_result_of_several_stages(count, ignore_index):
    """Each source has rows for each target, since Dask's categories otherwise depend on the stages."""
    parts = [
        pd.DataFrame({"n": range(at, 200 + at), "source": at, "c": pd.Categorical([at % 4, None, 9, 9] * 50)})
        for at in range(10)
    ]
    assert_as_by_dask(parts, [(1, [0, 3, 10]), (3,)], npartitions=count, ignore_index=ignore_index, max_branch=3)


def test_frames_without_rows_or_without_values_of_fixed_width():
    objects = pd.DataFrame({"n": ["a", 1, None]}, dtype=object)
    assert_as_by_dask([objects, objects[:0]], [(1,), (2,)], ignore_index=True, npartitions=9)
    assert_as_by_dask([objects[:0].astype("string[pyarrow]")] * 2, [(1,), (2,)])


@pytest.mark.slow
@pytest.mark.parametrize("shape", ["plain", "nullable", "Arrow", "strings as labels", "unknown categories"])
def test_keys_are_hashed_as_by_dask(shape):
    frame = SHAPES[shape](edge_case_table(random.Random(shape), 40).to_pandas(), 0)
    with dask.config.set({"dataframe.convert-string": False}):
        rows = dd.from_map(lambda _: frame, range(32), meta=frame[:0], enforce_metadata=False)
    names = [name for name in ("s", "gap", "flag", "t") if name in frame]
    for keys in (*([name] for name in names), names):
        lowered = rows.shuffle(keys, shuffle_method="tasks").expr.lower_completely()
        expr = next(it for it in lowered.walk() if type(it).__name__ == "AssignPartitioningIndex")
        task = hashing.hash_directly(Lowered(expr._layer(), [], {}, []))[expr._name, 0]
        assert task.func is hashing.assign_targets
        actual = task({(expr.frame._name, 0): frame})
        assert_frame_equal(actual, expr.operation(frame, *expr.operands[1:]), check_exact=True)


def hash_keys_directly(frame, keys):
    """Returns the function that the pass leaves in the tasks that assign the targets."""
    operation = AssignPartitioningIndex.operation
    graph = {}
    for number in range(32):
        key = ("assign", number)
        graph[key] = Task(key, operation, TaskRef(("rows", number)), keys, "_partitions", 32, frame[:0], False)
    return hashing.hash_directly(Lowered(graph, [], {}, []))["assign", 0].func


def test_a_failure_of_direct_hashing_is_left_to_the_pass_to_report(monkeypatch):
    monkeypatch.setattr(hashing, "partitioning_index", None)
    with pytest.raises(TypeError, match="not callable"):
        hash_keys_directly(pd.DataFrame({"k": [1]}), ["k"])


@pytest.mark.parametrize(
    ("frame", "keys"),
    [
        (pd.DataFrame({"k": [1]}), []),
        (pd.DataFrame([[1, 2]], columns=["k", "k"]), ["k"]),
        (pd.DataFrame({("k", "a"): [1], ("k", "b"): [2]}), ["k"]),
        (pd.DataFrame({"k": [1]}, index=pd.interval_range(0, 1)), ["k"]),
    ],
    ids=["no keys", "repeated name", "two levels", "index of intervals"],
)
def test_direct_hashing_declines_odd_frames(frame, keys):
    assert hash_keys_directly(frame, keys) is AssignPartitioningIndex.operation


def write_of(frame, count, **options):
    expr, graph = lower([frame] * 2, npartitions=count, **options)
    layer = tasks_of(expr)
    return dask.get(graph | layer, (f"write-{expr._name}", 0))


def pickled_bytes(values):
    return sum(len(buffer) for value in values for buffer in serialization.dumps_result(value))


@pytest.mark.slow
def test_pieces_hold_only_their_own_rows():
    rows = np.arange(20_000)
    words = pd.array([f"{number:010}" for number in rows], "string[pyarrow]")
    frame = pd.DataFrame({"n": rows, "x": rows / 2, "s": words, "c": pd.Categorical(words)})
    write = write_of(frame, 50)
    # The integer, the code and the label have 2 bytes each, and the string has 1 for its length.
    assert pickled_bytes(write) < 1.03 * len(frame) * (2 + 8 + 11 + 2 + 2)
    assert pickled_bytes(write_of(frame, 50, selected=[3])) < 1.3 * pickled_bytes(write) / 50
    assert pickle.dumps(write[:-1]) == pickle.dumps(write_of(frame.copy(), 50)[:-1])
    assert len(serialization.dumps_result(write_of(frame, 2)[0])) == 3


@pytest.mark.slow
def test_the_graph_and_the_summaries_grow_with_sources_plus_targets():
    frame = pd.DataFrame({"n": range(5000)})
    expr, _ = lower([frame] * 40, npartitions=4000, selected=range(30))
    layer = tasks_of(expr.substitute_parameters({"_partitions": None}))
    assert sum(len(task.dependencies) for task in layer.values()) < 4 * (40 + 4000)
    assert pickled_bytes(write_of(frame, 4000)[-1:]) < 3000


def test_sizes_are_estimated_from_the_largest_shares():
    shares = np.random.default_rng(0).poisson(50, (200, 1000)).astype(float)
    shares[:, 7] += 5000
    shares[100:, 9] += 800
    totals = sizes.total_sizes(list(map(sizes._largest_shares, shares)), 1000)
    np.testing.assert_allclose(totals, shares.sum(axis=0), rtol=0.1)


def test_only_small_targets_share_a_bundle():
    cluster = Capacity(threads=4, task_bytes=[10**9] * 4, thread_bytes=10**9)
    assert 20 <= choose_width(10**9, 1000, 1000, cluster) <= 50
    assert choose_width(10**12, 10_000, 10_000, cluster) == choose_width(4 * 10**9, 100, 100, cluster) == 1
    assert choose_width(10**10, 10_000, 10_000, cluster) * 10**6 <= 10**9 / 16
    assert choose_width(1000, 1000, 1000, cluster) <= 1000 / cluster.threads


def test_the_tasks_of_protocol_10_still_work():
    frame = pd.DataFrame({"x": [1.0, 2.0, 3.0], "_partitions": [1, 0, 1]})
    shards = frame_shuffle.split(frame, 2, False)
    assert b"starling._frames.shuffle" in pickle.dumps(shards)
    assert_frame_equal(frame_shuffle.join(False, shards[1], shards[1]), frame.iloc[[0, 2, 0, 2]])
