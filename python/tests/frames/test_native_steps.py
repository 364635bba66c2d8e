"""Row-wise steps of dask.dataframe on the engine: in SQL, or by tasks in the middle of a query."""

import re

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from frame_comparison import strict_difference

import starling
from starling._frames.checks import pandas_quirks
from starling._frames.compute import outcomes
from starling._frames.run import step_execution
from starling._frames.translate.pure_functions import is_pure_on_strings

pytestmark = [pytest.mark.full_program, pytest.mark.usefixtures("native_frames")]

ROWS = np.arange(60)
DATA = pd.DataFrame(
    {
        "k": ROWS % 4,
        "n": ROWS - 20,
        "x": np.where(ROWS % 7 == 0, np.nan, ROWS / 8 - 3),
        "unit price": ROWS / 4,
        "s": pd.array(["a-1", "Straße-2", None, "", "b-3"] * 12, "string"),
        "amount": pd.array(["1", "none", "3"] * 19 + ["1.5"] * 3, "string"),
        # The first file suggests that the month comes first, and the second that the day does.
        "day": pd.array(["01/02/2020"] * 30 + ["13/02/2020", "01/02/2020"] * 15, "string"),
        "t": pd.to_datetime(ROWS * 1_000_003 - 10**7, unit="s").as_unit("us").where(ROWS != 5),
        "u": (ROWS * 4).astype("uint8"),
    }
)
SQL = {
    "query": lambda f: f.query("0 < n <= @most & `unit price` > 6 | s != 'a-1' and k in [1]", local_dict={"most": 9}).n,
    "eval": lambda f: f.eval("y = n * 2 - x\nz = y / 4").z,
    "round": lambda f: 1 / (f.x / 4).round().clip(upper=1),
    "floor division": lambda f: f.n // 7 + f.n % 7 + f.n**2,
    "isin": lambda f: f.k.isin(pd.Index([1])) | f.x.isin(pd.Series([0.5])) | f.s.isin({"b-3"}),
    "replace": lambda f: f[["s", "n"]].replace({"": np.nan, 1: 2, 2: 3}),
    "rows": lambda f: f[["k", "n", "x"]].mean(axis=1) + f[["n", "x"]].max(axis=1),
    "NaT": lambda f: f.t.dt.floor("min").dt.minute + f.t.dt.second,
    "no NaT": lambda f: f[f.n > 0].t.dt.hour,
    "NaT in a dropped row": lambda f: f.assign(hour=f.t.dt.hour).query("n > 0").hour,
    "duration": lambda f: (f.t - f.t.dt.normalize()).dt.total_seconds(),
    "text": lambda f: f.s.fillna("?") + "/" + f.n.astype("string"),
    "map of numbers": lambda f: (-f.x * 8).map({0: 0.5, 8: np.nan, -2: 1.5}, meta=("x", "f8")),
    "map of strings": lambda f: f.s.map({"": 1.0, "b-3": 2.0}, meta=("s", "f8")),
    "unsigned": lambda f: (f.u + f.u)[f.u > 100],
}
BY_TASKS = {
    "chain": lambda f: f.s.str.upper().str.strip().str.replace("-", ""),
    "periods": lambda f: f.t.dt.to_period("M").astype("string"),
    "frame": lambda f: f[f.n > 0].t.dt.isocalendar(),
    "after a filter": lambda f: f[f.amount != "none"].amount.astype(float),
    "before a filter": lambda f: f[f.s.str.lower() != "a-1"].s.str.title(),
    "format of each file": lambda f: f.assign(day=dd.to_datetime(f.day, errors="coerce")),
    "dtype of one file": lambda f: f.n.where(f.n < 30),
    "map": lambda f: f.k.map({0: 10, 1: 20}, meta=("k", "int64")),
    "rows": lambda f: f[["n", "k"]].std(axis=1),
    "after a join": lambda f: (lambda it: it.n.groupby(it.s.str.upper()).sum())(f.merge(f[["k"]], on="k")),
}


@pytest.fixture(scope="module")
def rows(tmp_path_factory):
    folder = tmp_path_factory.mktemp("rows")
    for number in range(2):
        DATA[number * 30 :][:30].to_parquet(folder / f"{number}.parquet", index=False)
    return dd.read_parquet(folder)


@pytest.mark.filterwarnings("ignore:Parsing dates")
@pytest.mark.parametrize("name", [*SQL, *BY_TASKS])
def test_a_step_stays_native(rows, name, monkeypatch):
    lazy = (SQL | BY_TASKS)[name](rows)
    plan = starling.explain(lazy)
    assert plan.count("Python") == plan.count("within the query")
    assert ("Python:" in plan) == (name in BY_TASKS)
    expected = lazy.compute(scheduler="sync")
    assert strict_difference(lazy.compute(), expected) is None
    if name in BY_TASKS:
        monkeypatch.setattr(step_execution, "_CASES_MAX", 0)
        assert strict_difference(lazy.compute(), expected) is None
    assert set(outcomes) == {"native"}


@pytest.mark.parametrize(
    ("label", "step"),
    [
        ("t", lambda f: f.t.dt.hour.astype("string")),
        ("t", lambda f: f.t.dt.hour.apply(lambda hour: len(str(hour)), meta=("t", "int64"))),
        ("t", lambda f: f.t.where(f.n > 30, f.t.dt.normalize()).astype("string")),
        ("k", lambda f: f.k.where(f.n < 30).fillna(0).astype("string")),
        ("amount", lambda f: dd.to_numeric(f.amount.replace("none", "2")).astype("string")),
        ("x", lambda f: f.x.fillna({5: 200.0, 7: 300.0})),
    ],
)
def test_a_step_sees_the_dtypes_neighbours_and_labels_of_its_partition(tmp_path, label, step):
    # Dask would fuse the files if they had unused columns.
    for number in range(2):
        DATA[["n", label]][number * 30 :][:30].to_parquet(tmp_path / f"{number}.parquet", index=False)
    rows = dd.read_parquet(tmp_path)
    rows = rows[rows.n > -19]
    lazy = rows.n.groupby(step(rows)).sum()
    assert lazy.compute().to_dict() == lazy.compute(scheduler="sync").to_dict()


@pytest.mark.parametrize(
    ("missing", "step", "outcome"),
    [
        ([0], lambda f: f.groupby("day").n.sum(), "native"),
        ([0], lambda f: f.n[f.t.dt.day > 1].sum(), "native"),
        ([0], lambda f: f.dropna(subset=["x"]).groupby("day").n.sum(), "declined"),
        ([0, 1, 2], lambda f: f.groupby("day").n.sum(), "declined"),
        ([0, 3], lambda f: f.dropna(subset=["x"]).groupby("day").n.sum(), "native"),
    ],
)
def test_parts_of_times_are_floats_only_where_a_partition_has_nat(tmp_path, missing, step, outcome):
    data = pd.DataFrame({"n": range(6), "x": [np.nan] * 3 + [1.0] * 3, "t": pd.date_range("2020", periods=6)})
    data.loc[missing, "t"] = pd.NaT
    for number in range(2):
        data[number * 3 :][:3].to_parquet(tmp_path / f"{number}.parquet", index=False)
    rows = dd.read_parquet(tmp_path, columns=["n", "x", "t"])
    lazy = step(rows.assign(day=rows.t.dt.day))
    assert strict_difference(lazy.compute(), lazy.compute(scheduler="sync")) is None
    assert outcomes == {outcome: 1}


def test_tasks_run_a_cheap_step_on_many_distinct_values(rows, client, monkeypatch):
    monkeypatch.setattr(step_execution, "_CASES_MAX", 2)
    monkeypatch.setattr(client, "map", lambda *_, **__: pytest.fail("the rows have made a round trip"))
    lazy = rows.assign(s=rows.s.str.swapcase()).groupby("s").n.sum()
    with dask.config.set({"starling.native-min-size": 1}):
        assert "engine:" in starling.explain(lazy)
        assert strict_difference(lazy.compute(), lazy.compute(scheduler="sync")) is None
        assert "engine:" not in starling.explain(lazy)
    assert outcomes == {"declined": 1}


def test_few_distinct_values_need_no_tasks(rows, client, monkeypatch):
    monkeypatch.setattr(client, "map", lambda *_, **__: pytest.fail("the step has run as tasks"))
    assert rows[rows.s.str.upper() == "B-3"].k.count().compute() == 12
    assert outcomes == {"native": 1}


@pytest.mark.parametrize(
    "step",
    [
        lambda x: (x * 1.1).round(2),
        lambda x: (x + 1).clip(0, 5),
        lambda x: (x / 2).fillna(1),
        lambda x: (x.astype("int64") // 3 % 5) ** 2 / 2,
        lambda x: x.where(x > 0, 0),
        lambda x: x.between(0, 1).astype(float),
        lambda x: x * x,
    ],
)
def test_sql_grows_no_faster_than_the_expression(rows, step):
    values = rows.x
    for _ in range(12):
        values = step(values)
    assert len(re.findall(r"\bcol\d+", starling.explain(values.sum()))) < 40


def test_a_function_gets_each_row_once_also_if_its_meta_is_wrong(rows, tmp_path):
    def half(number):
        with (tmp_path / "calls").open("a") as file:
            file.write(f"{number}\n")
        return number / 2

    halves = rows.assign(half=rows.k.apply(half, meta=("k", "int64")))
    results = dask.compute(halves.half.sum(), halves[halves.half > 1].groupby("k").half.max())
    assert (results[0], results[1].to_dict(), outcomes) == (45, {3: 1.5}, {"native": 1})
    assert len((tmp_path / "calls").read_text().split()) == len(DATA)


@pytest.mark.parametrize(
    ("function", "is_pure"),
    [
        (lambda text: text.split("-")[0].upper() if isinstance(text, str) else "?", True),
        (lambda text: f"{text[1:]}!" in ("a!", "b!") or len(text) > 2, True),
        (lambda text: int(text.split(sep="-")[1]) + 1, True),
        (lambda text: print(text), False),
        (lambda text: DATA.get(text), False),
        (lambda text: text.__class__, False),
        (lambda text, seen=[]: seen.count(text), False),
        (lambda text: [letter.upper() for letter in text], False),
        (eval("lambda text: len(text)", {"len": print}), False),
        ((lambda suffix: lambda text: text + suffix)("!"), False),
        (str.upper, False),
    ],
)
def test_a_function_is_pure_only_if_it_can_reach_nothing_else(function, is_pure):
    assert is_pure_on_strings(function) == is_pure


@pytest.mark.skipif(pandas_quirks.RANKS_BY_QUICKSORT, reason="pandas 2 gives objects for the strings of a function")
@pytest.mark.parametrize(
    "step",
    [
        lambda s: s.apply(lambda text: text[::-1], meta=("s", object)),
        lambda s: s.map(lambda text: text.split("-")[0] if "1" not in text else "?", meta=("s", object)),
        lambda s: s.apply(lambda text: len(text), meta=("s", "int64")),
        lambda s: s.map({"b-3": "z", "": "y"}, meta=("s", object)),
    ],
)
def test_a_pure_function_is_looked_up_and_its_groups_are_sorted(rows, client, monkeypatch, step):
    monkeypatch.setattr(client, "map", lambda *_, **__: pytest.fail("the step has run as tasks"))
    rows = rows.dropna(subset=["s"])
    lazy = rows.assign(key=step(rows.s)).groupby(["key", "k"]).n.sum()
    found = lazy.compute()
    assert strict_difference(found, lazy.compute(scheduler="sync")) is None
    assert (found.index.is_monotonic_increasing, outcomes) == (True, {"native": 1})


@pytest.mark.parametrize(
    "step",
    [
        lambda s: s.apply(lambda text: int(text) if text != "x" else None, meta=("s", "f8")),
        lambda s: s.apply(lambda text: 2**53 + 1 if text.isdigit() else 0.5, meta=("s", "f8")).astype("i8"),
        lambda s: s.apply(lambda text: text if text == "x" else None, meta=("s", "str")).apply(
            lambda text: len(str(text)), meta=("s", "i8")
        ),
    ],
    ids=["missing integers", "integers and floats", "missing strings"],
)
@pytest.mark.filterwarnings("ignore::starling.NativeWarning")
def test_a_pure_function_has_the_dtype_of_each_partition(tmp_path, step):
    for number, texts in enumerate([["1", "2"], ["3", "1"], ["x", "x"]]):
        pd.DataFrame({"s": texts, "k": [0, 1]}).to_parquet(tmp_path / f"{number}.parquet")
    rows = dd.read_parquet(tmp_path)
    lazy = rows.assign(value=step(rows.s)).groupby("k").value.max()
    assert strict_difference(lazy.compute(), lazy.compute(scheduler="sync")) is None


def test_a_pure_function_that_gives_objects_is_left_to_tasks(rows):
    parts = rows.s.dropna().apply(lambda text: text if "-" in text else 0.5, meta=("s", object))
    lazy = parts.to_frame().assign(one=1).groupby("s").one.sum()
    assert lazy.compute().to_dict() == lazy.compute(scheduler="sync").to_dict()
    assert outcomes == {"declined": 1}


@pytest.mark.filterwarnings("ignore::starling.NativeWarning")
def test_a_pure_function_raises_its_own_error(rows):
    with pytest.raises(IndexError):
        rows.s.dropna().apply(lambda text: len(text.split("-")[1]), meta=("s", "int64")).sum().compute()


def test_the_name_of_a_result_is_that_of_its_partitions(rows):
    assert rows.k.map({0: 1.5}, meta=("other", "float64")).compute().name == "k"


def test_steps_on_the_same_rows_share_their_tasks(rows):
    lazy = rows.assign(a=rows.s.str.upper(), b=rows.t.dt.day_name()).groupby(["a", "b"]).n.sum()
    plan = starling.explain(lazy)
    assert (plan.count("CREATE TABLE"), plan.count("on the distinct values")) == (1, 2)
    assert "by pandas" not in starling.explain(rows.assign(a=rows.s.str.upper()).n.sum())


def test_an_error_is_that_of_pandas(rows):
    with pytest.raises(ValueError, match="none"):
        rows.amount.astype(float).sum().compute()
