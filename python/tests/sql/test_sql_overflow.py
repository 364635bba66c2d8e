"""Integer arithmetic fails on overflow, unless a setting lets it wrap around."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from starling import Client, StarlingError
from starling._sql.arrow_exchange import fetch_rows

pytestmark = pytest.mark.full_program

SETTING = "starling.wrap_integer_overflow"
MAX, MIN = 2**63 - 1, -(2**63)
CENTURIES = timedelta(days=73_000)
LONG_SUM = " + ".join(["id"] * 200)
NUMBERS = pa.table(
    {
        "id": [1, 2, 3, 4],
        "big": [5, MAX, None, 7],
        "low": [5, MIN, None, 7],
        "small": pa.array([1, 2**31 - 1, None, 2], pa.int32()),
        "unsigned": pa.array([1, 2, 0, 4], pa.uint64()),
        "wide": pa.array([Decimal(6 * 10**37)] * 4, pa.decimal128(38, 0)),
        "wait": pa.array([CENTURIES] * 4, pa.duration("ns")),
    }
)


@pytest.fixture(scope="module", autouse=True)
def path(client: Client, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The file of the table `t`."""
    path = tmp_path_factory.mktemp("tables") / "t.parquet"
    pq.write_table(NUMBERS, path)
    client.sql("SELECT 1", t=path).to_arrow()
    return path


@pytest.fixture
def wrapping(client: Client) -> Iterator[None]:
    client.sql(f"SET {SETTING} = true").to_arrow()
    yield
    client.sql(f"RESET {SETTING}").to_arrow()


def column(client: Client, query: str) -> list[Any]:
    return list(client.sql(query).to_arrow()[0].to_pylist())


WRAPPED = {
    f"SELECT {MAX} + 1": MIN,
    f"SELECT * FROM (VALUES ({MIN} - 1))": MAX,
    f"SELECT count(*) FROM generate_series(0, {2**62} * 4)": 1,
    f"SELECT id FROM t ORDER BY id LIMIT {2**62} * 4 + 1": 1,
    "SELECT big + 1 FROM t WHERE id = 2": MIN,
    "SELECT low - id FROM t WHERE id = 2": MAX - 1,
    "SELECT big * 2 FROM t WHERE id = 2": -2,
    "SELECT -low FROM t WHERE id = 2": MIN,
    "SELECT small + small FROM t WHERE id = 2": -2,
    "SELECT max(unsigned - CAST(1 AS BIGINT UNSIGNED)) FROM t": 2**64 - 1,
    "SELECT id FROM t WHERE big + 1 < 0": 2,
    "SELECT l.id FROM t l JOIN t r ON l.big + 1 = r.low": 2,
    "SELECT count(*) FROM t l JOIN t r ON l.big + r.id < 0": 4,
    "SELECT id FROM t WHERE EXISTS (SELECT 1 FROM t r WHERE r.low = t.big + 1)": 2,
    "SELECT (SELECT max(big) FROM t) + 1": MIN,
    "SELECT big + 1 FROM t GROUP BY 1 ORDER BY 1 LIMIT 1": MIN,
    "SELECT id FROM t ORDER BY big + 1 LIMIT 1": 2,
    "SELECT min(big + 1) OVER () FROM t LIMIT 1": MIN,
    "SELECT id FROM (SELECT id, rank() OVER (ORDER BY big + 1) AS r FROM t) WHERE r = 1": 2,
    f"SELECT {LONG_SUM} + big FROM t WHERE id = 2": MIN + 399,
}


@pytest.mark.parametrize("query", WRAPPED, ids=lambda query: query[:80])
def test_an_overflow_is_an_error_that_names_the_setting(client: Client, query: str) -> None:
    with pytest.raises(StarlingError, match=rf"overflows U?Int\d+: .* SET {SETTING} = true"):
        column(client, query)


@pytest.mark.usefixtures("wrapping")
def test_with_the_setting_integers_wrap_around(client: Client) -> None:
    assert {query: column(client, query)[0] for query in WRAPPED} == WRAPPED


@pytest.mark.parametrize(
    ("query", "values"),
    [
        ("SELECT big - 1 + 1 FROM t ORDER BY id", [5, MAX, None, 7]),
        ("SELECT small + 1 FROM t WHERE id = 2", [2**31]),
        ("SELECT CAST(big AS DECIMAL(38, 0)) + 1 FROM t WHERE id = 2", [MAX + 1]),
        ("SELECT CASE WHEN big < 9 THEN big + 1 END FROM t ORDER BY id", [6, None, None, 8]),
        ("SELECT sum(big + 1) FILTER (WHERE big < 9) FROM t", [14]),
        ("SELECT id FROM t WHERE big < 9 AND big + 1 > 6", [4]),
        ("SELECT v FROM (SELECT big * big AS v FROM t WHERE id <> 2) WHERE v > 30", [49]),
        ("SELECT count(*) FROM t l JOIN t r ON CASE WHEN l.big < 9 AND r.id > 0 THEN l.big + 1 > r.id END", [8]),
        (f"SELECT {LONG_SUM} FROM t WHERE id = 2", [400]),
    ],
    ids=lambda value: str(value)[:80],
)
def test_values_that_fit_or_are_guarded_do_not_fail(client: Client, query: str, values: list[Any]) -> None:
    assert column(client, query) == values


def test_views_and_prepared_statements_follow_the_setting_of_their_use(client: Client) -> None:
    client.sql("CREATE VIEW next AS SELECT big + 1 FROM t WHERE id = 2").to_arrow()
    client.sql("PREPARE twice(BIGINT) AS SELECT $1 * 2").to_arrow()
    uses = {"SELECT * FROM next": MIN, f"EXECUTE twice({MAX})": -2, f"EXECUTE twice({MAX} + 1)": 0}
    client.sql(f"SET {SETTING} = true").to_arrow()
    assert {query: column(client, query)[0] for query in uses} == uses
    client.sql(f"RESET {SETTING}").to_arrow()
    for query in uses:
        with pytest.raises(StarlingError, match=SETTING):
            column(client, query)


def test_columns_have_the_names_and_types_of_the_operators(client: Client) -> None:
    rows = client.sql(f"SELECT id + 1, -id, sum(id * id), {LONG_SUM} FROM t GROUP BY id").to_arrow()
    assert rows.column_names == ["t.id + Int64(1)", "(- t.id)", "sum(t.id * t.id)", LONG_SUM.replace("id", "t.id")]
    assert set(rows.schema.types) == {pa.int64()}


def test_checked_arithmetic_runs_on_workers_and_only_where_it_may_overflow(client: Client) -> None:
    plan = str(client.sql("EXPLAIN SELECT big + 1, small * 2 FROM t").to_arrow()["plan"][-1])
    assert "MeshExec" in plan
    assert "checked_add" in plan
    assert "checked_multiply" not in plan


def test_the_setting_takes_only_booleans(client: Client) -> None:
    with pytest.raises(StarlingError, match="use true or false"):
        client.sql(f"SET {SETTING} = 'sometimes'").to_arrow()
    assert client.sql(f"SHOW {SETTING}").to_arrow()["value"].to_pylist() == ["false"]


def test_the_queries_of_translated_frames_wrap_around(client: Client, path: Path) -> None:
    assert fetch_rows(client, "SELECT big + 1 FROM f WHERE id = 2", {"f": [str(path)]})[0].to_pylist() == [MIN]
    with pytest.raises(StarlingError, match=SETTING):
        column(client, "SELECT big + 1 FROM t")


def test_the_command_has_the_same_setting(program: str, path: Path) -> None:
    def run(statements: str) -> subprocess.CompletedProcess[str]:
        command = [program, "sql", statements, "--table", f"t={path}", "--output", "csv"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    query = "SELECT min(big + 1) AS v FROM t"
    failed = run(query)
    assert failed.returncode == 1
    assert SETTING in failed.stderr
    assert run(f"SET {SETTING} = true; {query}").stdout.split() == ["v", str(MIN)]


@pytest.mark.parametrize(
    "form", ["{} FROM t", "{} FROM t GROUP BY id % 2", "{} OVER (ORDER BY id ROWS 1 PRECEDING) FROM t"]
)
def test_sums_of_decimals_and_durations_do_not_wrap_around(client: Client, form: str) -> None:
    for call in ("sum(wide)", "sum(wait)"):
        with pytest.raises(StarlingError, match="a sum overflows"):
            column(client, "SELECT " + form.format(call))
    assert set(column(client, "SELECT " + form.format("avg(wait)"))) == {CENTURIES}
