"""Starling's tasks for a shuffle give exactly the partitions of Dask's."""

import random

import dask
import dask.dataframe as dd
import pandas as pd
import pytest
from frame_sources import edge_case_table
from pandas.testing import assert_frame_equal

from starling._frames import shuffle

SHAPES = {
    "plain": lambda data, number: data,
    "nullable": lambda data, number: data.astype({"gap": "Int64", "flag": "boolean", "s": object}),
    "durations": lambda data, number: data.assign(t=data.t - pd.Timestamp(0)).set_index("zoned"),
    "strings as labels": lambda data, number: data.set_index("s").rename_axis(columns="field"),
    "two levels": lambda data, number: data.set_index(["s", "k"]),
    "unknown categories": lambda data, number: data.astype({"s": "category"}),
    "a dtype for each partition": lambda data, number: data.astype({"k": ["int8", "float64", "Float64"][number % 3]}),
}


def partitions_of(lazy, client, mode):
    with dask.config.set({"starling.native": mode}):
        lowered = lazy.optimize()
        graph = lowered.__dask_graph__()
    assert any(getattr(task, "func", None) is shuffle.split for task in graph.values()) == (mode == "on")
    return client.get(graph, lowered.__dask_keys__())


def assert_as_by_dask(client, parts, **options):
    with dask.config.set({"dataframe.convert-string": False}):
        lazy = dd.from_map(lambda part: part, parts, enforce_metadata=False).shuffle("n", **options)
    for native, reference in zip(partitions_of(lazy, client, "on"), partitions_of(lazy, client, "off"), strict=True):
        assert_frame_equal(native, reference, check_exact=True)


@pytest.mark.parametrize("ignore_index", [False, True])
@pytest.mark.parametrize("shape", SHAPES)
def test_awkward_partitions(client, shape, ignore_index):
    rng = random.Random(shape)
    parts = [SHAPES[shape](edge_case_table(rng, rows).to_pandas(), at) for at, rows in enumerate([30, 3, 25, 0])]
    assert_as_by_dask(client, parts, ignore_index=ignore_index, npartitions=rng.randint(4, 12))


@pytest.mark.parametrize("count", [34, 41])
def test_one_stage_gives_the_order_of_two(client, count):
    parts = [pd.DataFrame({"n": range(at, 300, 3), "source": at}) for at in range(34)]
    assert_as_by_dask(client, parts, npartitions=count)
