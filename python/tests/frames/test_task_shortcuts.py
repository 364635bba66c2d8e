"""Shortcuts in the tasks of frames give the results of Dask's functions."""

from collections.abc import Mapping

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from dask._task_spec import Dict

from starling._dask_compat import frames
from starling._frames import task_shortcuts
from starling._frames.tasks import shortcuts

INDEXES = {
    "integers": lambda keys: pd.Index(keys - 20),
    "large integers": lambda keys: pd.Index((keys - 20) * 2**58),
    "seconds": lambda keys: pd.DatetimeIndex(keys.astype("M8[s]")),
    "years in nanoseconds": lambda keys: pd.DatetimeIndex(keys.astype("M8[Y]").astype("M8[ns]")),
    "zoned": lambda keys: pd.DatetimeIndex(keys.astype("M8[h]").astype("M8[us]"), tz="UTC").tz_convert("Asia/Tokyo"),
}


def assert_same(found, expected):
    assert_equal = pd.testing.assert_frame_equal if expected.ndim == 2 else pd.testing.assert_series_equal
    assert_equal(found, expected, check_exact=True, check_index_type=True)


def random_rows(kind):
    index = INDEXES[kind](np.random.default_rng(0).integers(0, 40, 200)).rename("key")
    return pd.DataFrame({"row": range(200), "word": "a"}, index)


@pytest.mark.parametrize("kind", INDEXES)
def test_a_sort_keeps_the_order_of_ties(kind):
    for rows in (random_rows(kind), random_rows(kind).row):
        assert_same(shortcuts.sort_by_index(rows, kind="stable"), rows.sort_index(kind="stable"))


@pytest.mark.parametrize(
    "index", [[2**62, 0, 1], [2.5, 1.5, 0], pd.to_datetime(["2001", None, "2000"]), pd.RangeIndex(3, 0, -1)]
)
def test_a_sort_declines_other_keys(index):
    assert shortcuts.sort_by_index(pd.Series(range(3), index), kind="stable") is None


@pytest.mark.parametrize("kind", INDEXES)
def test_a_slice_has_the_rows_of_dasks(kind):
    rows = random_rows(kind).sort_index().iloc[20:-20:5]
    labels = INDEXES[kind](np.arange(40))
    for start, stop in np.random.default_rng(1).integers(0, 40, (40, 2)):
        for includes_stop in (False, True):
            bounds = labels[start], labels[stop], includes_stop
            assert_same(shortcuts.slice_sorted(rows, *bounds), frames.boundary_slice(rows, *bounds))


@pytest.mark.parametrize("stop", [None, "1970", 5, pd.Timestamp(10**9 + 1), pd.Timestamp(0, tz="UTC"), pd.NaT])
def test_a_slice_declines_other_labels(stop):
    assert shortcuts.slice_sorted(random_rows("seconds").sort_index(), pd.Timestamp(0), stop, True) is None


def test_a_slice_declines_unsorted_rows():
    assert shortcuts.slice_sorted(random_rows("integers"), 0, 5, True) is None


@pytest.mark.filterwarnings("ignore:invalid value encountered in sqrt")
@pytest.mark.parametrize("dtype", ["f4", "f8", "i8"])
@pytest.mark.parametrize("options", [{}, {"ddof": 0}, {"ddof": 3}])
def test_variances_have_the_bits_of_dasks(dtype, options):
    rng = np.random.default_rng(0)
    values = pd.Series(rng.normal(5, 3, 300)).astype(dtype)
    if dtype != "i8":
        values[:60], values[60] = np.nan, np.inf
    parts = pd.DataFrame({"n": values.notna(), "x": values, "x2": values**2})
    sums = parts.groupby(rng.integers(0, 120, 300)).sum()
    arguments = {"count_column": "n", "sum_column": "x", "sum2_column": "x2", **options}
    assert_same(shortcuts.finalize_var(sums, **arguments), frames.finalize_var(sums, **arguments))
    assert_same(shortcuts.finalize_std(sums, **arguments), frames.finalize_std(sums, **arguments))
    assert shortcuts.finalize_std(sums.astype({"x": "Float64"}), **arguments) is None


def test_a_changed_function_of_dask_fails_the_self_check():
    rows = pd.Series(range(3), [1, 2, 3])
    assert not task_shortcuts._agrees(shortcuts.slice_sorted, lambda rows, *bounds: rows, rows, 1, 2, True)


def events():
    rng = np.random.default_rng(0)
    table = pd.DataFrame(rng.normal(size=(3000, 4)), columns=list("abcd"))
    table["time"] = rng.integers(0, 500, 3000).astype("M8[h]").astype("M8[ns]")
    table["text"] = table.time.dt.strftime("%m/%d/%Y %I:%M %p").astype("string[pyarrow]")
    return dd.from_pandas(table.assign(group=rng.integers(0, 900, 3000)), npartitions=2)


PROGRAMS = {
    "parse_times": lambda table: dd.to_datetime(table.text, format="%m/%d/%Y %I:%M %p"),
    "sort_by_index": lambda table: table.set_index("time", shuffle_method="tasks").a.cumsum(),
    "slice_sorted": lambda table: table.set_index("time", shuffle_method="tasks").a.resample("1D").median(),
    "finalize_std": lambda table: table.groupby("group").agg({name: ["std", "var", "last"] for name in "abcd"}),
}


@pytest.fixture
def replaced(native_frames, monkeypatch):
    """The new tasks, as text. The engine takes no work."""
    tasks, with_call = [], task_shortcuts.with_call

    def record(task, *call):
        tasks.append(" ".join(getattr(each, "__name__", "") for each in call))
        if call[0] is dask.utils.apply:
            tasks.append("finalize_std")
        return with_call(task, *call)

    monkeypatch.setattr(task_shortcuts, "with_call", record)
    with dask.config.set({"starling.native": "on", "starling.native-min-size": "1 TB"}):
        yield tasks


@pytest.mark.full_program
@pytest.mark.parametrize("name", PROGRAMS)
def test_tasks_take_shortcuts_unless_the_engine_is_off(name, replaced):
    if name == "finalize_std" and not issubclass(Dict, Mapping):
        pytest.skip("this release of Dask does not show the options of a task")
    with dask.config.set({"starling.native": "off"}):
        expected = PROGRAMS[name](events()).compute()
    assert not replaced
    assert_same(PROGRAMS[name](events()).compute(), expected)
    assert name in " ".join(replaced)


@pytest.mark.full_program
@pytest.mark.usefixtures("native_frames")
def test_a_step_of_a_query_parses_times(tmp_path):
    times = pd.Series(pd.date_range("2024-02-28", periods=3000, freq="67s"))
    pd.DataFrame({"text": times.dt.strftime("%d/%b/%Y:%H:%M:%S -0130")}).to_parquet(tmp_path / "0.parquet")
    parsed = dd.to_datetime(dd.read_parquet(tmp_path).text, format="%d/%b/%Y:%H:%M:%S %z", utc=True)
    with dask.config.set({"starling.native": "require"}):
        assert parsed.dt.hour.sum().compute() == (times + pd.Timedelta("90min")).dt.hour.sum()


@pytest.mark.full_program
def test_a_journal_of_an_earlier_release_keeps_dasks_tasks(replaced, monkeypatch):
    monkeypatch.setattr(task_shortcuts, "has_plan", lambda version: False)
    PROGRAMS["parse_times"](events()).compute()
    assert not replaced


@pytest.mark.full_program
def test_a_bad_time_raises_the_error_of_pandas(replaced):
    with pytest.raises(ValueError, match="doesn't match format"):
        dd.to_datetime(events().text, format="%d/%m/%Y %I:%M %p").compute()
    assert replaced
