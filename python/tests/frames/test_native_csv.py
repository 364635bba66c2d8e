"""`read_csv` with the engine gives the rows, partitions and errors of Dask's own tasks."""

import bz2
import gzip
import io
import logging
import lzma
import warnings
import zipfile

import dask
import dask.dataframe as dd
import pandas as pd
import pytest
from frame_comparison import strict_difference

import starling
from starling._dask_compat.frames import csv_read
from starling._frames.compute import outcomes
from starling._frames.tasks import csv_tasks

pytestmark = pytest.mark.full_program

NAMES = ["k", "n", "x", "word", "flag", "day", "time"]
HEADER = ",".join(NAMES) + "\n"
ROWS = "".join(
    f"{i % 3},{i},{i / 4},{['é', 'b', '', '-'][i % 4]},{i % 2},{i % 12 + 1:02}/0{i % 5 + 1}/2024,2024-01-1{i % 9}\n"
    for i in range(48)
)
PLAIN = "a,b,c\n" + "1,x,2\n" * 30


@pytest.fixture(autouse=True)
def engine(client):
    outcomes.clear()
    with dask.config.set({"starling.native": "require", "scheduler": client}), warnings.catch_warnings():
        warnings.simplefilter("error", starling.NativeWarning)
        yield


def write(folder, text, name="rows.csv", encoding="utf-8"):
    (folder / name).write_bytes(text.encode(encoding))
    return folder / name


def assert_as_dask(lazy):
    found = lazy.compute()
    with dask.config.set({"starling.native": "off"}):
        assert strict_difference({"rows": found}, {"rows": lazy.compute(scheduler="sync")}) is None
    assert "Python:" not in starling.explain(lazy)


@pytest.mark.parametrize(
    ("text", "options"),
    [
        (ROWS, {"header": None}),
        (ROWS, {"names": NAMES, "encoding": "latin1", "parse_dates": ["day"], "dayfirst": True}),
        ("title\n" + HEADER + ROWS, {"skiprows": 1, "usecols": ["k", "word", "day"], "parse_dates": ["day"]}),
        (HEADER + ROWS, {"dtype": {"k": "uint8", "n": "Int16", "x": "float32", "word": object, "flag": "boolean"}}),
        (HEADER + ROWS, {"engine": "pyarrow", "parse_dates": ["time"], "assume_missing": True}),
        (HEADER + ROWS, {"include_path_column": True, "dtype": {"word": pd.CategoricalDtype(["b", "é", "-"])}}),
    ],
    ids=lambda value: "-".join(value) if isinstance(value, dict) else "",
)
def test_options_keep_the_order_and_labels_of_blocks(tmp_path, text, options):
    paths = [write(tmp_path, text, name, options.get("encoding", "utf-8")) for name in ("b.csv", "a.csv")]
    rows = dd.read_csv(paths, blocksize=700, sample=700, **options)
    assert_as_dask(rows[list(rows.columns[1:])])


def test_the_engine_reads_plain_files_with_options(tmp_path):
    dtypes = {"k": "uint8", "n": "int16", "x": "float32", "flag": bool}
    path = write(tmp_path, (HEADER + ROWS).replace(",", "\t"))
    rows = dd.read_table(path, dtype=dtypes, na_values="-", parse_dates=["time"])
    groups = rows[rows.flag].groupby(["k", "word"], dropna=False).agg({"n": "max", "x": "min", "time": "max"})
    assert_as_dask(groups)
    assert "rows.csv" in starling.explain(groups)


GZIP = gzip.compress(PLAIN.encode())
MORE_GZIP = gzip.compress(b"5,y,7\n")


def zipped(text):
    with zipfile.ZipFile(archive := io.BytesIO(), "w") as file:
        file.writestr("rows.csv", text)
    return archive.getvalue()


@pytest.mark.parametrize(
    ("name", "content", "options", "is_by_engine"),
    [
        ("rows.csv.gz", GZIP, {}, True),
        ("rows.CSV.GZ", GZIP, {"compression": "gzip"}, True),
        ("rows.csv.gz", GZIP, {"blocksize": 50}, True),
        ("members.csv.gz", GZIP + gzip.compress(b"") + bytes(9) + MORE_GZIP + bytes(9), {}, True),
        ("split.csv.gz", gzip.compress(b"a,b") + gzip.compress(PLAIN[3:].encode()), {}, True),
        ("rows.csv", GZIP, {"compression": "gzip"}, False),
        ("rows.csv.gz", PLAIN.encode(), {"compression": None}, False),
        ("rows.csv.bz2", bz2.compress(PLAIN.encode()), {}, False),
        ("rows.csv.xz", lzma.compress(PLAIN.encode()), {}, False),
        ("rows.csv.zip", zipped(PLAIN), {}, False),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
@pytest.mark.filterwarnings("ignore:Warning gzip compression")
def test_the_engine_reads_gzip_and_tasks_other_codecs(tmp_path, name, content, options, is_by_engine):
    (tmp_path / name).write_bytes(content)
    sums = dd.read_csv(tmp_path / name, **{"blocksize": None} | options).groupby("b").c.sum()
    assert_as_dask(sums)
    assert (name in starling.explain(sums)) == is_by_engine


@pytest.mark.parametrize(
    ("content", "error"),
    [
        (GZIP[:-4], EOFError),
        (GZIP + MORE_GZIP[:12], EOFError),
        (GZIP[:-8] + bytes(4) + GZIP[-4:], gzip.BadGzipFile),
        (GZIP + b"more", gzip.BadGzipFile),
        (PLAIN.encode(), gzip.BadGzipFile),
    ],
    ids=["no length", "cut member", "checksum", "trailing text", "plain"],
)
def test_damaged_gzip_raises_the_error_of_dask(tmp_path, content, error):
    (tmp_path / "0.csv.gz").write_bytes(GZIP)
    (tmp_path / "1.csv.gz").write_bytes(content)
    warnings.simplefilter("ignore", starling.NativeWarning)
    with dask.config.set({"starling.native": "on", "starling.native-min-size": 0}), pytest.raises(error):
        dd.read_csv(tmp_path / "*.gz", blocksize=None).shape[0].compute()


def test_compressed_files_in_a_store_do_not_show_their_options(tmp_path):
    with zipfile.ZipFile(tmp_path / "store.zip", "w") as store:
        store.writestr("rows.csv.gz", gzip.compress(PLAIN.encode()))
    options = {"fo": f"{tmp_path}/store.zip"}
    total = dd.read_csv("zip://rows.csv.gz", blocksize=None, storage_options=options).groupby("b").c.sum()
    assert_as_dask(total)
    assert "store.zip" not in starling.explain(total)


LITERAL_BLOCKS = [f"1,{word},2\n" * 40 for word in ("TRUE", "tRue", "fAlse", "iNf", "inFinity", "-iNf")]


@pytest.mark.parametrize("tail", ["1,x\n", "1,007,2\n1,1.50,2\n" * 30, *LITERAL_BLOCKS, '1,"x"y,2\n'])
def test_tasks_read_what_the_engine_refuses(tmp_path, caplog, tail):
    sizes = dd.read_csv(write(tmp_path, PLAIN + tail), blocksize=150, assume_missing=True).groupby("b").size()
    assert "rows.csv" in starling.explain(sizes)
    with caplog.at_level(logging.INFO, "starling.native"):
        assert_as_dask(sizes)
    assert "engine has refused" in caplog.text
    assert outcomes == {"native": 1}
    assert "which tasks parse" in starling.explain(sizes)


@pytest.mark.parametrize("text", ["\n" + PLAIN, '"a\na"' + PLAIN[1:]], ids=["blank line", "quoted newline"])
def test_the_header_need_not_be_the_first_line(tmp_path, text):
    assert_as_dask(dd.read_csv(write(tmp_path, text)).c.sum())


def test_fields_without_names_become_labels_of_the_dtype_that_dask_gives(tmp_path):
    rows = dd.read_csv(write(tmp_path, "a\n" + "x,y,1\n" * 3))
    with dask.config.set({"starling.native": "on", "starling.native-min-size": 0}):
        assert strict_difference(rows.head(2), rows.head(2, compute=False).compute(scheduler="sync")) is None


def test_tasks_write_numbers_among_text(tmp_path):
    paths = [write(tmp_path, PLAIN), write(tmp_path, "a,b,c\n1,007,2\n1,1.50,2\n", "numbers.csv")]
    dd.read_csv(paths).to_parquet(tmp_path / "out", write_index=False)
    assert pd.read_parquet(tmp_path / "out").b.tolist()[-3:] == ["x", "7.0", "1.5"]


@pytest.mark.parametrize(
    ("tail", "error", "message"),
    [(",x,2\n", ValueError, "Mismatched dtypes"), ("1,x,2\n1,x,y,2\n", pd.errors.ParserError, "Expected 3 fields")],
)
def test_a_bad_block_raises_the_error_of_dask(tmp_path, tail, error, message):
    """With any option, all releases of Dask parse all columns."""
    with pytest.raises(error, match=message):
        dd.read_csv(write(tmp_path, PLAIN + tail), blocksize=150, sep=",").a.sum().compute()


@pytest.mark.parametrize("tail", [",x,2\n", "1,x,2\n7,x,3,2\n"])
@pytest.mark.parametrize("program", ["rows.a.sum()", "rows.query('a > 0').c.sum()", "rows[['a', 'c']].sum()['a']"])
def test_a_bad_block_without_options_has_the_outcome_of_dask(tmp_path, tail, program):
    """Whether Dask accepts a row with too many fields depends on its release, and on the columns that it selects."""
    total = eval(program, {"rows": dd.read_csv(write(tmp_path, PLAIN + tail), blocksize=150)})

    def outcome(**options):
        try:
            return total.compute(**options)
        except ValueError as error:
            return type(error)

    with dask.config.set({"starling.native": "on", "starling.native-min-size": 0}), warnings.catch_warnings():
        warnings.simplefilter("ignore", starling.NativeWarning)
        assert outcome() == outcome(scheduler="sync")


@pytest.mark.parametrize("mode", ["off", "on"])
@pytest.mark.parametrize("text", [PLAIN, "a,b,c\n" + "1,2,3,\n" * 30], ids=["plain", "with labels"])
def test_python_tasks_keep_the_rows_if_they_need_no_column(tmp_path, mode, text):
    rows = dd.read_csv(write(tmp_path, text), blocksize=100)
    with dask.config.set({"starling.native": mode}):
        assert rows.assign(one=1).one.sum().compute() == 30
        assert dask.delayed(len)(rows.assign(one=1).one).compute() == 30


def test_tasks_on_threads_keep_the_rows_if_they_need_no_column(tmp_path):
    ones = dd.read_csv(write(tmp_path, PLAIN)).assign(one=1).one
    with starling.Client(processes=False, set_as_default=False) as threads:
        assert threads.compute(dask.delayed(len)(ones)).result() == 30


@pytest.mark.parametrize("options", [{}, {"sep": ","}, {"enforce": True}])
def test_tasks_count_the_rows_of_a_file_that_the_engine_cannot_parse(tmp_path, options):
    path = tmp_path / "rows.csv.bz2"
    path.write_bytes(bz2.compress(PLAIN.encode()))
    assert len(dd.read_csv(path, blocksize=None, **options)) == 30


def test_tasks_skip_other_columns_only_while_the_engine_is_on(tmp_path):
    doubled = dd.read_csv(write(tmp_path, PLAIN + "1,x,bad\n"), sep=",").a.map_partitions(lambda part: part * 2)
    with dask.config.set({"starling.native": "on", "starling.native-min-size": 0}):
        assert doubled.persist().compute().tolist() == [2] * 31
    for settings in ({"starling.native": "off"}, {"starling.native": "on"}, {"scheduler": "sync"}):
        with dask.config.set(settings), pytest.raises(ValueError, match="Mismatched dtypes"):
            (doubled + 1).compute()


@pytest.mark.parametrize(
    ("text", "options", "columns"),
    [
        ("a,a,b\n1,22,333\n", {}, ["a.1"]),
        (PLAIN + "1,x,y,2\n1,x,3\n", {"on_bad_lines": "skip"}, ["c"]),
        (PLAIN + "\fa,b,c\n10,20,30,40\n", {"dtype": str}, ["a"]),
        ("11,22,33\n", {"names": [2, 1, 0]}, [2]),
        ("11,22,33\n", {"header": None, "usecols": [1, 2]}, [2]),
        (PLAIN, {"dtype": {0: "int8"}, "dtype_backend": "pyarrow"}, ["a", "b"]),
        (PLAIN, {"engine": "pyarrow"}, []),
        ("d,n\n" + "13/01/2024,1\n,2\n02/01/2024,3\n" * 20, {"parse_dates": ["d"]}, ["d"]),
        ("d,n\n" + "01.02.24,1\n" * 20, {"parse_dates": ["d"], "date_format": {"d": "%d.%m.%y"}}, ["d", "n"]),
    ],
)
@pytest.mark.filterwarnings("ignore:Parsing dates")
def test_a_narrow_reader_gives_the_partitions_of_dask(tmp_path, text, options, columns):
    """A form feed separates files."""
    paths = [write(tmp_path, part, f"{number}.csv") for number, part in enumerate(text.split("\f"))]
    read = csv_read(next(it for it in dd.read_csv(paths, 100, **options).expr.walk() if not it.dependencies()))
    narrow = csv_tasks.block_reader(read, columns)
    for block in read.blocks:
        task, part = block.arguments
        found, expected = (function(task(), part, columns=columns) for function in (narrow, read.function))
        pd.testing.assert_frame_equal(found, expected, check_exact=True)


def test_a_date_parser_of_pandas_2_gets_the_dates(tmp_path):
    rows = dd.read_csv(write(tmp_path, "d\n01/02/2024\n"), parse_dates=["d"])
    read = csv_read(next(it for it in rows.expr.walk() if not it.dependencies()))
    assert csv_tasks.block_reader(read, ["d"]) is not read.function
    read = read._replace(options=read.options | {"date_parser": pd.to_datetime})
    assert csv_tasks.block_reader(read, ["d"]) is read.function
