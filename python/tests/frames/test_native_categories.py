"""Columns with unknown categories run on the engine, with the categories and the order of Dask's tasks."""

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from frame_comparison import strict_difference

import starling
from starling._frames.compute import outcomes
from starling._frames.run import plan_tables

pytestmark = [pytest.mark.full_program, pytest.mark.usefixtures("native_frames")]

DATA = pd.DataFrame({"mixed": [*"dbdbcac", None, *"ebeb"], "same": [*"yx"] * 6, "n": range(12)})
DTYPES = {"mixed": "category", "same": "category"}


def write_files(folder, data, size):
    for start in range(0, len(data), size):
        data[start:][:size].to_csv(folder / f"{start:04}.csv", index=False)
        data[start:][:size].astype(DTYPES).to_parquet(folder / f"{start:04}.parquet", index=False)


@pytest.fixture
def rows(request, tmp_path):
    write_files(tmp_path, DATA, 4)
    if request.param == "parquet":
        return dd.read_parquet(sorted(map(str, tmp_path.glob("*.parquet"))))
    if request.param == "astype":
        return dd.read_csv(tmp_path / "*.csv").astype(DTYPES)
    rows = dd.read_csv(tmp_path / "*.csv", dtype=DTYPES)
    return rows.persist() if request.param == "persisted" else rows


@pytest.fixture
def reads(monkeypatch):
    """The number of partitions of each source that tasks have handed to the engine."""
    counts, make = [], plan_tables.SourcePartitions
    monkeypatch.setattr(plan_tables, "SourcePartitions", lambda *args: counts.append(len(args[0])) or make(*args))
    return counts


def check(lazy, outcome="native"):
    outcomes.clear()
    found = lazy.compute()
    assert outcomes == {outcome: 1}
    with dask.config.set({"starling.native": "off", "dataframe.shuffle.method": "tasks"}):
        assert strict_difference(found, lazy.compute()) is None
    return found


def sums(rows, by="mixed", **options):
    return rows.groupby(by, observed=True).n.sum(**options)


@pytest.mark.parametrize(
    ("rows", "numbers"),
    [("csv", [0, 2, 4]), ("parquet", [0, 1]), ("astype", [1, 4]), ("persisted", [0, 3])],
    indirect=["rows"],
)
def test_groups_counts_and_filters(rows, numbers, reads):
    results = [
        rows.groupby(["same", "mixed"], observed=True, dropna=False).n.mean(),
        sums(rows[rows.n > 3]),
        rows[rows.n != 2].mixed.value_counts(sort=False, split_out=1),
        rows.same.value_counts(),
        rows.n.where(rows.mixed.isin(["a", "e", "absent"]) | (rows.same == "x"), 0).sum(),
    ]
    for number in numbers:
        assert "Python" not in starling.explain(results[number])
        check(results[number])
    assert len(reads) == len(numbers)


@pytest.mark.parametrize("rows", ["csv"], indirect=True)
def test_a_result_has_the_categories_of_the_partitions_that_have_rows(rows, client):
    assert list(check(sums(rows)).index.categories) == list("bdace")
    assert list(check(sums(rows[rows.n > 3])).index.categories) == list("acbe")
    assert list(check(rows[rows.n > 9]).mixed.cat.categories) == list("be")
    outcomes.clear()
    assert (list(client.compute(sums(rows)).result().index), outcomes) == (list("bdace"), {"native": 1})


@pytest.mark.parametrize("rows", ["csv"], indirect=True)
def test_only_equal_categories_pass_a_shuffle(rows, reads):
    check(sums(rows.merge(rows[["n"]], "left", "n"), "same", split_out=2))
    check(sums(rows, split_out=2), "declined")
    reads.clear()
    assert "differ between partitions" in starling.explain(sums(rows, split_out=3))
    check(sums(rows, split_out=3), "declined")
    assert not reads


@pytest.mark.parametrize("rows", ["astype"], indirect=True)
def test_the_empty_partitions_of_a_median_have_the_categories_that_tasks_give(rows):
    medians = rows.assign(k=1).groupby(["k", "same"], observed=True).n.median()
    persisted = medians.persist()
    with dask.config.set({"starling.native": "off", "dataframe.shuffle.method": "tasks"}):
        found, expected = dask.compute(persisted.to_delayed(), medians.to_delayed())
    assert sorted(map(len, expected)) == [0, 0, 2]
    assert strict_difference(found, expected) is None


@pytest.mark.parametrize("rows", ["persisted"], indirect=True)
def test_a_function_of_a_categorical_is_not_taken_for_it(rows):
    check(sums(rows))
    assert list(check(sums(rows, rows.mixed == "b")).index) == [False, True]
    lengths = sums(rows, rows.mixed.str.len()).compute()
    assert lengths.to_dict() == {1: DATA.n.sum() - 7}


@pytest.mark.parametrize("rows", ["csv", "parquet"], indirect=True)
def test_counts_alone_do_not_pay_for_the_handover(rows):
    with dask.config.set({"starling.native-min-size": 1}):
        assert "engine:" not in starling.explain(rows.same.value_counts())
        assert "Python" not in starling.explain(sums(rows[rows.n > 3], "same"))


def test_the_first_partitions_may_already_differ(tmp_path, reads):
    write_files(tmp_path, DATA.fillna("f")[:9], 1)
    check(dd.read_csv(tmp_path / "*.csv", dtype=DTYPES).mixed.value_counts(sort=False, split_out=1))
    check(dd.read_csv(tmp_path / "*.csv").astype({"n": "category"}).n.value_counts(sort=False, split_out=1))
    check(dd.read_csv(tmp_path / "*.csv").astype(DTYPES).same.value_counts(sort=False, split_out=1))
    assert reads == [9] * 3


def test_shuffled_counts_need_all_categories_in_the_first_partition(tmp_path):
    write_files(tmp_path, DATA, 9)
    rows = dd.read_csv(tmp_path / "*.csv", dtype=DTYPES)
    check(rows.mixed.value_counts())
    check(rows.mixed.value_counts(dropna=False), "declined")
    write_files(tmp_path, DATA, 3)
    check(dd.read_csv(tmp_path / "*.csv", dtype=DTYPES).mixed.value_counts(), "declined")


def test_a_bad_block_raises_the_error_of_dask(tmp_path):
    write_files(tmp_path, DATA, 4)
    (tmp_path / "1000.csv").write_text("mixed,same,n\na,x,\n")
    with pytest.raises(ValueError, match="Mismatched dtypes"):
        sums(dd.read_csv(tmp_path / "*.csv", dtype=DTYPES)).compute()


@pytest.mark.parametrize("rows", ["parquet"], indirect=True)
def test_a_step_that_has_run_needs_no_second_check_of_its_source(rows):
    # The step's dtype is not that of `meta`, so a new plan takes its stored rows.
    with dask.config.set({"starling.native": "require"}):
        check(rows.assign(capped=rows.n.where(rows.n > 3, float("inf")))[rows.n != 5])


def test_a_check_that_reads_a_source_again_needs_only_its_own_fields(tmp_path):
    times = pd.Series(pd.date_range("2020", periods=12)).mask(DATA.n == 5)
    write_files(tmp_path, DATA.assign(t=times, same=[*"xxxxyzyzzzzz"]), 4)
    rows = dd.read_parquet(sorted(map(str, tmp_path.glob("*.parquet"))))
    rows = rows.assign(step=np.sinh(rows.n), year=rows.t.dt.year)
    # The years of NaT end in a decline, and not in an error about the other categories.
    check(rows[rows.same != "y"], "declined")


def test_tasks_put_the_missing_category_last_although_the_others_are_in_order():
    data = pd.DataFrame({"key": pd.Categorical([None, "a", "b"]), "x": [0.5, 1.5, 2.5]})
    rows = dd.from_pandas(data, npartitions=1)
    with dask.config.set({"starling.native": "off"}):
        medians = rows.groupby("key", dropna=False, observed=True).agg({"x": "median"}).compute()
    assert medians.x.tolist() == [1.5, 2.5, 0.5]
