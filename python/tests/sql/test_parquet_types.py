"""Parquet types of other writers, and files of one table whose types differ."""

from __future__ import annotations

import datetime

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from sql_session import by_id

from starling import StarlingError

pytestmark = pytest.mark.full_program


@pytest.mark.parametrize("store_schema", [False, True])
def test_int96_holds_all_years(sql, tmp_path, store_schema):
    times = [datetime.datetime.min, datetime.datetime(2024, 1, 1), datetime.datetime.max]
    table = pa.table({"id": [1, 2, 3], "at": times, "all": [[{"at": time}] for time in times]})
    pq.write_table(table, tmp_path / "a.parquet", use_deprecated_int96_timestamps=True, store_schema=store_schema)
    for make in sql.open, sql.create:
        assert make(tmp_path).rows() == by_id(table)
        assert sql.ids("at > TIMESTAMP '2030-01-01'") == [3]
        assert sql.ids("at >= '9999-12-31'") == [3]
        assert sql.ids("at >= DATE '9999-12-31'") == [3]
        assert sql.ids("at < TIMESTAMP '9999-12-31 00:00:00'") == [1, 2]
        assert sql.ids("at::DATE BETWEEN at AND at") == [1, 2]
        assert sql.ids("at > now()") == [3]


def test_int96_from_arrow_keeps_its_nanoseconds(sql, tmp_path):
    table = pa.table({"at": pa.array([1_001], pa.timestamp("ns"))})
    pq.write_table(table, tmp_path / "a.parquet", use_deprecated_int96_timestamps=True)
    assert sql.open(tmp_path).row("SELECT at::BIGINT FROM t") == (1_001,)


def test_intervals_keep_their_months(sql, tmp_path):
    values = "(1, INTERVAL '14 months 3 days 4 seconds'), (2, NULL), (3, INTERVAL '1000 hours')"
    rows = duckdb.sql(f"SELECT *, [{{'span': span}}] AS spans FROM (VALUES {values}) v(id, span)")
    rows.write_parquet(str(tmp_path / "a.parquet"))
    for make in sql.open, sql.create:
        assert make(tmp_path).rows() == by_id(pa.table(rows))
        assert sql.ids("span > INTERVAL '1 year'") == [1]
        assert sql.files_read() == 1
    with pytest.raises(StarlingError, match="cast span to TEXT"):
        sql.rows(f"COPY (SELECT span FROM t) TO '{tmp_path}/b.parquet'")
    sql.rows(f"COPY (SELECT span - INTERVAL '14 months' FROM t WHERE id = 1) TO '{tmp_path}/b.parquet'")
    assert duckdb.sql(f"FROM '{tmp_path}/b.parquet'").fetchall() == [(datetime.timedelta(3, 4),)]


def categories(words, index):
    return pa.array(words).cast(pa.dictionary(index, pa.string()))


DIFFERENT = {
    "dictionary widths": (categories(["a"], pa.int8()), categories([f"b{n}" for n in range(300)], pa.int16())),
    "full dictionaries": tuple(categories([f"{first}{n}" for n in range(100)], pa.int8()) for first in "ab"),
    "dictionary and plain": (categories(["a", None], pa.int8()), pa.array(["b"])),
    "string sizes": (pa.array(["a"], pa.large_string()), pa.array(["b"])),
    "time zones": (pa.array([1], pa.timestamp("ms", "Asia/Tokyo")), pa.array([5], pa.timestamp("us", "Europe/Berlin"))),
    "lists": (pa.array([[1]], pa.list_(pa.int32())), pa.array([[2**40]], pa.large_list(pa.int64()))),
}


@pytest.mark.parametrize("case", DIFFERENT)
def test_files_with_different_types_are_one_table(sql, tmp_path, case):
    values = []
    for name, column in zip("ab", DIFFERENT[case], strict=True):
        ids = range(len(values), len(values) + len(column))
        pq.write_table(pa.table({"id": ids, "v": column}), tmp_path / f"{name}.parquet")
        values += column.to_pylist()
    known = [value for value in values if value is not None]
    for make in sql.open, sql.create:
        assert [row["v"] for row in make(tmp_path).rows()] == values
        assert sql.row("SELECT min(v), max(v), count(v) FROM t") == (min(known), max(known), len(known))
        assert len(sql.rows("SELECT v FROM t GROUP BY v")) == len(values)


def test_times_with_and_without_a_zone_are_not_mixed(sql, tmp_path):
    for zone in None, "UTC":
        pq.write_table(pa.table({"at": pa.array([1], pa.timestamp("us", zone))}), tmp_path / f"{zone}.parquet")
    with pytest.raises(StarlingError, match="cannot be combined"):
        sql.open(tmp_path)
