"""`head` reads only the first rows of files, where that gives Dask's answer."""

import gzip

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from starling._frames import compute

pytestmark = [pytest.mark.full_program, pytest.mark.usefixtures("native_frames")]

COUNT = 60
ROWS = np.arange(COUNT)
DATA = pd.DataFrame(
    {
        "n": ROWS,
        "x": np.where(ROWS % 7, ROWS / 4, np.nan),
        "word": [f"line\n{number}" if number % 3 else None for number in ROWS],
        "time": pd.to_datetime(ROWS, unit="D"),
    }
)


@pytest.fixture(autouse=True)
def costs(native_frames):
    with dask.config.set({"starling.native-min-size": 1}):
        yield


def rows_read(frame, count=5):
    """Checks the answer, and returns the number of rows in the first partition of the read."""
    found = frame.head(count)
    with dask.config.set({"scheduler": "sync", "starling.native": "off"}):
        expected = frame.head(count)
    assert_equal = pd.testing.assert_frame_equal if frame.ndim == 2 else pd.testing.assert_series_equal
    assert_equal(found, expected, check_exact=True, check_index_type=True)
    graph, _ = compute.optimize_for_tasks([frame.head(count, compute=False).expr])
    (read,) = (expr for expr in graph.walk() if not expr.dependencies())
    return len(read._task((read._name, 0), 0)())


def parquet(folder, table, files=2, **options):
    table = pa.Table.from_pandas(table) if isinstance(table, pd.DataFrame) else table
    for number in range(files):
        pq.write_table(table, folder / f"{number}.parquet", row_group_size=20)
    return dd.read_parquet(folder, **options)


def csv(folder, text, **options):
    (folder / "rows.csv").write_text(text)
    return dd.read_csv(folder / "rows.csv", **options)


@pytest.mark.parametrize(
    "index",
    [
        pd.RangeIndex(COUNT),
        pd.RangeIndex(100, 100 + 2 * COUNT, 2),
        pd.Index(ROWS * ROWS),
        pd.Index([f"{number:02}" for number in ROWS], name="label"),
    ],
    ids=["default", "range", "unnamed", "strings"],
)
def test_parquet_keeps_its_labels(tmp_path, index):
    assert rows_read(parquet(tmp_path, DATA.set_axis(index))) == 6


def test_steps_that_keep_the_rows_follow_a_short_read(tmp_path):
    rows = parquet(tmp_path, DATA, dtype_backend="pyarrow")
    assert rows_read(rows.assign(twice=rows.n * 2), 10) == 11


@pytest.mark.parametrize("count", [1, 5])
def test_each_fused_file_gives_its_first_rows(tmp_path, count):
    assert rows_read(parquet(tmp_path, DATA, files=4).x, count) == 2 * (count + 1)


def test_the_folders_of_a_dataset_give_their_columns(tmp_path):
    rows = dd.from_pandas(DATA.assign(part=ROWS % 2), 1)
    rows.to_parquet(tmp_path, partition_on="part", compute_kwargs={"scheduler": "sync"})
    assert rows_read(dd.read_parquet(tmp_path)) == 6
    assert dd.read_parquet(tmp_path).part.head().tolist() == [0] * 5


def test_a_head_without_stored_columns_has_its_rows(tmp_path):
    rows = parquet(tmp_path, DATA, files=1)
    assert rows.index.head().tolist() == rows[[]].head().index.tolist() == [0, 1, 2, 3, 4]


@pytest.mark.parametrize(
    "values",
    [
        pa.array([*range(COUNT - 1), None]),
        pa.array([True] * (COUNT - 1) + [None]),
        pa.array(["a"] * (COUNT - 1) + ["b"]).dictionary_encode(),
        pa.array([[1]] * (COUNT - 1) + [[None]]),
    ],
    ids=["integers", "booleans", "categories", "lists"],
)
def test_parquet_is_read_whole_if_a_late_row_decides_a_dtype(tmp_path, values):
    assert rows_read(parquet(tmp_path, pa.table({"values": values}))) == COUNT


def test_nulls_that_cannot_change_a_dtype_do_not_matter(tmp_path):
    late = pd.array([*range(COUNT - 1), None], "Int64")
    assert rows_read(parquet(tmp_path, DATA.assign(late=late))) == 6


def test_a_filter_reads_the_whole_partition(tmp_path):
    rows = parquet(tmp_path, DATA, filters=[("n", ">", 9)])
    assert rows_read(rows) == COUNT - 10


def test_a_head_continues_in_the_next_partition(tmp_path):
    assert len(parquet(tmp_path, DATA).head(COUNT + 5, npartitions=2)) == COUNT + 5


@pytest.mark.parametrize(
    "options", [{}, {"parse_dates": ["time"]}, {"dtype": {"n": "int8", "word": object}}, {"include_path_column": True}]
)
def test_csv_is_parsed_up_to_the_rows_of_the_sample(tmp_path, options):
    assert rows_read(csv(tmp_path, DATA.to_csv(index=False), **options)) == 10


def test_only_the_beginning_of_compressed_csv_is_read(tmp_path):
    text = b"a,b\n" + b"1,x\n" * 300_000
    (tmp_path / "rows.csv.gz").write_bytes(gzip.compress(text) + b"damaged")
    assert dd.read_csv(tmp_path / "rows.csv.gz", blocksize=None).head(20).b.tolist() == ["x"] * 20


def test_numbers_in_the_first_rows_stay_text(tmp_path):
    assert rows_read(csv(tmp_path, "a,b\n" + "007,1\n" * 8 + "x,1\n" * 30)) == 10


@pytest.mark.parametrize(
    ("text", "options"),
    [
        ("a,b\n" + "False,1\n" * (COUNT - 1) + "maybe,1\n", {}),
        ("a,b\n" + "x,1\n" * (COUNT - 1) + "y,1\n", {"dtype": {"a": "category"}}),
        ("a,b\n" + "01/02/2024,1\n" * COUNT, {"parse_dates": ["a"]}),
        ("a,b\n" + f'"{"x" * 70_000}\n",1\n' * COUNT, {"sample": 10**6}),
    ],
    ids=["booleans", "categories", "dates", "long rows"],
)
def test_csv_is_read_whole_if_the_first_rows_are_not_enough(tmp_path, text, options):
    assert rows_read(csv(tmp_path, text, **options)) == COUNT


def test_a_bad_value_among_the_first_rows_raises_the_error_of_dask(tmp_path):
    with pytest.raises(ValueError, match="Mismatched dtypes"):
        csv(tmp_path, "a,b\n" + "1,1\n" * 12 + "x,1\n" * 30).head(20)


def test_a_head_leaves_the_partition_to_other_results(tmp_path):
    rows = parquet(tmp_path, DATA)
    first, whole = dask.compute(rows.head(2, compute=False), rows.partitions[0])
    assert (len(first), len(whole)) == (2, COUNT)
