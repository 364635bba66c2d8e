"""Queries to which DataFusion alone gives another answer than the SQL standard."""

from __future__ import annotations

import math
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import duckdb
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from sql_differential import count_rows

from starling import Client, StarlingError

pytestmark = pytest.mark.full_program

LARGE = 9 * 10**18
TABLES: dict[str, dict[str, list[Any]]] = {
    "a": {"id": [1, 2, 3, 4, 5, 7], "k": [1, 1, 1, 2, None, 0]},
    "b": {"id": [1, 6, 4], "v": [1, None, 9]},
    "c": {"id": [6, 8], "w": ["3", "x"]},
    "big": {"id": [1, 2], "g": [0, 0], "n": [LARGE, LARGE + 1]},
    "f": {"id": list(range(7)), "g": [0, 0, 0, 0, 0, 1, 2], "x": [5, math.nan, 1, 2, 3, math.inf, -math.inf]},
    "many": {"id": list(range(10_000))},
}


@pytest.fixture(scope="module", autouse=True)
def oracle(client: Client, tmp_path_factory: pytest.TempPathFactory) -> Iterator[duckdb.DuckDBPyConnection]:
    """DuckDB with the tables, which the client's session has too."""
    folder = tmp_path_factory.mktemp("tables")
    with duckdb.connect() as oracle:
        for name, columns in TABLES.items():
            oracle.from_arrow(pa.table(columns)).create(name)
            pq.write_table(pa.table(columns), folder / f"{name}.parquet")
            client.sql("SELECT 1", **{name: folder / f"{name}.parquet"}).to_arrow()
        yield oracle


def value(client: Client, query: str) -> Any:
    """The first cell of the answer."""
    return client.sql(query).to_arrow()[0][0].as_py()


@pytest.mark.parametrize(
    "query",
    [
        "SELECT id FROM a FULL JOIN b USING (id)",
        "SELECT id + 1 AS next, a.id AS l, b.id AS r FROM a RIGHT JOIN b USING (id) WHERE id > 1",
        "SELECT * FROM b LEFT JOIN a USING (id)",
        "SELECT * FROM a NATURAL FULL JOIN b NATURAL FULL JOIN c",
        "SELECT * FROM a FULL JOIN (b FULL JOIN c USING (id)) USING (id)",
        "SELECT * FROM (a FULL JOIN b USING (id)) t WHERE t.id > 4",
        "SELECT * FROM (SELECT * FROM a) FULL JOIN (SELECT * FROM b) USING (id)",
        "SELECT * EXCLUDE (k) FROM a FULL JOIN b USING (id)",
        "SELECT a.* FROM a FULL JOIN b USING (id)",
        "SELECT k, v FROM a FULL JOIN b USING (id) ORDER BY id DESC NULLS LAST LIMIT 2",
        "SELECT id, sum(id) AS s FROM a FULL JOIN b USING (id) GROUP BY id HAVING id > 4",
        "SELECT coalesce(a.id, b.id) AS id FROM a FULL JOIN b USING (id) GROUP BY 1 HAVING id > 4",
        "SELECT w FROM c WHERE id IN (SELECT id FROM a FULL JOIN b USING (id))",
        "SELECT id FROM a WHERE k NOT IN (SELECT v FROM b) OR id = 1",
        "SELECT id FROM a WHERE NOT (k IN (SELECT v FROM b) AND id > 1)",
        "SELECT id FROM a WHERE k NOT IN (SELECT v FROM b WHERE b.id > a.id)",
        "SELECT id FROM a WHERE 3 NOT IN (SELECT v FROM b)",
        "SELECT id FROM a WHERE id >= ALL (SELECT id FROM a)",
        "SELECT id FROM a WHERE k IN (SELECT count(*) FROM b WHERE b.id = a.id)",
        "SELECT id FROM a WHERE EXISTS (SELECT max(v) FROM b WHERE b.id = a.id)",
        "SELECT a.id FROM a JOIN b ON a.id = b.id AND (k NOT IN (SELECT v FROM b) OR a.id = 1)",
        "SELECT id, k IN (SELECT v FROM b) AS found, k IN (SELECT v FROM b WHERE false) AS never FROM a",
        "SELECT count(k IN (SELECT v FROM b)) AS n FROM a",
        "SELECT count(found) AS n FROM (SELECT 3 IN (SELECT v FROM b) AS found FROM a) WHERE found IS NULL",
        "SELECT id FROM a WHERE EXISTS (SELECT 1 FROM b WHERE b.id = a.id HAVING count(*) = 0)",
        "SELECT id FROM a WHERE k NOT IN (SELECT count(*) FROM b WHERE b.id = a.id HAVING count(*) < 1)",
        "SELECT id FROM a WHERE k IN (SELECT CAST(v AS INT) FROM b WHERE v = a.id)",
        "SELECT id FROM a WHERE k IN (SELECT min(v) FROM b) OR id = 7",
        "SELECT id FROM a WHERE k NOT IN (1, 2, 8, 9) OR k NOT IN (3, 4, 5, 6)",
        "SELECT id FROM a WHERE k IN (1, 2, 8, 9) AND k NOT IN (2, 4, 5, NULL)",
        "SELECT id FROM a WHERE k IN (id, 10, 11, 12) AND k IN (1, 2, 3, 4)",
        "SELECT (k = 1 OR k = 2) AND (k = 3 OR k = 4) AS never FROM a",
        "SELECT id FROM (SELECT id, k NOT IN (1, 2, 8, 9) AS p, k NOT IN (3, 4, 5, 6) AS q FROM a) WHERE p OR q",
        "SELECT id FROM (SELECT * FROM a WHERE k IN (1, 2, 8, 9)) WHERE k NOT IN (2, 4, 5, nullif(1, 1))",
        "SELECT id FROM a WHERE EXISTS (SELECT * FROM (SELECT count(*) AS n FROM b WHERE b.id = a.id) t WHERE n = 0)",
        "SELECT id FROM a WHERE EXISTS (SELECT count(*) FROM b WHERE b.id = a.id HAVING count(*) = k LIMIT 1)",
        "SELECT a.id FROM a JOIN b ON a.id = b.id AND a.id >= ALL (SELECT id FROM a WHERE id < 4)",
        "SELECT k IN (SELECT v FROM b) AS found, count(*) AS n FROM a GROUP BY ROLLUP (found)",
        "SELECT (SELECT max(v) FROM b WHERE b.id = a.id) IN (SELECT k FROM a) AS found FROM a",
        "SELECT (SELECT 1 FROM b WHERE id > 9) IS NULL AS is_missing, (SELECT 2 FROM b WHERE id > 9) AS missing",
        "SELECT count(x) AS n FROM (SELECT (SELECT 1 FROM b WHERE id > 9) AS x UNION ALL SELECT 1)",
        "SELECT id FROM a WHERE id = (SELECT 1 FROM b WHERE id > 9)",
        "SELECT count(*) AS n FROM a HAVING (SELECT max(v) FROM b) = 0",
        "SELECT n & -n AS lowest_bit, -(n & 6) AS negated FROM range(9) t(n)",
        "SELECT coalesce(nullif(k <> 0, true), 100 / k > 1, false) AS z, count(*) AS n FROM a GROUP BY z",
        "SELECT ifnull(nullif(k <> 0, true), 100 / k > 1) AS z FROM a",
        "SELECT string_agg(DISTINCT upper(w), ',' ORDER BY upper(w)) FILTER (WHERE id > 0) AS s FROM c",
        "SELECT k * -0.0e0 AS zero FROM a EXCEPT ALL SELECT (id - 2) * 0.0e0 FROM b",
        "SELECT * FROM f INTERSECT ALL SELECT * FROM f WHERE x = 2",
        "SELECT k FROM a EXCEPT ALL SELECT v FROM b",
        "SELECT k FROM a INTERSECT ALL SELECT CAST(v AS INT) FROM b",
        "SELECT id FROM a WHERE CASE WHEN k <> 0 THEN 100 / k > 1 ELSE false END",
        "SELECT id FROM a WHERE CASE WHEN k = 0 THEN 'zero' WHEN 100 / k > 60 THEN 'small' END = 'small'",
        "SELECT CASE WHEN w <> 'x' THEN CAST(w AS INT) > 1 END AS is_large FROM c",
        "SELECT sum(CAST(n AS DECIMAL(38, 0))) AS s FROM big",
        "SELECT sum(n) OVER (ORDER BY id ROWS CURRENT ROW) AS s FROM big",
        "SELECT sum(DISTINCT k) OVER (ORDER BY id ROWS 1 PRECEDING) AS s FROM a",
        "SELECT sum(k + 1) AS one, sum(k + 2) AS two FROM a",
        "SELECT sum(x) OVER w AS s, avg(x) OVER w AS mean FROM f WINDOW w AS (ORDER BY id ROWS 1 PRECEDING)",
        "SELECT DISTINCT x FROM f ORDER BY x DESC LIMIT 1",
        "SELECT g, min(x) AS least, max(x) AS most FROM f GROUP BY g",
        "SELECT g, max(x) AS most FROM f GROUP BY g ORDER BY most DESC NULLS LAST LIMIT 1",
    ],
)
def test_the_answer_matches_duckdb(client: Client, oracle: duckdb.DuckDBPyConnection, query: str) -> None:
    got, expected = client.sql(query).to_arrow(), oracle.sql(query).to_arrow_table()
    assert got.column_names == expected.column_names
    assert count_rows(got) == count_rows(expected)


@pytest.mark.parametrize(
    ("query", "cause"),
    [
        ("SELECT sum(n) FROM big", "overflows 64 bits"),
        ("SELECT sum(-n) FROM big GROUP BY g", "overflows 64 bits"),
        ("SELECT sum(DISTINCT n), count(DISTINCT g) FROM big", "overflows 64 bits"),
        ("SELECT sum(n) OVER (ORDER BY id) FROM big", "overflows 64 bits"),
        ("SELECT sum(n) OVER (ORDER BY id ROWS 1 PRECEDING) FROM big", "overflows 64 bits"),
        ("SELECT sum(CAST(n AS BIGINT UNSIGNED)) FROM big, a", "overflows 64 bits"),
        (f"SELECT sum(id::INT + {LARGE}), sum(id::INT + 1) FROM big", "out of range"),
        ("SELECT * FROM a TABLESAMPLE BERNOULLI (101)", "from 0 to 100"),
        ("SELECT * FROM a TABLESAMPLE (1.5 ROWS)", "whole number"),
        ("SELECT * FROM a TABLESAMPLE SYSTEM (10) REPEATABLE (1)", "REPEATABLE"),
        ("SELECT * FROM a WHERE 1 IN (SELECT rank() OVER (ORDER BY v) FROM b WHERE b.id > a.id)", "below a window"),
        ("SELECT * FROM a WHERE EXISTS (SELECT 1 FROM b WHERE v = k OFFSET 1)", "below OFFSET"),
        (
            "SELECT * FROM a WHERE EXISTS (SELECT 1 FROM c LEFT JOIN (SELECT v FROM b WHERE v = k) t ON v = 6)",
            "outer join",
        ),
        ("SELECT * FROM a WHERE EXISTS (SELECT 1 FROM b WHERE v = k GROUP BY ROLLUP (id))", "below ROLLUP"),
        ("SELECT * FROM a WHERE k IN (SELECT DISTINCT ON (g) id FROM f WHERE f.id > k)", "below DISTINCT ON"),
        ("SELECT * FROM a WHERE EXISTS (SELECT id FROM b INTERSECT SELECT v FROM b WHERE v = k)", "below INTERSECT"),
        ("SELECT * FROM a WHERE EXISTS (SELECT 1 FROM (SELECT v FROM b WHERE v > k LIMIT 1) WHERE v = 9)", "a LIMIT"),
        ("SELECT * FROM a WHERE EXISTS (SELECT 1 FROM b WHERE k NOT IN (SELECT id FROM c))", "before IN"),
        ("SELECT * FROM a PREWHERE k = 1", "use WHERE"),
        ("SELECT k FROM a GROUP BY k WITH ROLLUP", "after the keys"),
        ("SELECT * FROM a START WITH id = 1 CONNECT BY k = PRIOR id", "use WITH RECURSIVE"),
        ("SELECT * ILIKE 'k' FROM a", "name the columns"),
        ("SELECT * FROM a SETTINGS x = 1", "use SET"),
        ("SELECT * FROM a FORMAT JSON", "use COPY"),
        ("SELECT sum(2)(k) FROM a", "two lists"),
        ("FROM a", "without SELECT"),
        ("WITH RECURSIVE t(n) AS (SELECT 1 UNION SELECT 2 FROM t LIMIT 1) SELECT * FROM t", "limit the query"),
        ("CREATE EXTERNAL TABLE twice (x INT) STORED AS CSV LOCATION ('x.csv', 'x.csv')", "Duplicate location"),
        ("SELECT * FROM range(3) WITH ORDINALITY", "row_number"),
    ],
)
def test_the_error_names_the_cause(client: Client, query: str, cause: str) -> None:
    with pytest.raises(StarlingError, match=cause):
        client.sql(query).to_arrow()


def test_the_filter_of_an_aggregate_guards_its_argument(client: Client) -> None:
    assert value(client, "SELECT sum(100 / k) FILTER (WHERE k <> 0) FROM a") == 350
    assert value(client, "SELECT sum(100 / k) FILTER (WHERE k <> 0) OVER () FROM a") == 350


@pytest.mark.parametrize(
    ("query", "argument", "count"),
    [
        ("SELECT k FROM a WHERE id > $1 EXCEPT ALL SELECT v FROM b", "0", 4),
        ("SELECT id FROM a WHERE k IN (1, 2, 3, 4) AND k NOT IN ($1, 5, 6, 7)", "NULL", 0),
        ("SELECT id FROM a WHERE CASE WHEN k <> $1 THEN 100 / k > 1 END", "0", 4),
        ("WITH r AS (SELECT random() AS x FROM a WHERE id > $1) SELECT 1 FROM r JOIN r q USING (x)", "1", 5),
    ],
)
def test_prepared_statements_follow_the_rules(client: Client, query: str, argument: str, count: int) -> None:
    client.sql(f"PREPARE prepared AS {query}").to_arrow()
    try:
        assert len(client.sql(f"EXECUTE prepared({argument})").to_arrow()) == count
    finally:
        client.sql("DEALLOCATE prepared").to_arrow()


def test_views_and_copies_have_the_key_of_either_side(client: Client, tmp_path: Path) -> None:
    query = "SELECT id FROM a RIGHT JOIN b USING(id)"
    client.sql(f"CREATE VIEW joined AS {query}").to_arrow()
    assert value(client, "SELECT sum(id) FROM joined") == 11
    assert value(client, "SELECT definition FROM information_schema.views WHERE table_name = 'joined'").endswith(query)
    client.sql(f"COPY ({query}) TO '{tmp_path}/ids.parquet'").to_arrow()
    assert sorted(pq.read_table(tmp_path / "ids.parquet")["id"].to_pylist()) == [1, 4, 6]


@pytest.mark.parametrize("writer", ["pyarrow", "polars", "duckdb", "starling"])
def test_statistics_do_not_hide_nan(client: Client, tmp_path: Path, writer: str) -> None:
    table, path = pa.table({"x": [1.0, math.nan, 1.0]}), tmp_path / "nan.parquet"
    if writer == "pyarrow":
        pq.write_table(table, path, write_page_index=True)
    elif writer == "polars":
        pl.DataFrame(table).write_parquet(path)
    elif writer == "duckdb":
        duckdb.from_arrow(table).write_parquet(str(path))
    else:
        client.sql(f"COPY (SELECT CAST(unnest(['1', 'NaN', '1']) AS DOUBLE) AS x) TO '{path}'").to_arrow()
    assert count_rows(client.sql("SELECT x FROM t LIMIT 5", t=path).to_arrow()) == count_rows(table)
    assert math.isnan(value(client, "SELECT max(x) FROM t"))
    counts = {"x > 5": 1, "x <> 1": 1, "x = CAST('NaN' AS DOUBLE)": 1, "x = 1": 2, "x BETWEEN 0 AND 2": 2}
    assert {term: value(client, f"SELECT count(*) FROM t WHERE {term}") for term in counts} == counts


@pytest.mark.parametrize("term", ["x = 7", "x IN (7, 8)", "x BETWEEN 7 AND 8"])
def test_conditions_that_exclude_nan_still_prune(client: Client, term: str) -> None:
    assert "x_max" in str(client.sql(f"EXPLAIN SELECT * FROM f WHERE {term}").to_arrow().to_pylist())


@pytest.mark.parametrize(
    ("rows", "least", "most"),
    [
        ("many TABLESAMPLE BERNOULLI (0 PERCENT)", 0, 0),
        ("many TABLESAMPLE SYSTEM (100)", 10_000, 10_000),
        ("many m TABLESAMPLE (50 PERCENT) WHERE m.id < 5000", 2200, 2800),
        ("many TABLESAMPLE (17 ROWS)", 17, 17),
        ("many TABLESAMPLE (5000 ROWS) WHERE id < 5000", 2200, 2800),
        ("(SELECT DISTINCT id % 1000 FROM many) d TABLESAMPLE (50)", 380, 620),
        ("many l JOIN (SELECT * FROM many WHERE random() < 0.5) r ON l.id = r.id AND l.id > 0", 4600, 5400),
        ("many l JOIN many r USING (id) WHERE random() < 0.5 + l.id * 1e-9", 4600, 5400),
        ("many l JOIN many r ON l.id = r.id AND random() < 0.5 + l.id * 1e-9", 4600, 5400),
        ("(SELECT max(k) FROM a), many WHERE random() < 0.5", 4600, 5400),
        ("(SELECT id % 1000 FROM many GROUP BY 1 HAVING random() < 0.5)", 380, 620),
        ("many l TABLESAMPLE (50) JOIN many r TABLESAMPLE (50) USING (id)", 2150, 2850),
    ],
)
@pytest.mark.parametrize("pushdown", ["true", "false"])
def test_a_sample_has_its_size(client: Client, rows: str, least: int, most: int, pushdown: str) -> None:
    client.sql(f"SET datafusion.execution.parquet.pushdown_filters = {pushdown}").to_arrow()
    # The bounds are more than seven standard deviations from the mean.
    assert least <= value(client, f"SELECT count(*) FROM {rows}") <= most


RANDOM = "WITH r AS (SELECT id, random() AS x FROM a)"


@pytest.mark.parametrize(
    ("query", "count"),
    [
        (f"{RANDOM} SELECT count(*) FROM r p JOIN r q USING (x)", 6),
        (f"{RANDOM} SELECT count(*) FROM r WHERE x = (SELECT max(x) FROM r)", 1),
        (f"{RANDOM}, s AS (SELECT x FROM r) SELECT count(*) FROM s p JOIN s q USING (x)", 6),
        (f"{RANDOM}, s AS (SELECT x, uuid() AS u FROM r) SELECT count(*) FROM s NATURAL JOIN s q NATURAL JOIN r", 6),
        (f"{RANDOM}, s AS (SELECT id, random() AS x FROM a) SELECT count(*) FROM r JOIN s USING (x), r p, s q", 0),
        ("WITH r AS (SELECT random() AS x) SELECT count(*) FROM (SELECT x FROM r UNION SELECT x FROM r)", 1),
        ("WITH r AS (SELECT random() AS x) SELECT count(*) FROM r p JOIN (SELECT random() AS x) r USING (x), r q", 0),
        (
            "WITH RECURSIVE r AS (SELECT random() AS x), t(n, x) AS (SELECT 1, 2e0 UNION ALL "
            "SELECT n + 1, r.x FROM t, r WHERE n < 5) SELECT count(DISTINCT x) FROM t",
            2,
        ),
        (f"SELECT count(*) FROM ({RANDOM} SELECT r.x FROM r, r q) s NATURAL JOIN ({RANDOM} SELECT x FROM r) t", 0),
        ("WITH r AS (SELECT * FROM many TABLESAMPLE (9 ROWS)) SELECT count(*) FROM r NATURAL JOIN r q", 9),
    ],
)
def test_a_volatile_cte_has_the_same_rows_in_each_use(client: Client, query: str, count: int) -> None:
    assert value(client, query) == count
    assert "physical_plan" in client.sql(f"EXPLAIN {query}").to_arrow()["plan_type"].to_pylist()


def test_a_volatile_cte_has_other_rows_in_each_run(client: Client) -> None:
    client.sql(f"CREATE VIEW drawn AS {RANDOM} SELECT max(x) FROM r p JOIN r q USING (x)").to_arrow()
    assert value(client, "SELECT * FROM drawn") != value(client, "SELECT * FROM drawn")
