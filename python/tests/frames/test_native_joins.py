"""Joins on the engine that are written with `to_parquet`, or have a key with half of the rows."""

import contextlib

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pyarrow.parquet as pq
import pytest
from pandas.testing import assert_frame_equal

import starling
from starling._frames.checks import pandas_quirks
from starling._frames.compute import outcomes

pytestmark = [pytest.mark.full_program, pytest.mark.usefixtures("native_frames")]

ORDERED_JOINS = ["left", "right", "outer", *([] if pandas_quirks.REORDERS_INNER_JOINS else ["inner"])]
TASKS = {"scheduler": "sync", "starling.native": "off", "dataframe.shuffle.method": "tasks"}


def store(rows, folder, partitions):
    with dask.config.set(TASKS):
        dd.from_pandas(rows, partitions).to_parquet(folder, write_index=False, compression=None)
    return dd.read_parquet(folder)


@pytest.fixture(scope="module")
def sides(tmp_path_factory):
    random, folder = np.random.default_rng(0), tmp_path_factory.mktemp("sides")
    names = pd.array(["a", "b", None, "a long name, which no view holds"], "string[pyarrow]")
    left = pd.DataFrame({"key": random.integers(0, 30, 200), "name": names.take(random.integers(0, 4, 200))})
    right = pd.DataFrame({"key": random.integers(10, 40, 60), "name": names.take(random.integers(0, 4, 60))})
    left, right = left.assign(price=random.random(200)), right.assign(count=np.arange(60))
    return store(left, folder / "left", 5), store(right, folder / "right", 4)


def assert_written_as_by_tasks(lazy, folder, **options):
    lazy.to_parquet(folder / "found", **options)
    with dask.config.set(TASKS):
        lazy.to_parquet(folder / "expected", **options)
    names = sorted(path.name for path in (folder / "expected").iterdir())
    assert sorted(path.name for path in (folder / "found").iterdir()) == names
    for name in names:
        found, expected = (pq.read_table(folder / side / name) for side in ("found", "expected"))
        assert found.equals(expected), name
        assert_frame_equal(found.to_pandas(), expected.to_pandas())


def is_written_by_engine(lazy, folder):
    return "Python:" not in starling.explain(lazy.to_parquet(folder / "explained", compute=False))


@pytest.mark.parametrize("how", ORDERED_JOINS)
def test_the_files_are_those_of_tasks(sides, tmp_path, how):
    joined = sides[0].merge(sides[1], how, ["key", "name"] if how == "outer" else "key")
    joined = joined.assign(total=joined.price * 2)
    joined = joined[joined.total.fillna(1) > 0.2]
    assert is_written_by_engine(joined, tmp_path)
    assert_written_as_by_tasks(joined, tmp_path, name_function="rows-{}.parquet".format)
    assert outcomes == {"native": 1}


@pytest.mark.parametrize("how", [how for how in ORDERED_JOINS if how != "outer"])
def test_a_broadcast_join_is_written_by_partition(sides, tmp_path, how):
    partitions = 1 if how == "right" else 4
    large, small = sides[0], sides[1].repartition(npartitions=partitions)
    joined = dd.merge(*((small, large) if how == "right" else (large, small)), how, "key", broadcast=True)
    joined = joined[joined.price > 0.2]
    assert is_written_by_engine(joined, tmp_path)
    assert_written_as_by_tasks(joined, tmp_path)
    assert outcomes == {"native": 1}


def test_the_engine_writes_a_broadcast_join_by_default_only_after_a_selective_filter(sides, tmp_path):
    large, small = sides[0], sides[1].repartition(npartitions=1)
    with dask.config.set({"starling.native-min-size": 1}):
        assert not is_written_by_engine(large.merge(small, "left", "key"), tmp_path)
        assert is_written_by_engine(large[large.key == 35].merge(small, "left", "key"), tmp_path)


def test_several_lookups_in_fused_files_are_written_together(sides, tmp_path):
    labels = dd.from_pandas(pd.DataFrame({"key": range(20), "label": np.arange(20) / 2}), 1)
    joined = sides[0][["key"]].merge(labels, "left").merge(sides[0].groupby("key").price.max().reset_index(), "left")
    assert "CREATE TABLE" in starling.explain(joined.to_parquet(tmp_path / "explained", compute=False))
    assert_written_as_by_tasks(joined, tmp_path)
    assert outcomes == {"native": 1}
    assert not is_written_by_engine(joined[joined.label > joined.label.mean()], tmp_path)


def test_a_filter_before_the_join_may_repeat_an_expression(sides, tmp_path):
    left = sides[0][sides[0].key % 2 == 0]
    assert_written_as_by_tasks(left.merge(sides[1], "left", "key"), tmp_path)
    assert outcomes == {"native": 1}


def test_the_inputs_may_come_from_python(sides, tmp_path):
    left = sides[0].map_partitions(lambda part: part[part.key > 3], meta=sides[0]._meta)
    sides[1].to_csv(tmp_path / "right", index=False, compute_kwargs={"scheduler": "sync"})
    joined = left.merge(dd.read_csv(tmp_path / "right" / "*"), "left", "key")
    assert "each of 5 partitions" in starling.explain(joined.to_parquet(tmp_path / "explained", compute=False))
    assert_written_as_by_tasks(joined, tmp_path)
    assert outcomes == {"native": 1}


def test_steps_that_need_other_partitions_are_left_to_tasks(sides, tmp_path):
    joined = sides[0].merge(sides[1], "left", "key")
    for number, lazy in enumerate(
        [joined[joined.price > joined.price.mean()], joined.assign(next=joined["count"] + 1)]
    ):
        assert not is_written_by_engine(lazy, tmp_path)
        assert_written_as_by_tasks(lazy, tmp_path / str(number))


@pytest.mark.filterwarnings("ignore::starling.NativeWarning")
def test_integers_that_a_gap_would_round_are_left_to_tasks(sides, tmp_path):
    right = sides[1].assign(count=sides[1]["count"] + 2**53)
    assert_written_as_by_tasks(sides[0].merge(right, "left", "key"), tmp_path)
    assert outcomes == {"failed": 1}


@pytest.fixture(scope="module")
def small_client():
    with starling.Client(n_workers=2, threads_per_worker=1, memory_limit="64MB", set_as_default=False) as client:
        yield client


@pytest.fixture(scope="module")
def skewed(tmp_path_factory):
    """The rows of the frequent key take more than a task may fetch."""
    count, folder = 30_000, tmp_path_factory.mktemp("skewed")
    numbers = np.arange(count)
    texts = pd.array([f"{number:08}" * 200 for number in numbers], "string[pyarrow]")
    heavy = pd.DataFrame({"key": np.where(numbers % 2, numbers, 0), "text": texts, "row": numbers * 1.0})
    light = pd.DataFrame({"key": np.arange(count + 100), "group": np.arange(count + 100) % 3 * 1.0})
    return store(heavy, folder / "heavy", 16), store(light, folder / "light", 16)


@contextlib.contextmanager
def expect_spilled_inputs(client):
    with (
        dask.config.set({"scheduler": client, "starling.native": "require"}),
        starling.get_task_stream(client) as tasks,
    ):
        yield
    assert any("spill a large input" in str(record["key"]) for record in tasks.data)


def test_a_key_with_half_of_the_rows_is_written(small_client, skewed, tmp_path):
    heavy, light = skewed
    with expect_spilled_inputs(small_client):
        assert_written_as_by_tasks(heavy.merge(light, "left", "key"), tmp_path, compression=None)


def test_a_key_with_half_of_the_rows_is_grouped(small_client, skewed):
    heavy, light = skewed
    with expect_spilled_inputs(small_client):
        found = light.merge(heavy, "left", "key").groupby("group").agg({"text": "max", "row": "sum"}).compute()
    with dask.config.set(TASKS):
        joined = light.compute().merge(heavy.compute(), "left", "key")
    assert_frame_equal(found.sort_index(), joined.groupby("group").agg({"text": "max", "row": "sum"}))
