"""Aggregations that run wholly on the engine, and give exactly the result of Python's tasks."""

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from frame_comparison import strict_difference

import starling
from starling._frames.checks import pandas_quirks
from starling._frames.compute import outcomes
from starling._frames.explain import fallback
from starling._frames.plan.outcomes import TasksReason, UseTasks
from starling._frames.run import deferred, execution

pytestmark = [pytest.mark.full_program, pytest.mark.usefixtures("native_frames")]

TASKS = {"scheduler": "sync", "starling.native": "off", "dataframe.shuffle.method": "tasks"}
INTEGERS = ["int8", "uint8", "UInt8", "uint16", "uint32", "uint64", "Int16", "Int32", "int64[pyarrow]"]
NUMBERS = [*INTEGERS, "Float64", "double[pyarrow]"]
BOOLEANS = ["bool", "boolean", "bool[pyarrow]"]
IS_OLD_PANDAS = pandas_quirks.RANKS_BY_QUICKSORT


@pytest.fixture(scope="module")
def rows(tmp_path_factory):
    random, folder = np.random.default_rng(0), tmp_path_factory.mktemp("rows")
    numbers = pd.Series(random.integers(0, 10, 120))
    data = pd.DataFrame({"k": np.arange(120) * 7 % 5, "n": numbers, "x": (numbers / 4).where(numbers != 3)})
    data["s"] = pd.array(random.choice(np.array(["b", "a", "c", "d", None]), 120), "string[pyarrow]")
    data["t"] = np.datetime64("1969-11-20", "us") + random.integers(0, 200 * 24, 120).astype("m8[h]")
    data["large"] = np.uint8(200)
    for dtype in [*NUMBERS, *BOOLEANS]:
        column = (numbers > 4 if dtype in BOOLEANS else numbers // 2).astype(dtype)
        data[dtype] = column if isinstance(column.dtype, np.dtype) else column.where((data.k != 4) & (numbers != 3))
    with dask.config.set(TASKS):
        dd.from_pandas(data, 3).to_parquet(folder, write_index=False)
    return dd.read_parquet(folder)


def check(*results, is_native=True, scheduler="sync"):
    """With an older pandas, some of the steps stay in Python."""
    outcomes.clear()
    actual, plan = dask.compute(*results), starling.explain(*results)
    assert not outcomes["failed"]
    assert IS_OLD_PANDAS or ("Python:" not in plan) == is_native, plan
    with dask.config.set(TASKS | {"scheduler": scheduler}):
        expected = dask.compute(*results)
    assert strict_difference(dict(enumerate(actual)), dict(enumerate(expected))) is None
    return actual, expected


@pytest.mark.parametrize("name", ["sum", "mean", "min", "count", "first", "last", "var", "std", "median"])
def test_groups_of_narrow_unsigned_and_nullable_columns(rows, name):
    # Dask's variance overflows for 8 bits, and its mean refuses Arrow's booleans.
    columns = {"var": NUMBERS[3:], "std": NUMBERS[3:], "median": NUMBERS, "mean": [*NUMBERS, *BOOLEANS[:2]]}
    check(getattr(rows.groupby("k")[columns.get(name, [*NUMBERS, *BOOLEANS])], name)())


def test_the_mean_of_large_integers_that_cancel_is_exact(rows):
    rows = rows.assign(big=(rows.n % 2 * 2 - 1) * 2**60 + 1)
    rows = dd.concat([rows[["k", "big"]], rows[["k"]].assign(big=2 - rows.big)])
    (by_group, total), _ = check(rows.groupby("k").big.mean(), rows.big.mean())
    assert set(by_group) == {total} == {1.0}
    # Beside a median, Dask calls pandas, which rounds each term.
    (both,), _ = check(rows.groupby("k").big.agg(["mean", "median"]))
    assert set(both.iloc[:, 0]) == {0.0}


def test_aggregates_whose_arguments_differ_only_in_a_cast(rows):
    check(rows.groupby("k").n.agg(["sum", "mean"]))
    check(rows.assign(wide=rows.int8.astype(float))[["int8", "wide"]].sum())


def test_a_join_that_one_query_reads_twice_runs_once(rows):
    joined = rows[["k", "n"]].merge(rows.groupby("k").x.max().reset_index(), on="k")
    count = (joined.n > joined.n.min()).sum()
    check(count)
    assert starling.explain(count).count(" JOIN ") == 1


def test_shuffled_groups_of_an_unnamed_series_stay_unnamed(rows):
    objects = rows.assign(k=rows.k.astype(object))
    for groups in (rows.groupby("k", sort=False), objects.groupby("k")):
        with dask.config.set(TASKS):
            assert [it.name for it in dask.compute(*groups.size(split_out=2).to_delayed())] == [None, None]


def test_a_sort_that_ignores_the_index_drops_its_name(rows):
    with dask.config.set({"starling.native": "on"}):
        result = rows.groupby("k")[["n", "x"]].sum().sort_values(["n", "x"], ignore_index=True).compute()
    assert result.index.names == [None]


def test_tasks_take_over_the_reduction_of_a_frame_with_mixed_labels(client, rows, monkeypatch):
    outcomes.clear()
    monkeypatch.setattr(deferred, "run_once", lambda _, plan: UseTasks(plan, TasksReason.FINDING))
    means = rows[["n", "x"]].rename(columns={"n": 0}).mean()
    with dask.config.set({"starling.native": "on"}):
        found = client.compute(means).result(), *dask.compute(*means.persist().to_delayed(False))
    assert outcomes == {"native": 2}
    assert [it.tolist() for it in found] == [list(dask.compute(rows.n.mean(), rows.x.mean(), scheduler="sync"))] * 2


def test_reductions_of_unsigned_and_nullable_columns(rows):
    columns = [rows[dtype] for dtype in ("uint8", "UInt8", "int64[pyarrow]", "Float64", "boolean")]
    check(*(getattr(column, name)() for column in columns for name in ("sum", "max")), columns[1].mean())


def test_narrow_sums_widen_only_if_a_group_needs_it(rows):
    (sums,), _ = check(rows.groupby("k").agg({"large": np.sum, "uint8": "sum"}))
    assert list(sums.dtypes) == ["uint64", "uint8"]


def test_value_counts_of_strings(rows):
    shares = rows.s.value_counts(normalize=True, dropna=False)
    check(rows.s.value_counts().nlargest(2) * 100, shares, rows.s.value_counts(sort=True).head(2, compute=False))
    check(rows.groupby("k").s.value_counts(), rows.s.value_counts().idxmax())


def test_labels_of_extremes(rows, monkeypatch):
    monkeypatch.setattr(fallback, "_warned", set())
    check(rows.x.idxmax(), rows.groupby(rows.t.dt.month).x.mean().idxmin(), rows.x.std(), rows.size)
    check(rows.repartition(npartitions=1).groupby("k").x.idxmax())
    check(rows.groupby("k").x.idxmax(), is_native=False)
    with pytest.raises(ValueError, match="empty sequence"), pytest.warns(starling.NativeWarning):
        rows[rows.k > 9].x.idxmax().compute()


def test_first_and_last_pay_only_beside_other_work(rows):
    with dask.config.set({"starling.native-min-size": 1}):
        assert "faster in Python" in starling.explain(rows.groupby("k").agg({"x": "last"}))
        assert "Python" not in starling.explain(rows.merge(rows[["n"]], how="left").groupby("k").x.first())


def test_steps_after_the_reduction_of_a_frame(rows):
    some = rows[["n", "x", "bool", "uint8"]]
    check(rows.isnull().sum() / rows.index.size * 100, some.sum(), some.std(ddof=0).nlargest(2), some.mean().sum())
    with dask.config.set({"starling.native": "off"}):
        divisions = (some.count() * 2).persist().divisions
    assert (some.count() * 2).persist().divisions == divisions


@pytest.mark.parametrize(
    ("rule", "name"), [("6h", "sum"), ("D", "mean"), ("W", "count"), ("ME", "max"), ("QS", "size")]
)
def test_resample_has_the_empty_bins(rows, rule, name):
    with dask.config.set(TASKS):
        lazy = getattr(rows[["t", "x"]].set_index("t").resample(rule), name)()
    (actual,), (expected,) = check(lazy)
    assert actual.index.freq == expected.index.freq


@pytest.mark.parametrize(("rule", "end"), [("W", "2023-12-31"), ("ME", "2023-12-31 13:00"), ("YE", "2023-12-31")])
def test_resample_keeps_a_bin_that_ends_with_the_times(tmp_path, rule, end):
    times = pd.date_range(end=end, periods=6, freq="80D", name="t", unit="us")
    data = pd.DataFrame({"x": np.arange(6.0)}, times)
    dd.from_pandas(data, 2).to_parquet(tmp_path, compute_kwargs={"scheduler": "sync"})
    _, (by_tasks,) = check(dd.read_parquet(tmp_path, calculate_divisions=True).x.resample(rule).sum())
    assert by_tasks.to_dict() == data.x.resample(rule).sum().to_dict()


def test_resample_keeps_the_bins_of_dask_where_it_loses_none():
    times = pd.date_range(end="2023-03-31", periods=12, freq="3D", tz="America/Sao_Paulo")
    data = pd.Series(1.0, times)
    found = dd.from_pandas(data, 1).resample("bh").sum().compute(scheduler="sync")
    assert found.to_dict() == data.resample("bh").sum().to_dict()


def test_the_index_of_a_result(rows):
    check(rows.s.value_counts().nlargest(2).index, rows.groupby("t").x.sum().index)
    check(rows[["k", "x"]].count().index)
    check(rows.set_index("k").index, is_native=False)


def test_resample_leaves_the_bins_of_given_divisions_to_dask(rows):
    divisions = list(pd.to_datetime(["1969-09-01", "1970-02-01", "1970-09-01"]).as_unit("us"))
    (counts,), _ = check(rows.set_index("t", divisions=divisions).x.resample("MS").count(), is_native=False)
    assert len(counts) == 13


def test_resample_picks_rows_of_unsorted_partitions_by_time(tmp_path):
    times = pd.to_datetime(["2020-01-02", "2020-01-01", "2020-01-03", "2020-02-03"]).rename("t")
    pd.DataFrame({"x": [2.0, 1.0, 3.0, 4.0]}, times).to_parquet(tmp_path / "0.parquet")
    (first,), _ = check(dd.read_parquet(tmp_path, calculate_divisions=True).x.resample("MS").first())
    assert list(first) == [1.0, 4.0]


def test_categorize_and_its_uses(rows):
    known = rows[["k", "n", "s", "x"]].categorize(["s", "n"])
    assert outcomes == {"native": 1}
    assert (list(known.s.cat.categories), list(known.n.cat.categories)) == (list("abcd"), list(range(10)))
    with dask.config.set({"starling.native": "compare"}):
        known = rows[["k", "s", "x"]].categorize(["s"])
    check(known.groupby("s", observed=True).x.sum())
    # Dask's optimizer raises for many other steps after `categorize`.
    some = rows[rows.s != "b"].astype({"s": known.s.dtype})
    check(some.s.value_counts(dropna=False), some.groupby(some.s.cat.codes).x.sum())
    check(*(some.dropna(subset=["s"]).pivot_table("k", "s", "x", name) for name in ("sum", "mean", "count")))


@pytest.mark.parametrize("is_filtered", [False, True])
def test_a_join_hashes_all_of_its_keys(rows, monkeypatch, is_filtered):
    joins, fetch_rows = [], execution.fetch_rows

    def explain_and_fetch(client, sql, tables, **options):
        plan = "\n".join(fetch_rows(client, f"EXPLAIN {sql}", tables).columns[-1].to_pylist())
        joins.extend(line for line in plan.splitlines() if "JoinExec" in line)
        return fetch_rows(client, sql, tables, **options)

    monkeypatch.setattr(execution, "fetch_rows", explain_and_fetch)
    joined = rows[["k", "s", "n"]].merge(rows[["k", "s", "n"]], on=["k", "s"])
    check((joined[joined.n_x == joined.n_y] if is_filtered else joined).n_x.sum())
    assert joins
    assert all("HashJoinExec" in line and "filter=" not in line for line in joins), joins


@pytest.mark.parametrize("columns", ["t", ["t", "x"]], ids=str)
def test_the_deviation_of_times_is_exactly_that_of_tasks(rows, columns):
    deviation = rows[columns].std()
    assert "the variance of times" in starling.explain(deviation)
    with dask.config.set({"starling.native": "on"}):
        found = deviation.compute()
    with dask.config.set(TASKS):
        assert strict_difference(found, deviation.compute()) is None
