"""Hive-partitioned directories: reading those of pyarrow, pandas, Polars and DuckDB, and writing ones that they
read."""

from __future__ import annotations

import datetime
import decimal

import duckdb
import polars as pl
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest
from sql_session import by_id

from starling import StarlingError

pytestmark = pytest.mark.full_program

ROWS = pa.table(
    {
        "month": [9, 10, None, 9, 10],
        "id": [1, 2, 3, 4, 5],
        "town": ["New York", "a/b=c", "Köln", None, "100%20+"],
        "amount": [1.5, 2.5, 3.5, 4.5, 5.5],
    }
)
KEYS = ["month", "town"]


def by_pyarrow(kind):
    return lambda path: ds.write_dataset(ROWS, path, format=kind, partitioning=KEYS, partitioning_flavor="hive")


def by_duckdb(options):
    return lambda path: duckdb.from_arrow(ROWS).query(
        "r", f"COPY r TO '{path}' (PARTITION_BY (month, town), {options})"
    )


WRITERS = {
    "parquet-pyarrow": by_pyarrow("parquet"),
    "csv-pyarrow": by_pyarrow("csv"),
    "arrow-pyarrow": by_pyarrow("ipc"),
    "parquet-pandas": lambda path: ROWS.to_pandas().astype({"month": "Int64"}).to_parquet(path, partition_cols=KEYS),
    "parquet-polars": lambda path: pl.from_arrow(ROWS).write_parquet(path, partition_by=KEYS),
    "json-polars": lambda path: pl.from_arrow(ROWS).lazy().sink_ndjson(pl.PartitionBy(path, key=KEYS), mkdir=True),
    "arrow-polars": lambda path: pl.from_arrow(ROWS).lazy().sink_ipc(pl.PartitionBy(path, key=KEYS), mkdir=True),
    "parquet-duckdb": by_duckdb("FORMAT parquet"),
    "csv-duckdb": by_duckdb("FORMAT csv, WRITE_PARTITION_COLUMNS"),
}


@pytest.mark.parametrize("writer", WRITERS)
def test_partition_directories_give_the_written_rows(sql, tmp_path, writer):
    WRITERS[writer](tmp_path)
    assert sql.open(tmp_path).rows() == by_id(ROWS)
    assert sql.row("SELECT count(month), min(month), max(month), count(town) FROM t") == (4, 9, 10, 4)
    for _ in sql.open, sql.create:
        assert sql.ids("month IS NULL") == [3]
        assert sql.ids("month <> 9") == [2, 5]
        assert sql.ids("month = 9 AND town = 'New York'") == [1]
        assert sql.ids("month = 11") == []
        sql.create(tmp_path, writer.split("-")[0])


def test_a_partition_column_has_the_type_that_it_has_in_the_files(sql, tmp_path):
    noon = datetime.datetime(2024, 3, 1, 12, tzinfo=datetime.timezone.utc)
    keys = {"day": [noon.date(), None], "at": [noon, noon], "is_new": [True, False], "zip": ["12345", ""]}
    frame = pl.DataFrame({**keys, "id": [1, 2]})
    frame.write_parquet(tmp_path, partition_by=list(keys))
    assert sql.open(tmp_path).rows() == frame.to_dicts()
    assert sql.files_read("day > DATE '2024-01-01'") == 1


def write_id(path, number):
    path.parent.mkdir(parents=True, exist_ok=True)
    texts = {".csv": f"id\n{number}\n", ".json": f'{{"id": {number}}}\n'}
    if path.suffix in texts:
        path.write_text(texts[path.suffix])
    else:
        pq.write_table(pa.table({"id": [number]}), path)


def test_a_filter_finds_directories_with_leading_zeros(sql, tmp_path):
    write_id(tmp_path / "month=01/000000_0", 1)
    sql.create(tmp_path, columns="(id BIGINT, month INT)", rest="PARTITIONED BY (month)")
    assert sql.ids("month = 1") == [1]


@pytest.mark.parametrize("kind", ["csv", "json", "parquet"])
@pytest.mark.parametrize("location", ["{}", "{}/", "file://{}", "{}/**/*.KIND"])
def test_subdirectories_count_and_hidden_ones_do_not(sql, tmp_path, kind, location):
    for number, name in enumerate(["a", "2026/b", "2026/_temporary/0/c", "2026/.staging/d", "2026/_e", "_tmp/f"]):
        write_id(tmp_path / f"{name}.{kind}", number)
    location = location.format(tmp_path).replace("KIND", kind)
    assert sql.open(location).ids() == [0, 1]
    assert sql.create(location, kind).ids() == [0, 1]
    assert sql.create(location, kind, "(id BIGINT)").ids() == [0, 1]


def test_parquet_has_three_extensions(sql, tmp_path):
    for number, name in enumerate(["a.pq", "b.PARQ", "c.parquet"]):
        write_id(tmp_path / name, number)
    assert sql.open(tmp_path).ids() == [0, 1, 2]
    assert sql.create(tmp_path).ids() == [0, 1, 2]
    with pytest.raises(StarlingError, match="would not match"):
        sql.create(tmp_path / "*.pq").rows("INSERT INTO t VALUES (3)")


@pytest.mark.parametrize(("name", "advice"), [("a.xlsx", "save the sheet as CSV"), ("a.orc", "read_orc")])
def test_other_formats_get_advice(sql, tmp_path, name, advice):
    (tmp_path / name).write_text("x")
    for location in tmp_path, tmp_path / name:
        with pytest.raises(StarlingError, match=advice):
            sql.open(location)


def test_a_path_in_quotes_is_a_table(sql, tmp_path):
    write_id(tmp_path / "One.csv", 1)
    write_id(tmp_path / "d/k=7/a.parquet", 1)
    assert sql.row(f"SELECT a.id, k FROM '{tmp_path}/One.csv' a JOIN '{tmp_path}/d' b ON a.id = b.id") == (1, 7)
    write_id(tmp_path / "Two.csv", 2)
    assert sql.row(f"SELECT (SELECT sum(id) FROM '{tmp_path}/*.csv')") == (3,)
    assert sql.row(f"DESCRIBE '{tmp_path}/One.csv'")[0] == "id"
    assert sql.row(f"COPY '{tmp_path}/One.csv' TO '{tmp_path}/one.json'") == (1,)
    assert not any("csv" in row["table_name"] for row in sql.rows("SHOW TABLES"))
    with pytest.raises(StarlingError, match="there is no file at"):
        sql.rows(f"SELECT * FROM '{tmp_path}/none.csv'")


@pytest.mark.parametrize("kind", ["parquet", "csv", "json", "arrow"])
def test_other_tools_read_our_partition_directories(sql, tmp_path, kind):
    pq.write_table(ROWS, tmp_path / "rows.parquet")
    out = tmp_path / "out"
    copy = f"COPY t TO '{out}/' STORED AS {kind} PARTITIONED BY (month, town)"
    assert ("WriteFilesExec" in sql.open(tmp_path / "rows.parquet").plan(copy)) == (kind != "arrow")
    assert sql.row(copy) == (5,)
    assert by_id(ds.dataset(out, format=kind, partitioning="hive").to_table()) == by_id(ROWS)
    if kind == "parquet":
        assert pl.read_parquet(out).sort("id").to_dicts() == by_id(ROWS)
        assert by_id(pa.table(duckdb.sql(f"FROM '{out}/**/*.parquet'"))) == by_id(ROWS)
    assert sql.open(out).rows() == by_id(ROWS)
    sql.rows("INSERT INTO t (id, amount, month, town) VALUES (6, 0.5, NULL, 'x')")
    assert sql.ids("month IS NULL") == [3, 6]


def test_values_of_all_types_name_directories(sql, tmp_path):
    columns = "(id INT, day DATE, at TIMESTAMP, price DECIMAL(5, 2), share DOUBLE, is_new BOOLEAN)"
    sql.create(tmp_path, columns=columns, rest="PARTITIONED BY (day, at, price, share, is_new)")
    sql.rows("INSERT INTO t VALUES (1, '2024-03-01', '2024-03-01 12:30:00', 1.50, 0.1, true)")
    sql.rows("INSERT INTO t (id) VALUES (2)")
    at = datetime.datetime(2024, 3, 1, 12, 30)
    assert sql.row("SELECT * FROM t WHERE is_new") == (1, at.date(), at, decimal.Decimal("1.5"), 0.1, True)
    assert sql.row("SELECT * FROM t WHERE id = 2") == (2, None, None, None, None, None)


def test_each_directory_keeps_the_order_of_the_rows(sql, tmp_path):
    rows = "SELECT value AS id, value % 3 AS k FROM range(30000) ORDER BY 0 - value"
    sql.rows(f"COPY ({rows}) TO '{tmp_path}/' STORED AS PARQUET PARTITIONED BY (k)")
    for k in range(3):
        assert pq.read_table(tmp_path / f"k={k}")["id"].to_pylist() == list(range(k, 30000, 3))[::-1]


def test_a_failed_partitioned_write_leaves_no_file(sql, tmp_path):
    rows = "SELECT value AS id, repeat('x', value * 100) AS k FROM range(4)"
    with pytest.raises(StarlingError, match="too long"):
        sql.rows(f"COPY ({rows}) TO '{tmp_path}/' STORED AS PARQUET PARTITIONED BY (k)")
    assert [path for path in tmp_path.rglob("*") if path.is_file()] == []
