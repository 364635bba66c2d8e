"""A fast path of data frames declines odd data silently, and reports any other failure once Dask's code has succeeded.

The tests run with `STARLING_STRICT_OPTIMIZATIONS=1`, unless they use the fixture `warned`.
"""

import pickle
import warnings

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from waiting import until

from starling import Client, OptimizationWarning, _fallbacks
from starling._dask_compat import frames, merge_meta, parquet_tokens
from starling._frames import compute, hooks, task_shortcuts
from starling._frames.tasks import csv_tasks, shortcuts
from starling._frames.tasks.time_parser import parse_times
from starling.errors import FutureCancelledError

pytestmark = [pytest.mark.full_program, pytest.mark.usefixtures("native_frames")]

ROWS = pd.DataFrame({"n": np.arange(40), "word": "x", "iso": "2024-01-02", "day": "13/01/2024"})


def fail(*_, **__):
    raise TypeError("a changed method")


def run_tasks_here(collection):
    """Computes the tasks that a client would submit in this process, where a test can change a library."""
    graph, keys = compute.optimize_for_tasks([collection.expr])
    return dask.get(graph.__dask_graph__(), keys)[0]


def assert_head_as_dask(frame, count=20):
    head = frame.head(count, compute=False)
    pd.testing.assert_frame_equal(run_tasks_here(head), head.compute(scheduler="sync"), check_exact=True)


def assert_blocks_as_dask(frame, columns):
    read = frames.csv_read(next(expr for expr in frame.expr.walk() if not expr.dependencies()))
    narrow_reader = csv_tasks.block_reader(read, columns)
    assert narrow_reader is not read.function
    for block in read.blocks:
        read_bytes, part = block.arguments
        try:
            expected = read.function(read_bytes(), part, columns=columns)
        except (KeyError, ValueError) as error:
            with pytest.raises(type(error)):
                narrow_reader(read_bytes(), part, columns=columns)
        else:
            pd.testing.assert_frame_equal(narrow_reader(read_bytes(), part, columns=columns), expected)


def write_csv(folder, *texts):
    paths = [folder / f"{number}.csv" for number in range(len(texts))]
    for path, text in zip(paths, texts, strict=True):
        path.write_text(text)
    return paths


# Each of these programs changes something that only its fast path uses, and checks its own result.


def head_of_parquet(folder, monkeypatch):
    ROWS.to_parquet(folder / "rows.parquet")
    monkeypatch.setattr(pq.ParquetFile, "iter_batches", fail)
    assert_head_as_dask(dd.read_parquet(folder / "rows.parquet"))


def head_of_csv(folder, monkeypatch):
    rows = dd.read_csv(write_csv(folder, ROWS.to_csv(index=False)), parse_dates=["iso"])
    monkeypatch.setattr(pd, "to_datetime", fail)
    assert_head_as_dask(rows)


def narrow_csv(folder, monkeypatch):
    rows = dd.read_csv(write_csv(folder, ROWS.to_csv(index=False)), parse_dates=["day"], dayfirst=True)
    monkeypatch.setattr(pd, "factorize", fail)
    assert_blocks_as_dask(rows, ["day"])


def sort_in_task(folder, monkeypatch):
    monkeypatch.setattr(pd.Series, "take", fail)
    call = pickle.loads(pickle.dumps(shortcuts.call_shortcut))
    assert call(shortcuts.sort_by_index, lambda rows, kind: "sorted", pd.Series(0, [2, 1]), kind="stable") == "sorted"


def self_check(folder, monkeypatch):
    assert not task_shortcuts._agrees(shortcuts.slice_sorted, fail, pd.Series(0, [1, 2]), 1, 2, True)


def merge(folder, monkeypatch):
    monkeypatch.setattr(merge_meta, "blocks_of", fail)
    left = dd.from_pandas(pd.DataFrame({"n": [1], folder.name: 0.5}), 1)
    assert list(left.merge(dd.from_pandas(ROWS, 1), on="n").columns) == ["n", folder.name, "word", "iso", "day"]


def parquet_metadata(folder, monkeypatch):
    ROWS.to_parquet(folder / "rows.parquet")
    monkeypatch.setattr(parquet_tokens, "_file_versions", lambda path: path.no_such_attribute)
    assert list(dd.read_parquet(folder).columns) == list(ROWS.columns)


def several_frames(folder, monkeypatch):
    monkeypatch.setattr("starling._dask_compat.lowering._may_fuse_steps", fail)
    rows = dd.from_pandas(ROWS, 2)
    with dask.config.set({"starling.native": "off"}):
        assert dask.compute(rows.n.sum(), rows.n.max()) == (780, 39)


def several_writes(folder, monkeypatch):
    monkeypatch.setattr("starling._frames.run.separate_writes.plan_separate_writes", fail)
    rows = dd.from_pandas(ROWS, 2)
    dask.compute(*(rows.to_parquet(folder / name, compute=False) for name in "ab"))
    assert len(pd.read_parquet(folder / "a")) == len(pd.read_parquet(folder / "b")) == len(ROWS)


def warm_up(folder, monkeypatch):
    monkeypatch.setattr(compute, "prepare", fail)
    hooks.prepare_engine()


BROKEN_PROGRAMS = {
    head_of_parquet: "the short read of Parquet for head",
    head_of_csv: "the short read of CSV for head",
    narrow_csv: "the skipping of unneeded columns of CSV",
    sort_in_task: "the shortcut sort_by_index",
    self_check: "the shortcut slice_sorted",
    merge: "the shortcut for the dtypes of a merge",
    parquet_metadata: "the cache of Parquet datasets",
    several_frames: "the fusion of several DataFrames",
    several_writes: "the separate planning of several calls of to_parquet",
    warm_up: "the warm-up of the SQL engine",
}


@pytest.mark.parametrize("program", BROKEN_PROGRAMS)
def test_a_failed_fast_path_gives_the_result_of_dask_and_warns(warned, tmp_path, monkeypatch, program):
    program(tmp_path, monkeypatch)
    (text,) = warned()
    assert f"without {BROKEN_PROGRAMS[program]}, which has failed" in text


@pytest.mark.parametrize("program", BROKEN_PROGRAMS)
def test_in_strict_mode_a_failed_fast_path_raises(tmp_path, monkeypatch, program):
    with pytest.raises(OptimizationWarning, match=f"(?s){BROKEN_PROGRAMS[program]} has failed.*Traceback"):
        program(tmp_path, monkeypatch)


def change_pyarrow_on_worker():
    pq.ParquetFile.iter_batches = None


@pytest.mark.slow
@pytest.mark.parametrize("is_strict", [True, False])
def test_a_failure_of_head_on_a_worker_reaches_the_client(warned, tmp_path, monkeypatch, is_strict):
    monkeypatch.setenv(_fallbacks.STRICT_VARIABLE, str(int(is_strict)))
    ROWS.to_parquet(tmp_path / "rows.parquet")
    client = Client(n_workers=1, threads_per_worker=1, set_as_default=False, dashboard_address=None)
    # With a minimum size of 0, the engine would run the `head`.
    with client, dask.config.set({"scheduler": client, "starling.native-min-size": 1}):
        client.register_worker_callbacks(change_pyarrow_on_worker)
        if is_strict:
            with pytest.raises(OptimizationWarning, match="the short read of Parquet for head"):
                dd.read_parquet(tmp_path).head()
        else:
            assert dd.read_parquet(tmp_path).head().n.tolist() == [0, 1, 2, 3, 4]
            until(lambda: any("the short read of Parquet for head" in text for text in warned()))


def test_if_the_original_fails_too_there_is_only_its_error(warned):
    with pytest.raises(ValueError, match="invalid literal") as caught:
        shortcuts.call_shortcut(fail, int, "x")
    assert caught.value.__context__ is None
    assert not warned()


def test_a_merge_that_dask_refuses_gives_no_warning(warned, monkeypatch):
    monkeypatch.setattr(merge_meta, "_predict_meta", fail)
    with pytest.raises(KeyError, match="missing"):
        dd.from_pandas(ROWS, 1).merge(dd.from_pandas(ROWS, 1), on="missing")
    assert not warned()


def test_a_cancellation_passes_through_a_fast_path():
    def cancel(_):
        raise FutureCancelledError("task")

    with pytest.raises(FutureCancelledError):
        shortcuts.call_shortcut(cancel, int, "1")


# Odd but valid data.


@pytest.mark.parametrize(
    "table",
    [
        pa.table({"n": pa.array([], pa.int64())}),
        pa.table({"n": [1, 2]}),
        pa.table({"a.b": range(40), "": range(40), "nothing": pa.nulls(40)}),
        pa.table({"pairs": pa.array([[("key", 1)]] * 40, pa.map_(pa.string(), pa.int8()))}),
        pa.table({"seconds": pa.array(range(40), pa.timestamp("s")), "bytes": [b"\xff"] * 40}),
        pa.Table.from_pandas(ROWS.set_index(["n", "word"])),
        pa.Table.from_pandas(ROWS.set_index("word", drop=False).rename_axis(None)),
        pa.Table.from_pandas(ROWS.assign(month=pd.Period("2024-01"))),
    ],
    ids=["empty", "short", "names", "map", "types", "two levels", "unnamed index", "extension"],
)
@pytest.mark.filterwarnings("ignore:Insufficient elements")
def test_head_of_odd_parquet_is_no_failure(tmp_path, table):
    pq.write_table(table, tmp_path / "rows.parquet")
    assert_head_as_dask(dd.read_parquet(tmp_path))


@pytest.mark.parametrize("index", ["n", ["n"], False])
def test_head_of_parquet_with_another_index_is_no_failure(tmp_path, index):
    ROWS.to_parquet(tmp_path / "rows.parquet")
    assert_head_as_dask(dd.read_parquet(tmp_path, index=index))


@pytest.mark.parametrize(
    ("text", "options"),
    [
        ("a,b", {}),
        ("a,b\r" + "1,2\r" * 40, {}),
        ("a,b\n" + f'"{"x" * 20_000}\n{"x" * 20_000}",1\n' * 25, {"sample": 10**7}),
        ("\n" * 300_000 + "a,b\n" + "1,2\n" * 40, {"sample": 10**6}),
        ("a,b\n" + "1,2,3\n" * 40, {}),
    ],
    ids=["no line break", "carriage returns", "cut within quotes", "late header", "unnamed index"],
)
@pytest.mark.filterwarnings("ignore:Insufficient elements")
def test_head_of_odd_csv_is_no_failure(tmp_path, text, options):
    assert_head_as_dask(dd.read_csv(write_csv(tmp_path, text), **options))


DATES = "a,b,d\n" + "1,x,13/01/2024\n" * 30


@pytest.mark.parametrize(
    ("texts", "options"),
    [
        ([DATES + "1,x,never\n"], {}),
        ([DATES + "1,x,2024-01-14\n"], {}),
        ([DATES, "a,b,d\n1,x,13/01/2024 10:00+01:00\n1,x,13/01/2024 10:00+02:00\n"], {}),
        ([DATES, "a,b,d\n0,1,x,13/01/2024\n"], {}),
        ([DATES, "a,b,d\n"], {}),
        (["0,1,x,13/01/2024\n" * 30], {"names": ["a", "b", "d"], "usecols": [1, 2, 3]}),
        ([DATES, "b,d\nx,13/01/2024\n"], {"engine": "pyarrow"}),
    ],
    ids=["no date", "two formats", "zones", "surplus field", "no rows", "names", "missing column"],
)
def test_a_narrow_read_of_odd_csv_is_no_failure(tmp_path, texts, options):
    with warnings.catch_warnings():
        # pandas warns about the formats of these dates.
        warnings.simplefilter("ignore")
        assert_blocks_as_dask(dd.read_csv(write_csv(tmp_path, *texts), parse_dates=["d"], **options), ["a", "d"])


def test_csv_with_another_backend_is_left_to_dask(tmp_path):
    rows = dd.read_csv(write_csv(tmp_path, DATES), dtype_backend="pyarrow")
    read = frames.csv_read(next(expr for expr in rows.expr.walk() if not expr.dependencies()))
    assert csv_tasks.block_reader(read, ["a"]) is read.function


def test_labels_beyond_the_range_of_the_index_are_declined():
    assert shortcuts.slice_sorted(pd.Series(0, [1, 2]), 0, 2**70, True) is None
    times = pd.Series(0, pd.DatetimeIndex(["2024-01-01"]).as_unit("ns"))
    assert shortcuts.slice_sorted(times, times.index[0], pd.Timestamp(np.datetime64("3000-01-01")), True) is None


def test_strings_that_arrow_cannot_store_are_declined():
    strings = pd.Series(["\ud800"] * 1000, dtype="string[python]")
    assert parse_times(strings, format="%d.%m.%Y", errors="coerce") is None


def test_a_merge_on_a_level_of_the_index_is_no_failure():
    left = dd.from_pandas(ROWS.set_index("n")[["word"]], 1)
    assert list(left.merge(dd.from_pandas(ROWS[["n", "day"]], 1), on="n").columns) == ["n", "word", "day"]
