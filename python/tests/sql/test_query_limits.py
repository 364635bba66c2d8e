"""Queries at and beyond the limits return a result or an error, and the worker and client survive."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from typing import Any

import pytest
from waiting import TIMEOUT_SECONDS

from starling import Client, StarlingError

pytestmark = pytest.mark.full_program

pytest.importorskip("pyarrow")


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    """A worker with 512 MiB, and a table `t` with `a` from 1 to 1,000 and its digits `s`."""
    path = tmp_path_factory.mktemp("limits") / "t.parquet"
    with Client(n_workers=1, threads_per_worker=1, memory_limit="512MiB", set_as_default=False) as client:
        client.sql(f"COPY (SELECT value AS a, value::TEXT AS s FROM range(1, 1001)) TO '{path}'").to_arrow()
        client.sql("SELECT 1", t=path).to_arrow()
        yield client


def scalar_result(client: Client, query: str) -> Any:
    return client.sql(query).to_arrow(TIMEOUT_SECONDS)[0][0].as_py()


@pytest.mark.parametrize(
    ("value", "subject"),
    [
        ("repeat(s, 1500000000)", "repeat"),
        ("repeat('x', 300000000)", "repeat"),
        ("lpad(s, 300000)", "lpad"),
        ("rpad(s, a * 1000, 'x')", "rpad"),
        ("list_repeat(a, 40000)", "array_repeat"),
        ("array_resize([a], 40000)", "array_resize"),
        ("range(a, -40000, -1)", "range"),
        ("generate_series(to_timestamp(a), to_timestamp(40000), INTERVAL '1 second')", "generate_series"),
        ("replace(lpad(s, 100), ' ', repeat('x', 3000))", "replace"),
        ("regexp_replace(lpad(s, 100), '.', repeat('x', 3000), 'g')", "regexp_replace"),
        ("array_to_string(array_repeat(a, 100), repeat('x', 3000))", "array_to_string"),
        ("concat(s, repeat('x', 300000))", "concat"),
        ("repeat('x', 300000) || s || s", r"\|\|"),
        ("repeat('x', 300000)", "a constant"),
        ("repeat('x', 3000000)", "a constant"),
        ("CASE WHEN a % 100 > 0 THEN repeat('x', 300000) END", "a constant"),
    ],
)
def test_a_value_beyond_the_memory_of_a_worker_is_rejected(client: Client, value: str, subject: str) -> None:
    with pytest.raises(StarlingError, match=f"{subject} needs .* this worker allows 204"):
        scalar_result(client, f"SELECT {value} FROM t")


@pytest.mark.parametrize("value", ["repeat('ab', $1)", "lpad('', $1)", "array_repeat(1, $1)", "range($1)"])
def test_a_constant_beyond_the_memory_of_the_client_is_rejected(client: Client, value: str) -> None:
    with pytest.raises(StarlingError, match="this client allows"):
        client.sql(f"SELECT {value}", [10**13]).to_arrow(TIMEOUT_SECONDS)


def test_large_values_that_fit_are_computed(client: Client) -> None:
    assert scalar_result(client, "SELECT sum(octet_length(repeat(s, 10000))) FROM t") == 28_930_000
    assert scalar_result(client, "SELECT max(length(replace(lpad(s, 100), '1000', repeat('x', 3000)))) FROM t") == 3096
    assert scalar_result(client, "SELECT octet_length(repeat('x', 20000000))") == 20_000_000


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("WITH RECURSIVE r AS (SELECT 'x' AS s UNION ALL SELECT s || s FROM r) SELECT max(s) FROM r", "|| needs"),
        (
            f"SELECT {', '.join(f'repeat(value::TEXT, {8_000_000 + n})' for n in range(200))} FROM range(2)",
            "too little memory left",
        ),
        (f"SELECT value{'::INT::TEXT' * 240} AS n FROM range(7, 8)", "| 7 |"),
        (f"SELECT value{'::DECIMAL(9, 2)::INT' * 32} AS n FROM range(7, 8)", "| 7 |"),
        (f"SELECT value{'::DECIMAL(9, 2)::INT' * 240} AS n FROM range(7, 8)", "more than 32 casts"),
    ],
    ids=["doubling in the client", "many columns", "deep on a small stack", "lossy casts", "too many lossy casts"],
)
@pytest.mark.linux_only
def test_a_process_survives_under_ulimit(program: str, query: str, expected: str) -> None:
    command = ["sh", "-c", 'ulimit -d 2097152 && exec "$@"', "sh", program, "sql", query]
    completed = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    assert expected in completed.stdout + completed.stderr


def test_a_huge_number_in_a_statement_allocates_nothing(client: Client) -> None:
    assert (
        scalar_result(client, f"SELECT max(a) AS m, s FROM t GROUP BY s ORDER BY m DESC NULLS LAST LIMIT {10**13}")
        == 1000
    )
    assert scalar_result(client, f"SELECT DISTINCT a FROM t ORDER BY a LIMIT {10**13}") == 1
    with pytest.raises(StarlingError, match="use percentile_cont"):
        scalar_result(client, f"SELECT approx_percentile_cont(0.5, {10**13}) WITHIN GROUP (ORDER BY a) FROM t")


def test_long_chains_are_answered(client: Client) -> None:
    assert scalar_result(client, f"SELECT {'+'.join(['a'] * 10_000)} FROM t WHERE a = 2") == 20_000
    either = " OR ".join(f"(a = {n} AND s = '{n}')" for n in range(901, 2001))
    assert scalar_result(client, f"SELECT count(*) FROM t WHERE {either}") == 100
    neither = " AND ".join(f"a <> {n}" for n in range(901, 2001))
    assert scalar_result(client, f"SELECT count(*) FROM t WHERE {neither}") == 900


def test_a_wide_union_runs_in_groups(client: Client) -> None:
    union = " UNION ALL ".join(f"SELECT value AS a, {n or 'NULL'} AS n FROM range({n}, {n + 1})" for n in range(131))
    rows = client.sql(f"{union} ORDER BY a").to_arrow(TIMEOUT_SECONDS)
    assert rows["n"].to_pylist() == [None, *range(1, 131)]
    assert client.sql(f"EXPLAIN {union}").to_arrow(TIMEOUT_SECONDS)["plan"][-1].as_py().count("StageExec") > 10


def with_ctes(count: int, body: str) -> str:
    ctes = "".join(f", c{n + 1} AS ({body.replace('#', f'c{n}')})" for n in range(count))
    return f"WITH c0 AS (SELECT a FROM t){ctes} SELECT * FROM c{count}"


REFUSED = {
    "casts": (f"SELECT a{'::INT' * 50_000} FROM t", "nested more than 1000 levels"),
    "cut off": (f"SELECT {'a+' * 100_000}", "Expected: an expression"),
    "unknown column": (f"SELECT {'a+' * 2000}b FROM t", "No field named b"),
    "except": ("SELECT 1, 2" + " EXCEPT SELECT 1, 2" * 5000, "more than 1000 levels deep"),
    "joins": ("SELECT 1 FROM t" + ", t" * 5000, "more than 1000 levels deep"),
    "doubling": (with_ctes(40, "SELECT a FROM # UNION ALL SELECT a FROM #"), "each use of a CTE copies it"),
    "ctes": (with_ctes(510, "SELECT a FROM #"), "more than 1000 levels deep"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_a_long_statement_that_cannot_run_is_an_error(client: Client, name: str) -> None:
    query, message = REFUSED[name]
    with pytest.raises(StarlingError, match=message):
        scalar_result(client, query)
    assert scalar_result(client, "SELECT count(*) FROM t") == 1000
