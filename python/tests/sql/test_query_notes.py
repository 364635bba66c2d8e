"""The warnings of a query, and the files and rows that it skips."""

from __future__ import annotations

import asyncio
import bz2
import gzip
import json
import lzma
import os
import re
import subprocess
import sys
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import dask.dataframe as dd
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from nodes import PYTHON_PATH
from waiting import TIMEOUT_SECONDS

from starling import Client, Query, QueryWarning, Skipped, StarlingError, Table
from starling._sql.arrow_exchange import notes_of, receive_rows, start_query

pytestmark = pytest.mark.full_program

NUMBERS = pa.table({"n": range(1000), "text": [f"row\n{number}" for number in range(1000)]})
TOTAL = "SELECT count(*), sum(n) FROM t"
ONE_FILE = (1000, 499500)


@pytest.fixture(autouse=True)
def caught() -> Iterator[Callable[[], list[str]]]:
    """Returns the text of each `QueryWarning` so far."""
    with warnings.catch_warnings(record=True) as records:
        warnings.simplefilter("always")
        yield lambda: [str(record.message) for record in records if record.category is QueryWarning]


def only_row(query: Query) -> tuple[Any, ...]:
    (row,) = query.to_arrow().to_pylist()
    return tuple(row.values())


def write_arrow(new_writer: Any) -> bytes:
    sink = pa.BufferOutputStream()
    with new_writer(sink, NUMBERS.schema) as writer:
        writer.write_table(NUMBERS, 100)
    return bytes(sink.getvalue())


def write_avro() -> bytes:
    """Ten blocks of a column `n`."""

    def number(value: int) -> bytes:
        encoded, value = bytearray(), 2 * value
        while value > 127:
            encoded.append(value & 127 | 128)
            value >>= 7
        return bytes([*encoded, value])

    def string(value: bytes) -> bytes:
        return number(len(value)) + value

    schema = json.dumps({"type": "record", "name": "row", "fields": [{"name": "n", "type": "long"}]}).encode()
    marker = bytes(range(200, 216))
    data = b"Obj\1" + number(1) + string(b"avro.schema") + string(schema) + number(0) + marker
    for start in range(0, 1000, 100):
        data += number(100) + string(b"".join(map(number, range(start, start + 100)))) + marker
    return data


CSV = NUMBERS.to_pandas().to_csv(index=False).encode()
JSON_LINES = "".join(json.dumps(row) + "\n" for row in NUMBERS.to_pylist()).encode()
CONTENTS = {
    "csv": CSV,
    "csv.gz": gzip.compress(CSV),
    "csv.bz2": bz2.compress(CSV),
    "jsonl": JSON_LINES,
    "jsonl.xz": lzma.compress(JSON_LINES),
    "jsonl.zst": pa.compress(JSON_LINES, "zstd", asbytes=True),
    "json": json.dumps(NUMBERS.to_pylist(), indent=1).encode(),
    "parquet": write_arrow(pq.ParquetWriter),
    "arrow": write_arrow(pa.ipc.new_file),
    "ipc": write_arrow(pa.ipc.new_stream),
    "avro": write_avro(),
}


def with_broken_page() -> bytes:
    """A Parquet file whose footer and first row groups are intact."""
    data = bytearray(CONTENTS["parquet"])
    start = pq.read_metadata(pa.BufferReader(CONTENTS["parquet"])).row_group(9).column(0).data_page_offset
    data[start : start + 8] = b"\xff" * 8
    return bytes(data)


def write_bad_rows(path: Path, count: int, bad_lines: range) -> None:
    """Writes `count` lines, of which these are malformed."""
    header, good = (["n,text"], "1,ok") if path.suffix == ".csv" else ([], '{"n": 1, "text": "ok"}')
    lines = ["oops" if line in bad_lines else good for line in range(len(header) + 1, count + 1)]
    path.write_text("\n".join([*header, *lines, ""]))


@pytest.mark.parametrize("fetch", ["to_arrow", "to_pandas", "to_polars", "to_dask", "skipped"])
def test_a_note_is_raised_once_at_the_line_of_the_caller(
    client: Client, tmp_path: Path, caught: Any, fetch: str
) -> None:
    write_bad_rows(tmp_path / "a.csv", 10, range(4, 6))
    query = client.sql("SELECT * FROM t", t=Table(tmp_path / "a.csv", on_bad_row="skip"))
    with pytest.warns(QueryWarning) as records:
        getattr(query, fetch)()
    query.to_pandas()
    assert caught() == []
    (record,) = records
    assert f"records left out of {tmp_path}/a.csv: 2; the first is in line 4: " in str(record.message)
    assert record.filename == __file__


@pytest.mark.parametrize("fetch", ["to_arrow", "to_dask"])
def test_a_large_result_has_its_notes(client: Client, tmp_path: Path, caught: Any, fetch: str) -> None:
    write_bad_rows(tmp_path / "a.csv", 10, range(4, 6))
    numbers = pd.DataFrame({"value": range(50_000)})
    query = client.sql("SELECT * FROM t, numbers", t=Table(tmp_path / "a.csv", on_bad_row="skip"), numbers=numbers)
    getattr(query, fetch)()
    assert len(caught()) == 1
    assert [row.line for row in query.skipped().rows] == [4, 5]


def test_a_bare_copy_raises_its_notes(client: Client, tmp_path: Path) -> None:
    write_bad_rows(tmp_path / "a.jsonl", 10, range(4, 6))
    with pytest.warns(QueryWarning, match="records left out") as records:
        client.sql(f"COPY t TO '{tmp_path}/b.parquet'", t=Table(tmp_path / "a.jsonl", on_bad_row="skip"))
    assert [record.filename for record in records] == [__file__]


@pytest.mark.slow
def test_an_asynchronous_client_raises_notes_when_awaited_or_closed(tmp_path: Path, caught: Any) -> None:
    write_bad_rows(tmp_path / "a.csv", 10, range(4, 6))

    async def main() -> None:
        async with Client(n_workers=1, threads_per_worker=1, set_as_default=False, asynchronous=True) as client:
            await client.sql(f"COPY t TO '{tmp_path}/b.csv'", t=Table(tmp_path / "a.csv", on_bad_row="skip"))
            assert len(caught()) == 1
            client.sql(f"COPY t TO '{tmp_path}/c.csv'")

    asyncio.run(main())
    assert len(caught()) == 2


def test_the_notes_of_a_table_reach_the_query_that_opens_it(client: Client, tmp_path: Path, caught: Any) -> None:
    (tmp_path / "a.csv").write_text("id,amount\n" + "1,20\n" * 10 + "Total,200\n")
    (tmp_path / "README").write_text("Orders")
    query = client.sql("SELECT * FROM t", t=tmp_path)
    assert not query.skipped()
    assert ["README" in text for text in caught()] == [True, False]
    assert "a.csv" in caught()[1]


def test_the_internal_queries_of_dask_frames_have_no_notes(client: Client, tmp_path: Path) -> None:
    write_bad_rows(tmp_path / "a.csv", 10, range(4, 6))
    tables = {"t": Table(tmp_path / "a.csv", on_bad_row="skip")}
    task = start_query(client._session, {"sql": TOTAL, "is_isolated": True}, tables)
    assert receive_rows(task)[0].to_pylist() == [7]
    assert notes_of(task).warnings == []


def test_a_skipped_record_decides_no_type(client: Client, tmp_path: Path) -> None:
    (tmp_path / "a.csv").write_text("n,text,,\n1,a\nbroken\n2,b,,,\nx,c,d,e,f\n")
    query = client.sql("SELECT n FROM t", t=Table(tmp_path / "a.csv", on_bad_row="skip"))
    assert (query.to_arrow()["n"].to_pylist(), query.skipped().row_count) == ([1, 2], 2)


@pytest.mark.parametrize("extension", ["csv", "jsonl"])
def test_skipped_rows_have_their_lines_in_a_file_that_is_split(client: Client, tmp_path: Path, extension: str) -> None:
    path, count = tmp_path / f"a.{extension}", 600_000
    bad_lines = range(7, count, 50_000)
    write_bad_rows(path, count, bad_lines)
    table = Table(path, on_bad_row="skip")
    assert "partitions=1," not in client.sql(f"EXPLAIN {TOTAL}", t=table).to_pandas()["plan"].iloc[-1]
    skipped = client.sql(TOTAL).skipped()
    assert skipped.row_count == len(bad_lines)
    assert [(row.file, row.line) for row in skipped.rows] == [(str(path), line) for line in bad_lines]


def test_counts_are_exact_beyond_the_sample(client: Client, tmp_path: Path, caught: Any) -> None:
    for number in range(20):
        write_bad_rows(tmp_path / f"{number:02}.csv", 400, range(100, 250))
    skipped = client.sql(TOTAL, t=Table(tmp_path, on_bad_row="skip")).skipped()
    assert (skipped.row_count, skipped.file_count) == (3000, 0)
    assert [row.line for row in skipped.rows] == list(range(100, 200))
    assert "fields" in skipped.rows[0].reason
    assert caught()[8:] == ["records left out of other files: 1800"]


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) FROM t AS a JOIN t AS b USING (n)",
        "SELECT n FROM t UNION ALL SELECT n + (SELECT max(n) FROM t) FROM t",
        "SELECT sum(n + value) FROM t, large",
        "WITH RECURSIVE r AS (SELECT n FROM t UNION ALL SELECT n + 1 FROM r WHERE n < 3) SELECT count(*) FROM r",
    ],
)
def test_a_file_that_is_read_several_times_counts_once(client: Client, tmp_path: Path, sql: str) -> None:
    write_bad_rows(tmp_path / "a.csv", 10, range(4, 6))
    (tmp_path / "b.csv").write_text('n,text\n1,"cut')
    large = dd.from_dict({"value": range(1000)}, npartitions=4)
    skipped = client.sql(sql, t=Table(tmp_path, on_bad_row="skip", on_bad_file="skip"), large=large).skipped()
    assert (skipped.file_count, skipped.row_count, len(skipped.rows)) == (1, 2, 2)


def test_scans_of_different_columns_add_their_rows(client: Client, tmp_path: Path) -> None:
    (tmp_path / "a.csv").write_text("a,b\nx,1\n2,y\n3,3\nz,z\n")
    table = Table(tmp_path / "a.csv", types={"a": "bigint", "b": "bigint"}, on_bad_row="skip")
    skipped = client.sql("SELECT a FROM t UNION ALL SELECT b FROM t", t=table).skipped()
    assert (skipped.row_count, [row.line for row in skipped.rows]) == (3, [2, 3, 5])


@pytest.mark.parametrize("end", [b"", b'{"t": "cut'], ids=["whole", "truncated"])
def test_a_json_record_in_another_encoding_is_not_skipped(client: Client, tmp_path: Path, end: bytes) -> None:
    (tmp_path / "a.jsonl").write_bytes('{"t": "a"}\n{"t": "Zürich"}\n'.encode("latin-1") + end)
    with pytest.raises(StarlingError, match="not UTF-8") as raised:
        client.sql("SELECT count(*) FROM t", t=Table(tmp_path, on_bad_row="skip", on_bad_file="skip")).to_arrow()
    assert "on_bad_row" not in str(raised.value)


@pytest.mark.parametrize("extension", CONTENTS)
def test_a_file_of_0_bytes_is_bad_unless_it_is_plain_text(client: Client, tmp_path: Path, extension: str) -> None:
    (tmp_path / f"a.{extension}").touch()
    (tmp_path / f"b.{extension}").write_bytes(CONTENTS[extension])
    query = client.sql(TOTAL, t=Table(tmp_path, on_bad_file="skip"))
    assert only_row(query) == ONE_FILE
    is_plain_text = extension in ("csv", "json", "jsonl")
    assert query.skipped().files == ([] if is_plain_text else [(f"{tmp_path}/a.{extension}", "it is empty")])


def test_a_truncated_avro_file_is_an_error_by_default(client: Client, tmp_path: Path) -> None:
    (tmp_path / "a.avro").write_bytes(CONTENTS["avro"])
    assert only_row(client.sql(TOTAL, t=tmp_path)) == ONE_FILE
    (tmp_path / "b.avro").write_bytes(CONTENTS["avro"][:-21])
    with pytest.raises(StarlingError, match=f"{tmp_path}/b.avro ends within an Avro block"):
        client.sql(TOTAL).to_arrow()


@pytest.mark.parametrize("extension", CONTENTS)
def test_a_truncated_file_gives_no_rows(client: Client, tmp_path: Path, caught: Any, extension: str) -> None:
    data = CONTENTS[extension]
    # The first file would decide the columns.
    cut = tmp_path / f"a.{extension}"
    cut.write_bytes(data[:-21])
    (tmp_path / f"b.{extension}").write_bytes(data)
    query = client.sql(TOTAL, t=Table(tmp_path, on_bad_file="skip"))
    assert only_row(query) == ONE_FILE
    (skipped,) = query.skipped().files
    assert query.skipped() == Skipped(1, 0, [skipped], [])
    assert skipped.file == str(cut)
    assert caught() == [f"the file {cut} is left out: {skipped.reason}"]


@pytest.mark.parametrize(
    ("text", "is_skipped"),
    [("n,a,b\n1,2,3\n4,5", True), ("n,a,b\n1,2,3\n4,5,6", False), ("n,a,b\n1,2\n4,5,6\n", False), ("n,a,b", False)],
)
def test_only_the_end_of_a_csv_file_shows_that_it_is_cut(
    client: Client, tmp_path: Path, text: str, is_skipped: bool
) -> None:
    (tmp_path / "a.csv").write_text(text)
    (tmp_path / "b.csv").write_text("n,a,b\n7,8,9\n")
    skipped = client.sql(TOTAL, t=Table(tmp_path, on_bad_file="skip", on_bad_row="skip")).skipped()
    assert skipped.file_count == is_skipped


def test_a_file_with_a_late_corrupt_page_gives_no_rows(client: Client, tmp_path: Path) -> None:
    (tmp_path / "a.parquet").write_bytes(CONTENTS["parquet"])
    (tmp_path / "b.parquet").write_bytes(with_broken_page())
    assert only_row(client.sql(TOTAL, t=Table(tmp_path, on_bad_file="skip"))) == ONE_FILE
    assert only_row(client.sql("SELECT count(*) FROM t")) == (1000,)


@pytest.mark.parametrize("data", [CONTENTS["parquet"][:-21], with_broken_page()], ids=["footer", "page"])
@pytest.mark.parametrize("columns", ["", "(n BIGINT)"])
def test_a_corrupt_parquet_file_is_named(client: Client, tmp_path: Path, data: bytes, columns: str) -> None:
    for name in "abd":
        (tmp_path / f"{name}.parquet").write_bytes(CONTENTS["parquet"])
    (tmp_path / "c.parquet").write_bytes(data)

    def create_and_read() -> None:
        client.sql(f"CREATE OR REPLACE EXTERNAL TABLE t {columns} STORED AS PARQUET LOCATION '{tmp_path}/'")
        client.sql("SELECT sum(n * n) FROM t").to_arrow()

    with pytest.raises(StarlingError, match=f"{tmp_path}/c.parquet cannot be read as Parquet"):
        create_and_read()


@pytest.mark.parametrize(("kind", "extension"), [("PARQUET", "parquet"), ("CSV", "csv"), ("JSON", "jsonl")])
def test_only_the_partitions_that_are_read_report_files(
    client: Client, tmp_path: Path, kind: str, extension: str
) -> None:
    for day, data in enumerate([CONTENTS[extension], CONTENTS[extension][:-21]]):
        (tmp_path / f"day={day}").mkdir()
        (tmp_path / f"day={day}" / f"a.{extension}").write_bytes(data)
    client.sql(f"CREATE OR REPLACE EXTERNAL TABLE t STORED AS {kind} LOCATION '{tmp_path}/' OPTIONS (on_bad_file skip)")
    for condition, row, count in [("true", ONE_FILE, 1), ("day = '0'", ONE_FILE, 0), ("day = '1'", (0, None), 1)]:
        query = client.sql(f"{TOTAL} WHERE {condition}")
        assert (only_row(query), query.skipped().file_count) == (row, count)


def test_a_file_that_was_copied_again_is_read(client: Client, tmp_path: Path) -> None:
    (tmp_path / "a.parquet").write_bytes(CONTENTS["parquet"])
    (tmp_path / "b.parquet").write_bytes(CONTENTS["parquet"][:-21])
    assert client.sql(TOTAL, t=Table(tmp_path, on_bad_file="skip")).skipped()
    (tmp_path / "b.parquet").write_bytes(CONTENTS["parquet"])
    assert only_row(client.sql(TOTAL))[0] == 2000


@pytest.mark.parametrize(
    ("extension", "data", "message"),
    [
        ("csv", "n,text\n1,Plzeň\n".encode("cp1250"), "UTF-8"),
        ("csv.gz", gzip.compress("n,text\n1,Plzeň\n".encode("cp1250")), "UTF-8"),
        ("jsonl", '{"n": 1, "text": "Plzeň"}\n'.encode("cp1250"), "UTF-8"),
        ("jsonl", b'{"n": 1}\noops\n{"n": 2}\n', "line 2"),
    ],
    ids=["csv", "gzip", "json", "row"],
)
def test_other_errors_are_not_skipped(
    client: Client, tmp_path: Path, extension: str, data: bytes, message: str
) -> None:
    (tmp_path / f"a.{extension}").write_bytes(CONTENTS[extension])
    (tmp_path / f"b.{extension}").write_bytes(data)
    with pytest.raises(StarlingError, match=message):
        client.sql("SELECT * FROM t", t=Table(tmp_path, on_bad_file="skip")).to_arrow()


COUNT_READABLE_ROWS = """
import sys
from starling import Client, Table

with Client(n_workers=1, threads_per_worker=1, dashboard_address=None) as client:
    client.sql("SELECT count(*), sum(n) FROM t", t=Table(sys.argv[1], on_bad_file="skip")).to_arrow()
"""


@pytest.mark.parametrize("extension", ["csv.gz", "parquet"])
def test_a_file_without_permission_is_not_skipped(tmp_path: Path, extension: str) -> None:
    for name in "ab":
        (tmp_path / f"{name}.{extension}").write_bytes(CONTENTS[extension])
    (tmp_path / f"b.{extension}").chmod(0)
    # Root can read every file, unless it drops its capabilities.
    prefix = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.geteuid() == 0 else []
    command = [*prefix, sys.executable, "-c", COUNT_READABLE_ROWS, tmp_path]
    environment = {**os.environ, "PYTHONPATH": PYTHON_PATH}
    completed = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    assert re.search(rf"StarlingError: .*b\.{extension}.*ermission", completed.stderr), completed.stderr


@pytest.mark.parametrize("extension", ["csv.gz", "parquet"])
def test_a_table_of_only_bad_files_is_an_error(client: Client, tmp_path: Path, extension: str) -> None:
    (tmp_path / f"a.{extension}").write_bytes(CONTENTS[extension][:-21])
    with pytest.raises(StarlingError, match=f"all files of the table are corrupt or truncated.*a.{extension}"):
        client.sql(TOTAL, t=Table(tmp_path, on_bad_file="skip")).to_arrow()
    with pytest.raises(StarlingError, match=r"on_bad_file is .*drop.*; it may be fail or skip"):
        client.sql(TOTAL, t=Table(tmp_path, on_bad_file="drop")).to_arrow()


@pytest.mark.slow
def test_the_command_line_shows_what_it_skips(program: Any, tmp_path: Path) -> None:
    write_bad_rows(tmp_path / "a.csv", 10, range(4, 6))
    (tmp_path / "b.csv").write_text('n,text\n1,"cut')
    options = ["--table", f"t={tmp_path}", "--option", "on_bad_file=skip", "--on-bad-row", "skip", "--output", "csv"]
    ran = subprocess.run([program, "sql", TOTAL, *options], capture_output=True, text=True, check=True)
    assert ran.stdout.splitlines()[1] == "7,7"
    assert ran.stderr.count("a.csv: 2; the first is in line 4") == 1
    assert ran.stderr.count("b.csv is left out: it ends within a quoted field") == 1
