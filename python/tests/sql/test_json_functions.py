"""`json_extract` and the operators `->` and `->>`."""

from __future__ import annotations

from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from sql_session import Session

from starling import StarlingError

pytestmark = pytest.mark.full_program

DOCUMENTS = [
    '{"a":"x","n":2,"b":{"c":[1,{"d":"ü\\n"},3]},"unit price":1.5,"a.b":true}',
    '{"a":null,"n":3,"b":[]}',
    '{"a":"y","b":"{\\"c\\":1}"}',
    '["first",2]',
    "7",
    None,
]
ROWS = pa.table({"id": range(len(DOCUMENTS)), "doc": DOCUMENTS, "key": ["a", "n", "b", "a", None, "a"]})


@pytest.fixture
def table(sql: Session, tmp_path: Path) -> Session:
    """Workers evaluate the expressions over a file."""
    pq.write_table(ROWS, tmp_path / "t.parquet")
    return sql.open(tmp_path / "t.parquet")


def values(sql: Session, expression: str) -> list[object]:
    return [row["v"] for row in sql.rows(f"SELECT {expression} AS v FROM t ORDER BY id")]


def test_values_are_those_of_duckdb(table: Session) -> None:
    assert "MeshExec" in table.plan("SELECT doc ->> 'a' FROM t")
    paths = ["'a'", "'b'", "'$'", "'$.a'", "'$.b.c'", "'$.b.c[1].d'", "'$.b.c[-1]'", "'$.b.c[9]'", "0", "key"]
    for path in [*paths, "'$.\"unit price\"'", "'$.\"a.b\"'"]:
        for expression in f"json_extract(doc, {path})", f"(doc -> {path})", f"(doc ->> {path})":
            expected = duckdb.from_arrow(ROWS).select(expression).fetchall()
            assert values(table, expression) == [value for (value,) in expected], expression


@pytest.mark.parametrize(
    "expression",
    [
        "{a} = 'x'",
        "'x' = {a}",
        "{a} <> {n} AND NOT {a} = 'y'",
        "{a} IS NULL",
        "'x' = {a} IS NULL",
        "{a} IN ('x', 'z')",
        "{a} NOT LIKE 'x%'",
        "'x' LIKE {a} || '%'",
        "{n} BETWEEN '1' AND '2'",
        "'3' BETWEEN '1' AND {n} || '0'",
        "'<' || {a} || {n} = '<x' || {n}",
        "CASE WHEN {a} = 'x' THEN {deep} END",
    ],
)
def test_arrows_bind_tighter_than_other_operators(table: Session, expression: str) -> None:
    operands = {"a": "doc->>'a'", "n": "doc->>'n'", "deep": "doc->'b'->'c'->>0"}
    in_parentheses = {name: f"({operand})" for name, operand in operands.items()}
    expected = duckdb.from_arrow(ROWS).select(expression.format(**in_parentheses)).fetchall()
    assert values(table, expression.format(**operands)) == [value for (value,) in expected]


def test_arrows_work_in_filters_and_groups(table: Session) -> None:
    query = "SELECT doc->>'a' AS a, sum((doc->>'n')::INT) AS n FROM t WHERE doc->>'a' = 'x' GROUP BY doc->>'a'"
    assert table.rows(query) == [{"a": "x", "n": 2}]


def test_numbers_keep_their_digits_and_invalid_json_is_null(sql: Session) -> None:
    document = '{"id": 123456789012345678901234567890, "x": NaN}'
    assert sql.row(f"SELECT '{document}' ->> 'id', json_valid('{document}')") == ("1234567890" * 3, True)
    assert sql.row("""SELECT '{"a": 1' ->> 'a', json_valid('{"a": 1')""") == (None, False)


@pytest.mark.parametrize("path", ["$.b[*]", "$..c", "$.*", "$.b[1"])
def test_a_path_must_select_one_value(table: Session, path: str) -> None:
    with pytest.raises(StarlingError, match="is not the path of one JSON value"):
        values(table, f"json_extract(doc, '{path}')")
