"""Queries whose answers DataFusion's optimizer would change, and the optimizations that must stay."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from sql_differential import count_rows

from starling import Client

pytestmark = pytest.mark.full_program

TIMES = [datetime(2020, 1, 1, 18), datetime(2020, 1, 1), datetime(2020, 1, 2, 6), datetime(2020, 1, 1, 0, 0, 1)]
PRICES = pa.array(map(Decimal, ["1.25", "1.00", "0.75", "2.50"]), pa.decimal128(6, 2))
TABLES = {
    "sales": pa.table(
        {
            "id": [7, 2, 9, 4, 1, 8, 3, 6, 5, 0],
            "shop": [1, 2, 3, 1, 2, 3, 1, 2, 3, 1],
            "n": [3, None, 1, 2, None, 2, 1, 3, 3, None],
        }
    ),
    "shops": pa.table({"shop": [1, 2, 3], "stars": [4, 5, 3]}),
    "floats": pa.table({"id": range(6), "x": [0.0, -0.0, math.nan, 2.0, 0.0, math.nan]}),
    "typed": pa.table(
        {
            "id": range(4),
            "ms": pa.array(TIMES, pa.timestamp("ms")),
            "ns": pa.array(TIMES, pa.timestamp("ns")),
            "large": [1, 2**40, None, 7],
            "s": ["a\\b", "ab", None, ""],
        }
    ).append_column(pa.field("price", PRICES.type, nullable=False), PRICES),
}
FIVE_STARS = "sales LEFT JOIN shops ON sales.shop = shops.shop AND stars = 5"
REGROUPED = (
    "SELECT g.shop, n FROM (SELECT shop FROM shops GROUP BY shop) g JOIN sales ON g.shop = sales.shop GROUP BY 1, 2"
)


@pytest.fixture(scope="module", autouse=True)
def oracle(client: Client, tmp_path_factory: pytest.TempPathFactory) -> Iterator[duckdb.DuckDBPyConnection]:
    """DuckDB with the tables, which the client's session has too."""
    folder = tmp_path_factory.mktemp("tables")
    with duckdb.connect() as oracle:
        oracle.execute("SET integer_division = true; SET default_null_order = 'nulls_last_on_asc_first_on_desc'")
        for name, table in TABLES.items():
            oracle.from_arrow(table).create(name)
            pq.write_table(table, folder / f"{name}.parquet")
            client.sql("SELECT 1", **{name: folder / f"{name}.parquet"}).to_arrow()
        yield oracle


def column(client: Client, query: str, **tables: Path) -> list[Any]:
    """The first column of the answer."""
    return list(client.sql(query, **tables).to_arrow()[0].to_pylist())


def plan(client: Client, query: str) -> str:
    return str(client.sql(f"EXPLAIN {query}").to_arrow()["plan"][-1])


@pytest.mark.parametrize(
    "query",
    [
        f"SELECT stars, id FROM {FIVE_STARS} ORDER BY stars, id",
        f"SELECT stars, id FROM {FIVE_STARS} ORDER BY stars DESC, id LIMIT 4",
        f"SELECT id, row_number() OVER (ORDER BY stars, id) AS v FROM {FIVE_STARS} ORDER BY id",
        f"SELECT id, count(*) OVER (PARTITION BY stars ORDER BY id) AS v FROM {FIVE_STARS} ORDER BY id",
        f"SELECT stars, count(*) AS v FROM {FIVE_STARS} GROUP BY stars ORDER BY stars DESC",
        "SELECT one, id FROM (SELECT shop, 1 AS one FROM shops) s FULL JOIN sales ON s.shop = id ORDER BY one, id",
        "SELECT one, id FROM (SELECT shop, 1 AS one FROM shops) s RIGHT JOIN sales ON s.shop > id ORDER BY 1 DESC, 2",
        "SELECT shop, n FROM sales WHERE shop = 1 AND n > 0 GROUP BY CUBE (shop, n) ORDER BY shop DESC, n",
        "SELECT r.shop, l.stars FROM (SELECT * FROM shops ORDER BY stars LIMIT 3) l"
        " JOIN (SELECT * FROM sales ORDER BY shop LIMIT 10) r ON l.shop * 0 = r.id * 0 ORDER BY r.shop, l.stars",
        "SELECT * FROM (SELECT count(*) AS v, id FROM sales GROUP BY id ORDER BY v LIMIT 10) ORDER BY v, id DESC",
        "SELECT v, id, rank() OVER (ORDER BY v) AS r FROM (SELECT count(*) AS v, id FROM sales GROUP BY id)"
        " ORDER BY v, id",
        "SELECT * FROM (SELECT DISTINCT shop, id FROM sales ORDER BY shop LIMIT 3 OFFSET 4) ORDER BY shop, id",
        "SELECT id FROM sales WHERE id / 5 = 1 ORDER BY id",
        "SELECT id FROM typed WHERE CAST(ms AS DATE) = DATE '2020-01-01' ORDER BY ms",
        "SELECT id FROM floats WHERE x >= 2 ORDER BY x, id",
        "SELECT id FROM (SELECT * FROM typed ORDER BY ms LIMIT 4) ORDER BY CAST(ms AS TIME)",
        "SELECT log(0.5, id) AS v FROM (SELECT id FROM sales WHERE id IN (1, 2, 4) ORDER BY id LIMIT 3) ORDER BY v",
        "SELECT max(n) OVER (ORDER BY id ROWS UNBOUNDED PRECEDING) AS v FROM sales ORDER BY v",
        "SELECT max(id) OVER (ORDER BY id DESC ROWS 1 PRECEDING) AS v FROM sales ORDER BY v",
        "SELECT count(*) OVER (PARTITION BY shop ORDER BY id ROWS 1 PRECEDING) AS v FROM sales ORDER BY v",
        f"SELECT * FROM ({REGROUPED}) ORDER BY shop, n DESC",
        f"SELECT DISTINCT shop FROM ({REGROUPED}) ORDER BY shop",
        f"SELECT count(*) AS v FROM (SELECT shop FROM ({REGROUPED}) GROUP BY shop, n)",
        f"SELECT shop, count(*) OVER (ORDER BY shop) AS v FROM ({REGROUPED}) ORDER BY 1, 2",
        f"SELECT shop, count(*) OVER w AS v FROM ({REGROUPED}) WINDOW w AS (ORDER BY shop) ORDER BY 1, 2",
        "SELECT shop, unnest(v) AS id FROM (SELECT shop, array_agg(id) AS v FROM sales GROUP BY shop) ORDER BY 1, 2",
        "SELECT -shop AS shop FROM (SELECT DISTINCT shop FROM sales) ORDER BY shop LIMIT 1",
        "SELECT id % 5 AS id FROM sales GROUP BY sales.id ORDER BY 1 LIMIT 2",
        "SELECT max(id) AS v, count(*) OVER () AS w FROM sales GROUP BY id ORDER BY v DESC NULLS LAST LIMIT 1",
        "SELECT sum(v) OVER (ORDER BY id ROWS BETWEEN CURRENT ROW AND 1 FOLLOWING) AS w FROM"
        " (SELECT id, sum(id) OVER (ORDER BY id ROWS BETWEEN CURRENT ROW AND 1 FOLLOWING) AS v FROM sales)"
        " ORDER BY id LIMIT 2",
        "SELECT min(v) AS v, max(v) AS w FROM (SELECT CAST(large AS VARCHAR) AS v FROM typed)",
        "SELECT id FROM floats ORDER BY x, id",
        "SELECT id, rank() OVER (ORDER BY x) AS r, count(*) OVER (PARTITION BY x) AS v FROM floats ORDER BY id",
        "SELECT count(DISTINCT x) AS v, count(DISTINCT id) AS w FROM floats",
    ],
)
def test_rows_and_their_order_match_duckdb(client: Client, oracle: duckdb.DuckDBPyConnection, query: str) -> None:
    expected = oracle.sql(query).to_arrow_table()
    assert count_rows(client.sql(query).to_arrow(), is_ordered=True) == count_rows(expected, is_ordered=True)


@pytest.mark.parametrize(
    ("table", "condition", "ids"),
    [
        ("typed", "extract(year FROM ns) <> 9999", [0, 1, 2, 3]),
        ("typed", "date_part('year', ns) BETWEEN 1000 AND 2262", [0, 1, 2, 3]),
        ("typed", "extract(year FROM ns) NOT IN (1, 2021)", [0, 1, 2, 3]),
        ("typed", "ms >= TIMESTAMP '2020-01-01 00:00:00.0005'", [0, 2, 3]),
        ("typed", "ms < '2020-01-01 00:00:00.0005'", [1]),
        ("typed", "ms = TIMESTAMP '2020-01-01 00:00:00.0005'", []),
        ("typed", "TIMESTAMP '2020-01-01 00:00:00.0005' BETWEEN ms AND ms", []),
        ("typed", "ms < (SELECT min(ns) + INTERVAL '1 microsecond' FROM typed)", [1]),
        ("typed", "ns AT TIME ZONE 'Asia/Tokyo' = '2020-01-01T00:00:00+09:00'", [1]),
        ("typed", "CAST(ms AS TIME) > TIME '12:00:00'", [0]),
        ("typed", "CAST(price AS INT) = 1", [0, 1]),
        ("typed", "arrow_cast(price, 'Int64') IN (1, 5, 6, 7)", [0, 1]),
        ("typed", "CAST(price AS DECIMAL(6, 0)) = 1", [0, 1, 2]),
        ("typed", "TRY_CAST(large AS INT) > 5", [3]),
        ("typed", "price % 1 = 0", [1]),
        ("typed", "((large ^ large) IS NULL)", [2]),
        ("typed", r"s ~ 'a\\b'", [0]),
        ("typed", "((s ~ '.*') IS NULL)", [2]),
        ("typed", "isnan(power(2, log(2, id - 1.0)))", [0]),
        ("floats", "x IN (0, 5, 6, 7)", [0, 1, 4]),
        ("floats", "x = 0 OR x = 5 OR x = 6 OR x = 7", [0, 1, 4]),
        ("floats", "x NOT IN (-0.0, 5, 6, 7)", [2, 3, 5]),
        ("floats", "x IN (id * 0.0, 5, 6, 7)", [0, 1, 4]),
        ("floats", "x = 0.0 AND x = -0.0", [0, 1, 4]),
        ("floats", "x = 0.0 AND x <> -0.0", []),
        ("floats", "nullif(x, 0) IS NULL", [0, 1, 4]),
        ("floats", "CASE x WHEN 0 THEN 1 WHEN 2 THEN 2 END = 1", [0, 1, 4]),
        ("sales JOIN shops ON sales.shop = shops.shop AND 5 = stars", "stars = 5", [1, 2, 6]),
    ],
)
def test_a_condition_keeps_its_rows(client: Client, table: str, condition: str, ids: list[int]) -> None:
    assert sorted(column(client, f"SELECT id FROM {table} WHERE {condition}")) == ids


def test_a_unique_column_may_have_many_nulls(client: Client) -> None:
    client.sql("CREATE TABLE codes (code INT UNIQUE, id INT) AS VALUES (NULL, 2), (NULL, 3), (NULL, 1)").to_arrow()
    assert column(client, "SELECT id FROM codes ORDER BY code, id") == [1, 2, 3]
    assert column(client, "SELECT DISTINCT code FROM codes") == [None]


def test_files_with_different_units_of_time_are_compared_in_the_finest(client: Client, tmp_path: Path) -> None:
    for unit in ("ms", "us"):
        pq.write_table(pa.table({"time": pa.array(TIMES, pa.timestamp(unit))}), tmp_path / f"{unit}.parquet")
    query = "SELECT count(*) FROM times WHERE time < TIMESTAMP '2020-01-01 00:00:00.0005'"
    assert column(client, query, times=tmp_path) == [2]


def test_sorted_files_with_nulls_are_not_sorted_as_a_whole(client: Client, tmp_path: Path) -> None:
    for number in range(8):
        rows = pa.table({"n": [number, None]})
        pq.write_table(rows, tmp_path / f"{number}.parquet", sorting_columns=[pq.SortingColumn(0)])
    assert column(client, "SELECT n FROM parts ORDER BY n", parts=tmp_path) == [*range(8), *[None] * 8]


def test_a_bloom_filter_does_not_hide_a_negative_zero(client: Client, tmp_path: Path) -> None:
    path = tmp_path / "zeros.parquet"
    duckdb.execute(f"COPY (SELECT CAST(['-0.0', '1'][range % 2 + 1] AS DOUBLE) AS x FROM range(1000)) TO '{path}'")
    assert column(client, "SELECT count(*) FROM zeros WHERE x = 0", zeros=path) == [500]


@pytest.mark.parametrize(
    ("condition", "bound"),
    [
        ("extract(year FROM ns) = 2020", "ns_max"),
        ("ms > TIMESTAMP '2020-01-01 00:00:00.0005'", "ms_max"),
        ("ms > now() - INTERVAL '100 years'", "ms_max"),
        ("CAST(ms AS DATE) = DATE '2020-01-01'", "ms_max"),
        ("price > 1", "price_max"),
    ],
)
def test_statistics_still_skip_row_groups(client: Client, condition: str, bound: str) -> None:
    assert bound in plan(client, f"SELECT id FROM typed WHERE {condition}")


def test_a_limit_still_reaches_an_aggregate(client: Client) -> None:
    query = "SELECT shop, max(id) AS v FROM sales GROUP BY shop ORDER BY v DESC NULLS LAST LIMIT 2"
    assert "lim=[2]" in plan(client, query)


def test_a_constant_key_is_still_not_sorted(client: Client) -> None:
    assert "SortExec" not in plan(
        client, "SELECT stars FROM sales JOIN shops USING (shop) WHERE stars = 5 ORDER BY stars"
    )


@pytest.mark.parametrize("nanoseconds", [10**18, 10**18 + 123_456_789])
def test_a_file_that_is_replaced_with_its_size_and_time_is_read_again(
    client: Client, tmp_path: Path, nanoseconds: int
) -> None:
    path, sizes = tmp_path / "years.parquet", set()
    for year in (2020, 2021):
        pq.write_table(pa.table({"year": [year] * 100}), path)
        os.utime(path, ns=(nanoseconds, nanoseconds))
        sizes.add(path.stat().st_size)
        assert column(client, "SELECT max(year) FROM years", years=path) == [year]
        assert column(client, f"SELECT count(*) FROM years WHERE year = {year}") == [100]
    assert len(sizes) == 1
