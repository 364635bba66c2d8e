"""Joins and subqueries whose rows DataFusion's optimizer would change."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from sql_differential import count_rows

from starling import Client, StarlingError

pytestmark = pytest.mark.full_program

TABLES = {
    "a": pa.table({"id": range(7), "k": [0, 1, 2, None, 3, 2, None], "n": [1, None, 2, None, 0, 3, 1]}),
    "b": pa.table(
        {
            "id": range(6),
            "k": [1, 2, 2, None, 3, 3],
            "n": [None, 2, 2, None, 0, 1],
            "s": ["1", "01", "2", None, "3", "3"],
        }
    ),
    "c": pa.table({"id": range(6), "k": [3, 3, 4, 1, None, 2], "n": [1, None, 2, None, 0, 3]}),
}
MATCHES = "FROM b WHERE b.k = a.k"
PAIRS = "FROM b JOIN c ON b.id = c.id"


@pytest.fixture(scope="module", autouse=True)
def oracle(client: Client, tmp_path_factory: pytest.TempPathFactory) -> Iterator[duckdb.DuckDBPyConnection]:
    """DuckDB with the tables, which the client's session has too."""
    folder = tmp_path_factory.mktemp("tables")
    with duckdb.connect() as oracle:
        oracle.execute("SET integer_division = true")
        for name, table in TABLES.items():
            oracle.from_arrow(table).create(name)
            pq.write_table(table, folder / f"{name}.parquet")
            client.sql("SELECT 1", **{name: folder / f"{name}.parquet"}).to_arrow()
        yield oracle


@pytest.mark.parametrize(
    "query",
    [
        "SELECT a.id FROM a JOIN b ON (a.k IS NOT DISTINCT FROM b.k) JOIN c ON b.id = c.id",
        "SELECT a.id FROM a JOIN b ON a.k = b.k JOIN c ON (a.n IS NOT DISTINCT FROM c.n)",
        "SELECT a.id FROM a JOIN b ON (a.k IS NOT DISTINCT FROM b.k) WHERE a.n = b.n",
        "SELECT a.id FROM a LEFT JOIN b ON (a.k IS NOT DISTINCT FROM b.k) WHERE a.n = b.n",
        "SELECT a.id FROM a CROSS JOIN b JOIN c ON a.k + b.k = c.k AND a.id = c.id",
        "SELECT a.id FROM a JOIN b ON a.n < b.n JOIN c ON coalesce(a.k, b.k) = c.k AND a.n = c.n",
        "SELECT a.id FROM a JOIN b ON CASE WHEN a.k <> 0 AND b.k > 0 THEN 6 / a.k > b.k END",
        "SELECT count(*) AS v FROM (SELECT DISTINCT random() FROM a JOIN b ON a.k = b.k)",
        f"SELECT id, (SELECT max(n) {MATCHES} HAVING count(*) < 2) AS v FROM a",
        f"SELECT id, (SELECT count(*) {MATCHES} HAVING count(*) = 0 OR max(n) > 1) AS v FROM a",
        f"SELECT id, (SELECT 1 {MATCHES} HAVING count(*) = 0) AS v FROM a",
        f"SELECT id, (SELECT 6 / count(*) {MATCHES} HAVING count(*) > 0) AS v FROM a",
        f"SELECT id, (SELECT 7 + 0 * count(*) {MATCHES}) AS v FROM a",
        f"SELECT id, (SELECT DISTINCT count(*) {MATCHES}) AS v FROM a",
        f"SELECT id, (SELECT count(*) + a.n {MATCHES}) AS v FROM a",
        f"SELECT id, (SELECT count(*) {MATCHES} ORDER BY 1 LIMIT 1) AS v FROM a",
        "SELECT id, (SELECT count(*) FROM b WHERE CAST(b.s AS BIGINT) = a.k) AS v FROM a",
        f"SELECT id, (SELECT count(*) {PAIRS} WHERE b.k = a.k AND c.k = a.n) AS v FROM a",
        f"SELECT id FROM a WHERE EXISTS (SELECT * {PAIRS} WHERE c.k = a.id)",
        f"SELECT id FROM a WHERE NOT EXISTS (SELECT 1 {PAIRS} WHERE b.k = a.k AND c.k = a.id)",
        f"SELECT id FROM a WHERE k IN (SELECT b.k {PAIRS} WHERE c.k = a.n)",
        f"SELECT id FROM a WHERE EXISTS (SELECT 1 FROM (SELECT c.k {PAIRS} WHERE b.k = a.k) d WHERE d.k > 2)",
        f"SELECT a.id, d.* FROM a, LATERAL (SELECT c.k {PAIRS} WHERE b.k = a.k) d",
        f"SELECT a.id, d.* FROM a, LATERAL (SELECT count(*) AS v, 1 AS w {MATCHES}) d",
        f"SELECT a.id, d.* FROM a, LATERAL (SELECT count(*) AS v {MATCHES} HAVING count(*) > 1) d",
        f"SELECT a.id, d.* FROM a LEFT JOIN LATERAL (SELECT count(*) AS v, 1 AS w {MATCHES}) d ON d.v < 2",
        "SELECT id, array_has([1, NULL], k) AS v, list_contains([n, 1], k) AS w FROM a",
        "SELECT id FROM a WHERE NOT array_has([1, NULL], k)",
        "SELECT id, k = ANY([1, NULL]) AS v FROM a",
    ],
)
def test_the_rows_match_duckdb(client: Client, oracle: duckdb.DuckDBPyConnection, query: str) -> None:
    assert count_rows(client.sql(query).to_arrow()) == count_rows(oracle.sql(query).to_arrow_table())


@pytest.mark.parametrize(
    "query",
    [
        f"SELECT id, (SELECT max(v) FROM (SELECT count(*) AS v {MATCHES})) FROM a",
        "SELECT a.id, d.n FROM a, LATERAL (SELECT DISTINCT n FROM b WHERE b.k > a.k) d",
    ],
)
def test_a_subquery_without_an_equivalent_join_is_rejected(client: Client, query: str) -> None:
    with pytest.raises(StarlingError, match="write it as a join"):
        client.sql(query).to_arrow()


@pytest.mark.parametrize(
    "query",
    [
        "SELECT a.id FROM a JOIN b ON (a.k IS NOT DISTINCT FROM b.k) JOIN c ON b.id = c.id",
        "SELECT a.id FROM a, b, c WHERE a.id = b.id AND a.k + b.k = c.k",
    ],
)
def test_special_keys_are_still_hashed(client: Client, query: str) -> None:
    assert str(client.sql(f"EXPLAIN {query}").to_arrow()["plan"][-1]).count("HashJoinExec") == 2


def test_array_has_runs_on_workers(client: Client) -> None:
    query = "EXPLAIN SELECT array_has([n, 1], k) AS v, k = ANY(range(id)) AS w FROM a"
    assert "MeshExec" in str(client.sql(query).to_arrow()["plan"][-1])


def test_a_minimum_does_not_skip_the_rows_of_another_aggregate(client: Client, tmp_path: Path) -> None:
    for number in range(16):
        rows = pa.table({"n": range(20_000 * number, 20_000 * (number + 1))})
        pq.write_table(rows, tmp_path / f"{number:02}.parquet", row_group_size=5_000)
    for maximum in ("max(n % 1000000)", "max(n) FILTER (WHERE n > 310000)"):
        query = client.sql(f"SELECT min(n) AS v, {maximum} AS w FROM rising WHERE n % 7 <> 3", rising=tmp_path)
        assert query.to_arrow().to_pylist() == [{"v": 0, "w": 319_999}]
