"""The engine gives pandas' answer, or leaves the computation to Python's tasks."""

import os

import dask.dataframe as dd
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from frame_comparison import difference_in_any_order
from pandas.testing import assert_frame_equal, assert_series_equal

import starling
from starling._frames.compute import outcomes
from starling._frames.tasks import footers

pytestmark = [pytest.mark.full_program, pytest.mark.usefixtures("native_frames")]

NAT = -(2**63)
BILLS = pd.DataFrame({"shop": np.arange(60) * 7 % 11, "cost": np.arange(60) * 100.0, "tip": np.arange(60) / 8})


def write_and_read(data, folder, partitions=3):
    dd.from_pandas(data, partitions).to_parquet(folder, compute_kwargs={"scheduler": "sync"})
    return dd.read_parquet(folder)


@pytest.fixture(scope="module")
def bills(tmp_path_factory):
    return write_and_read(BILLS, tmp_path_factory.mktemp("bills"))


@pytest.mark.parametrize("columns", [["cost", "tip"], ["tip", "cost"]])
@pytest.mark.parametrize(
    "how",
    [
        {"tip": "sum", "cost": "mean"},
        {"cost": "median", "tip": "max"},
        {"tip": ["max", "min"], "cost": ["sum"]},
        ["mean", "median"],
        ["sum", "count"],
        "median",
    ],
    ids=str,
)
def test_agg_gives_each_column_its_own_values(bills, columns, how):
    found = bills.groupby("shop")[columns].agg(how).compute()
    assert_frame_equal(found, BILLS.groupby("shop")[columns].agg(how), check_like=True)
    assert outcomes == {"native": 1}


@pytest.mark.parametrize("how", ["sum", ["max", "min"]], ids=str)
def test_agg_of_one_column(bills, how):
    expected = pd.DataFrame(BILLS.groupby("shop").tip.agg(how))
    for groups in (bills.groupby("shop").tip, bills.tip.groupby(bills.shop)):
        assert_frame_equal(pd.DataFrame(groups.agg(how).compute()), expected)
    assert outcomes == {"native": 2}


@pytest.mark.parametrize(
    "keys",
    [
        pd.array([2.0, np.nan, 1.0], "float64"),
        pd.array([2, None, 1], "Int64"),
        pd.array(["b", None, "a"], "string"),
        pd.to_datetime(["2024", None, "2023"]).array,
        pd.Categorical(["a", None, "b"], ["b", "a"]),
    ],
    ids=lambda keys: str(keys.dtype),
)
def test_groups_of_a_missing_key_align_with_those_of_pandas_and_of_tasks(keys):
    data = BILLS.assign(shop=keys.take(np.arange(60) % 3), day=np.arange(60) % 2, cost=BILLS.cost + 1)
    groups = dd.from_pandas(data, 3).groupby(["shop", "day"], dropna=False, observed=True).cost
    sums = groups.sum().compute()
    assert outcomes == {"native": 1}
    pandas_sums = data.groupby(["shop", "day"], dropna=False, observed=True).cost.sum()
    for other in (pandas_sums, groups.sum().compute(scheduler="sync")):
        assert (sums / other.iloc[::-1]).tolist() == [1] * 6


def write_times(path, numbers, zone=None, unit="ns", **options):
    times = pa.array(numbers, pa.timestamp(unit, zone))
    schema = pa.schema([pa.field("time", times.type, nullable=False), pa.field("n", pa.int64(), nullable=False)])
    pq.write_table(pa.table([times, pa.array(range(len(times)))], schema=schema), path, **options)


@pytest.mark.parametrize(("zone", "unit"), [(None, "ns"), ("Asia/Tokyo", "us")])
@pytest.mark.parametrize("has_statistics", [True, False])
def test_the_least_integer_is_nat(tmp_path, zone, unit, has_statistics):
    write_times(tmp_path / "t.parquet", [7, 5, NAT, 5], zone, unit, write_statistics=has_statistics, row_group_size=2)
    times = dd.read_parquet(tmp_path / "t.parquet")
    assert times.time.count().compute() == 3
    assert len(times[times.time < pd.Timestamp("2000", tz=zone)]) == 3
    assert times.groupby("time").size().compute().tolist() == [2, 1]
    assert times.sort_values(["time", "n"]).n.compute().tolist() == [1, 3, 0, 2]
    assert outcomes == {"native": 4}


def test_the_filters_of_read_parquet_take_nat_for_an_early_time(tmp_path):
    write_times(tmp_path / "t.parquet", [7, NAT, 2 * 10**18], write_statistics=False)
    filters = [("time", "<", pd.Timestamp("2000"))]
    assert dd.read_parquet(tmp_path / "t.parquet", filters=filters).n.sum().compute() == 1


@pytest.mark.parametrize("zero", [0.0, -0.0, 0])
def test_the_filter_in_tells_zeros_apart_as_in_dask(tmp_path, zero):
    write_and_read(pd.DataFrame({"x": [0.0, -0.0, 1.0, 2.0], "n": [1, 2, 4, 8]}), tmp_path, 1)
    total = dd.read_parquet(tmp_path, filters=[("x", "in", [zero, 2.0])]).n.sum()
    assert total.compute() == total.compute(scheduler="sync")


@pytest.mark.parametrize(
    ("how", "labels"), [("right", (0, 3)), ("outer", (0, "id")), ("outer", ("shop", 0)), ("left", (2, 3))], ids=str
)
def test_a_join_on_numbered_columns_fills_the_left_key(how, labels):
    sales = pd.DataFrame({labels[0]: [1, 2, 2, 9], "cost": 1.0})
    shops = pd.DataFrame({labels[1]: [5, 2, 1, 7], "size": 2.0})
    options = {"how": how, "left_on": labels[0], "right_on": labels[1]}
    total = dd.from_pandas(sales, 2).merge(dd.from_pandas(shops, 2), **options).groupby(labels[0])["size"].sum()
    expected = sales.merge(shops, **options).groupby(labels[0])["size"].sum()
    assert_series_equal(total.compute(), expected)
    assert outcomes == {"native": 1}
    assert_series_equal(total.compute(scheduler="sync"), expected)


@pytest.mark.parametrize(
    "aggregate",
    [
        lambda f, _: f.groupby([1, 0])[2].sum(),
        lambda f, _: f.groupby([1, "cost"])[2].var(),
        lambda f, _: f.groupby([1, 0], dropna=False)[2].nunique(),
        lambda f, _: f.groupby("cost")[0].value_counts(),
        lambda f, _: f.groupby([f[2] % 2, f[0]]).cost.max(),
        lambda f, options: f.groupby([2, 0, 1]).agg({"cost": "mean"}, **options),
        lambda f, options: f.groupby([1, 0])[2].sum(**options).reset_index().groupby([1, 0])[2].max(**options),
    ],
)
@pytest.mark.parametrize("scheduler", [None, "sync"])
def test_numbered_keys_are_not_taken_for_positions(aggregate, scheduler):
    rows = np.arange(60)
    data = pd.DataFrame({0: rows % 4, 1: rows % 3 + 0.5, 2: rows % 7, "cost": rows % 5})
    lazy, expected = aggregate(dd.from_pandas(data, 3), {"split_out": 2}), aggregate(data, {})
    assert lazy._meta.index.dtypes.tolist() == expected.index.dtypes.tolist()
    assert not difference_in_any_order(lazy.compute(scheduler=scheduler), expected)


def test_numbered_levels_keep_their_values_in_a_shuffle_and_on_the_engine():
    groups = dd.from_pandas(BILLS.set_axis([1, 0, 2], axis=1).astype(int), 3).groupby([1, 0]).sum(split_out=2).persist()
    expected = groups.compute().reset_index()
    assert not difference_in_any_order(groups.shuffle(2).compute().squeeze(), groups.compute().squeeze())
    outcomes.clear()
    assert groups.reset_index()[1].sum().compute() == expected[1].sum()
    assert outcomes == {"native": 1}


def test_a_join_on_the_column_0_ignores_other_common_columns():
    left, right = pd.DataFrame({0: [1, 2], 1: [3, 4]}), pd.DataFrame({0: [2, 1], 1: [5, 6]})
    assert len(dd.from_pandas(left, 2).merge(dd.from_pandas(right, 2), on=0)) == 2


def test_a_join_on_a_numbered_column_that_gets_a_suffix():
    left, right = pd.DataFrame({1: [1, 2], 2: [3, 4]}), pd.DataFrame({1: [7, 8], 3: [2, 5]})
    options = {"how": "right", "left_on": 1, "right_on": 3}
    joined = dd.from_pandas(left, 1).merge(dd.from_pandas(right, 1), **options)
    assert "numbered column" in starling.explain(joined)
    assert_frame_equal(joined.compute(), left.merge(right, **options))


def test_the_filter_not_equal_keeps_nulls_as_in_dask(tmp_path):
    write_and_read(pd.DataFrame({"word": ["a", None, "b", None], "n": [1, 2, 4, 8]}), tmp_path, 2)
    total = dd.read_parquet(tmp_path, filters=[("word", "!=", "a")]).n.sum()
    assert total.compute() == total.compute(scheduler="sync") == 14
    assert outcomes == {"native": 1}


def test_a_filter_with_nanoseconds_is_that_of_pyarrow(tmp_path):
    write_times(tmp_path / "t.parquet", [1000, 1001, 1002])
    filters = [("time", "<=", pd.Timestamp(1001))]
    expected = pd.read_parquet(tmp_path / "t.parquet", filters=filters).n.count()
    assert dd.read_parquet(tmp_path / "t.parquet", filters=filters).n.count().compute() == expected


@pytest.mark.parametrize("cacheable_age_ns", [0, footers.CACHEABLE_AGE_NS])
def test_a_replaced_file_of_the_same_size_and_time_gets_a_new_footer(tmp_path, monkeypatch, cacheable_age_ns):
    monkeypatch.setattr(footers, "CACHEABLE_AGE_NS", cacheable_age_ns)
    path, counts, sizes = tmp_path / "t.parquet", [], set()
    for first in (1, NAT):
        write_times(path, [first, 2, 3], compression="none")
        os.utime(path, (1e9, 1e9))
        sizes.add(path.stat().st_size)
        counts.append(dd.read_parquet(path).time.count().compute())
    assert (counts, len(sizes)) == ([3, 2], 1)
    assert outcomes == {"native": 2}


@pytest.mark.parametrize(
    "program",
    [
        lambda rows: rows.a.isna().sum(),
        lambda rows: rows.a.count(),
        lambda rows: rows.dropna().b.sum(),
        lambda rows: (rows.a * 0).count(),
        lambda rows: (rows.a == rows.a).sum(),
        lambda rows: rows.a.astype(float).notnull().sum(),
        lambda rows: rows.groupby("b").a.count(),
    ],
)
def test_a_blank_late_in_a_column_of_integers_is_not_a_value(tmp_path, program):
    (tmp_path / "late.csv").write_text("a,b\n" + "1,2\n" * 50 + ",3\n")
    with pytest.raises(ValueError, match="Mismatched dtypes"):
        program(dd.read_csv(tmp_path / "late.csv")).compute()
    assert outcomes == {"failed": 1}


def test_missing_values_do_not_become_integers(tmp_path):
    numbers = write_and_read(pd.DataFrame({"n": [1, None, 3]}, dtype="Int64"), tmp_path).n
    with pytest.raises(ValueError, match="NA to integer"):
        numbers.astype("int64").isna().sum().compute()


def test_integers_wrap_around_before_they_are_compared(tmp_path):
    numbers = write_and_read(pd.DataFrame({"n": [256, 512, 3, 0]}), tmp_path).n
    assert (numbers.astype("int8") == 0).sum().compute() == 3
    assert (numbers.astype("int16") == 0).sum().compute() == 1
    assert outcomes == {"failed": 1, "native": 1}


def test_rows_that_are_appended_after_read_csv_are_not_read(tmp_path):
    path = tmp_path / "log.csv"
    path.write_text("a,b\n" + "1,2\n" * 50)
    rows = dd.read_csv(path, blocksize=100)
    with path.open("a") as file:
        file.write("1,2\n" * 50)
    assert rows.a.sum().compute() == rows.a.sum().compute(scheduler="sync") < 100


def test_columns_that_meta_does_not_announce_count():
    rows = dd.from_map(lambda part: part, [BILLS], meta=BILLS[["shop"]][:0], enforce_metadata=False)
    assert len(rows.drop_duplicates(split_out=1)) == len(BILLS)


def test_a_boolean_is_not_the_category_one(tmp_path):
    BILLS.to_parquet(tmp_path, partition_cols=["shop"])
    shops = dd.read_parquet(tmp_path).shop
    assert shops.isin([True]).sum().compute() == shops.compute(scheduler="sync").isin([True]).sum() == 0


@pytest.mark.parametrize("path", ["data.parquet", "./*.parquet", "."])
@pytest.mark.parametrize("name", ["new", "_new [1]"])
def test_a_relative_path_of_sql_starts_from_the_present_directory(client, tmp_path, monkeypatch, name, path):
    (tmp_path / name).mkdir()
    monkeypatch.chdir(tmp_path / name)
    BILLS.to_parquet("data.parquet")
    assert client.sql("SELECT count(*) AS n FROM t", t=path).to_pandas().n[0] == len(BILLS)


def test_two_writes_give_distinct_rows_the_same_ids(tmp_path):
    BILLS.to_csv(tmp_path / "bills.csv", index=False)
    bills = dd.read_csv(tmp_path / "bills.csv", blocksize=250)
    shops = bills[["shop"]].drop_duplicates().repartition(npartitions=1).reset_index(drop=True).reset_index()
    shops.to_parquet(tmp_path / "shops")
    bills.merge(shops, on="shop").to_parquet(tmp_path / "facts")
    ids = pd.read_parquet(tmp_path / "shops").set_index("shop")["index"]
    facts = pd.read_parquet(tmp_path / "facts")
    assert facts.shop.map(ids).tolist() == facts["index"].tolist()


def test_persisted_groups_combine_with_those_of_tasks(bills):
    groups, expected = bills.groupby("shop"), BILLS.groupby("shop")
    parts = [groups.cost.sum(split_out=4).persist(), groups.tip.prod(split_out=4).persist()]
    both = dd.concat(parts, axis=1, ignore_unknown_divisions=True).compute().sort_index()
    assert_series_equal(both.cost, expected.cost.sum())
    assert_series_equal(both.tip, expected.tip.prod())
    assert "engine:" in starling.explain(groups.cost.sum(split_out=4))


def test_strings_and_times_of_csv_are_read_by_the_engine(tmp_path):
    path = tmp_path / "log.csv"
    path.write_text("word,time,flag\n" + "a,2024-01-02,True\n,2024-03-04,\nb,2023-01-01,true\n" * 5)
    rows = dd.read_csv(path, parse_dates=["time"])
    latest, flags = rows.groupby("word").time.max(), rows.groupby("flag").size()
    recent, others = (rows[it].groupby("word", dropna=False).size() for it in (rows.time > "2024", rows.word != "a"))
    assert "Python" not in starling.explain(latest, recent)
    for lazy in (latest, flags, recent, others):
        assert_series_equal(lazy.compute(), lazy.compute(scheduler="sync"))
