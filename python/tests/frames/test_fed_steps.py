"""Steps that stay in Python get Dask's partitions, also where the engine has read or filtered their rows."""

import logging
import os
from pathlib import Path

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pyarrow.parquet as pq
import pytest
from frame_comparison import strict_difference

from starling import NativeWarning
from starling._dask_compat.frames import csv_read_of
from starling._frames import settings
from starling._frames.checks import pandas_quirks
from starling._frames.compute import outcomes
from starling._frames.explain import fallback
from starling._frames.plan import feeding
from starling._frames.run import fed_reads

pytestmark = [pytest.mark.full_program, pytest.mark.usefixtures("native_frames")]

ROWS = np.arange(300)
DATA = pd.DataFrame({"k": ROWS % 50, "n": ROWS * 7 % 101, "m": ROWS, **dict.fromkeys("abcde", 1)})
DATA = DATA.assign(word=[f"w{number % 9}" for number in ROWS], x=np.where(ROWS % 11, ROWS / 7, np.nan))
TASKS = {"scheduler": "sync", "starling.native": "off"}
needs_new_pandas = pytest.mark.skipif(not pandas_quirks.ROUNDS_PARSED_FLOATS, reason="tasks parse floats and objects")


def show(partition, partition_info=None):
    return partition.assign(number=partition_info["number"] if partition_info else -1, labels=partition.index)


STEPS = {
    "describe": lambda f: f[["n", "m"]].describe(),
    "quantile": lambda f: f.n.quantile([0.3, 0.9]),
    "corr": lambda f: f[["m", "n"]].corr(),
    "map_partitions": lambda f: f[["n", "k"]].map_partitions(show),
    "apply": lambda f: f[["k", "n"]].apply(lambda row: (row.name, row.n), axis=1, meta=(None, object)),
}


@pytest.fixture
def fed_files(monkeypatch):
    """The names of the files that the engine has been asked to read for tasks."""
    names, start = [], fed_reads.start_store

    def record(client, sql, tables):
        names.extend(os.path.basename(path) for table in tables.values() for path in table.paths)
        return start(client, sql, tables)

    monkeypatch.setattr(fed_reads, "start_store", record)
    with dask.config.set({"starling.native-min-size": 1}):
        yield names


@pytest.fixture
def text(tmp_path):
    (tmp_path / "in").mkdir()
    for number in range(3):
        DATA[number * 100 :][:100].to_csv(tmp_path / "in" / f"{number}.csv", index=False)
    return dd.read_csv(tmp_path / "in" / "*.csv")


@pytest.fixture
def selected(tmp_path):
    """A filter that keeps a fiftieth of the rows."""
    (tmp_path / "in").mkdir()
    for number in range(3):
        DATA[number * 100 :][:100].to_parquet(tmp_path / "in" / f"{number}.parquet", index=False)
    rows = dd.read_parquet(tmp_path / "in")
    with dask.config.set({"starling.native-min-size": 1}):
        yield rows[rows.k == 3]


def assert_as_dask(lazy):
    found = lazy.compute()
    with dask.config.set(TASKS):
        assert strict_difference(found, lazy.compute()) is None


def assert_same_files(write, tmp_path):
    write(tmp_path / "found")
    with dask.config.set(TASKS):
        write(tmp_path / "expected")
    found, expected = (sorted((tmp_path / name).rglob("*.*")) for name in ("found", "expected"))
    assert [it.relative_to(tmp_path / "found") for it in found] == [
        it.relative_to(tmp_path / "expected") for it in expected
    ]
    assert found
    for ours, theirs in zip(found, expected, strict=True):
        if ours.suffix == ".parquet":
            assert pq.ParquetFile(ours).read().equals(pq.ParquetFile(theirs).read(), check_metadata=True)
        else:
            assert ours.read_bytes() == theirs.read_bytes()


@pytest.mark.parametrize("name", STEPS)
def test_the_engine_parses_few_columns_of_csv_for_a_step(text, fed_files, name):
    assert_as_dask(STEPS[name](text))
    assert fed_files == ["0.csv", "1.csv", "2.csv"]


def test_an_unknown_structure_of_the_reading_tasks_warns(text, fed_files, monkeypatch):
    monkeypatch.setattr(fallback, "_warned", set())
    monkeypatch.setattr(fed_reads, "csv_read_of", lambda function, calls: csv_read_of(None, calls))
    with pytest.warns(NativeWarning, match="the tasks of read_csv has an unknown structure"):
        assert_as_dask(STEPS["describe"](text))
    assert not fed_files


@pytest.mark.parametrize("name", STEPS)
def test_the_engine_runs_a_selective_filter_for_a_step(selected, name):
    assert_as_dask(STEPS[name](selected))
    assert outcomes == {"native": 1}


@needs_new_pandas
def test_strings_and_floats_are_those_of_pandas(text, fed_files):
    lazy = text[["x", "word"]].map_partitions(show)
    pd.testing.assert_frame_equal(lazy.compute(), lazy.compute(scheduler="sync"), check_exact=True)
    assert len(fed_files) == 3


def test_the_rows_of_a_file_that_the_engine_splits_keep_their_order(tmp_path, fed_files):
    count = 200_000
    (tmp_path / "long.csv").write_text("n,a,b\n" + "".join(f"{number},{'x' * 100},y\n" for number in range(count)))
    numbers = dd.read_csv(tmp_path / "long.csv", blocksize=None).n
    is_in_order = numbers.map_partitions(lambda part: np.array_equal(part, np.arange(count)), meta=(None, bool))
    assert (is_in_order.compute().tolist(), fed_files) == ([True], ["long.csv"])


def test_tasks_parse_many_columns_and_parts_of_files(text, tmp_path, fed_files):
    assert_as_dask(text.drop(columns="a").map_partitions(show))
    assert_as_dask(dd.read_csv(tmp_path / "in" / "*.csv", blocksize=1000).n.quantile([0.5]))
    assert not fed_files


def test_only_the_needed_partitions_are_read(text, fed_files):
    assert_as_dask(text.n.cumsum().partitions[1])
    assert fed_files == ["0.csv", "1.csv"]


def test_the_files_beyond_the_spare_memory_are_left_to_tasks(text, tmp_path, fed_files, monkeypatch):
    monkeypatch.setattr(fed_reads, "spare_bytes", lambda _: int(1.5 * (tmp_path / "in" / "1.csv").stat().st_size))
    assert_as_dask(text.n.quantile([0.5]))
    assert fed_files == ["0.csv"]


def test_a_refused_file_repeats_no_function(text, tmp_path, fed_files, caplog):
    def note(partition):
        with (tmp_path / "calls").open("a") as file:
            file.write(f"{len(partition)}\n")
        return partition

    with (tmp_path / "in" / "1.csv").open("a") as file:
        file.write("1,2\n")
    rows = dd.read_csv(tmp_path / "in" / "*.csv", dtype=dict.fromkeys(DATA.columns[2:-2], float))[["n"]]
    with caplog.at_level(logging.INFO, "starling.native"):
        assert rows.map_partitions(note, meta=rows._meta).compute().n.sum() == DATA.n.sum() + 2
    assert "engine has refused" in caplog.text
    assert sorted((tmp_path / "calls").read_text().split()) == ["100", "100", "101"]


def test_a_bad_value_raises_the_error_of_dask(text, tmp_path, fed_files):
    (tmp_path / "in" / "2.csv").write_text(DATA[:1].assign(n=0.5).to_csv(index=False))
    with pytest.raises(ValueError, match="Mismatched dtypes"):
        dd.read_csv(tmp_path / "in" / "*.csv").n.quantile([0.5]).compute()


def test_tasks_parse_only_the_column_of_a_series(tmp_path):
    (tmp_path / "rows.csv").write_text("a,b\n" + "1,2\n" * 100 + "1,bad\n")
    assert dd.read_csv(tmp_path / "rows.csv", blocksize=200).a.quantile(0.5).compute() == 1


def test_a_filter_of_integers_with_nulls_stays_in_tasks(selected, tmp_path):
    table = pq.read_table(tmp_path / "in" / "0.parquet")
    pq.write_table(table.set_column(1, "n", [[None, *range(99)]]), tmp_path / "in" / "3.parquet")
    rows = dd.read_parquet(tmp_path / "in")
    assert_as_dask(rows[rows.k == 3].map_partitions(lambda part: str(part.n.dtype), meta=(None, object)))
    assert outcomes == {"declined": 1}


def test_the_head_of_a_filter_does_not_scan_all_files(selected):
    assert len(selected.head(2)) == 2
    assert outcomes == {"declined": 1}


@pytest.mark.parametrize(
    "options", [{}, {"partition_on": "a"}, {"write_index": False, "custom_metadata": {b"a": b"b"}}]
)
def test_parquet_from_fed_rows_has_the_files_of_dask(text, tmp_path, fed_files, options):
    assert_same_files(lambda folder: text[["a", "n"]].to_parquet(folder, **options), tmp_path)
    assert len(fed_files) == 3


def test_partitioned_parquet_from_a_filter_has_the_files_of_dask(selected, tmp_path):
    assert_same_files(lambda folder: selected.to_parquet(folder, partition_on="word"), tmp_path)
    assert outcomes == {"native": 1}


def test_csv_from_fed_rows_has_the_files_of_dask(text, tmp_path, fed_files):
    assert_same_files(lambda folder: text[["m", "n"]].to_csv(folder / "rows-*.csv", sep=";"), tmp_path)
    assert len(fed_files) == 3


@pytest.mark.parametrize("split_out", [1, 2])
def test_csv_from_a_grouping_has_the_files_of_dask(text, tmp_path, split_out):
    sums = text.groupby("k").agg({"n": "sum", "m": "max"}, split_out=split_out)
    with dask.config.set({"dataframe.shuffle.method": "tasks"}):
        assert_same_files(lambda folder: sums.to_csv(folder / "sums-*.csv"), tmp_path)
    assert outcomes == {"native": 1}


def test_to_csv_returns_the_paths_and_ignores_require(tmp_path):
    with dask.config.set({"starling.native": "require"}):
        paths = dd.from_pandas(DATA, 2).to_csv(tmp_path / "rows-*.csv")
    assert [Path(path).name for path in paths] == ["rows-0.csv", "rows-1.csv"]


@pytest.mark.parametrize(
    "write",
    [
        lambda f, folder: f.to_csv(folder / "one.csv", single_file=True),
        lambda f, folder: f.repartition(npartitions=1).to_csv(folder / "more.csv", mode="a"),
        lambda f, folder: dask.compute(f.to_csv(folder / "later-*.csv", compute=False)),
        lambda f, folder: f.to_csv(folder / "in" / "*.csv"),
        lambda f, folder: f.to_parquet(folder / "in"),
        lambda f, folder: f.to_parquet(folder / "more", append=True),
    ],
    ids=["single_file", "append", "delayed", "over its input", "beside its input", "append Parquet"],
)
def test_other_writes_take_no_rows_from_the_engine(text, tmp_path, fed_files, write):
    write(text[["m", "n"]], tmp_path)
    assert (fed_files, outcomes["native"]) == ([], 0)


def test_a_journal_keeps_its_tasks(text, fed_files, monkeypatch):
    assert not settings.has_journal()
    monkeypatch.setattr(feeding, "has_journal", lambda: True)
    assert_as_dask(text.n.quantile([0.5]))
    assert not fed_files


def test_the_pass_has_a_switch(text, fed_files):
    with dask.config.set({"starling.skip-passes": "feed_reads"}):
        assert_as_dask(text.n.quantile([0.5]))
    assert not fed_files
