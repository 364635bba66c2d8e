"""SQL queries from Python."""

from __future__ import annotations

import json
import os
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from starling import Client, StarlingError, Table

pytestmark = pytest.mark.full_program

pytest.importorskip("pyarrow")


@pytest.fixture
def posts(tmp_path: Path) -> str:
    """A glob of two files."""
    (tmp_path / "posts1.csv").write_text("kind,score\nquestion,1\nanswer,2\n")
    (tmp_path / "posts2.csv").write_text("kind,score\nquestion,3\n")
    return str(tmp_path / "posts*.csv")


MEANS = "SELECT kind, avg(score) AS mean FROM posts GROUP BY kind ORDER BY kind"


def test_rows_come_as_a_frame_of_pandas(client: Client, posts: str) -> None:
    frame = client.sql(MEANS, posts=posts).to_pandas()
    assert frame.to_dict("list") == {"kind": ["answer", "question"], "mean": [2.0, 2.0]}


def test_rows_come_as_a_frame_of_polars(client: Client, posts: str) -> None:
    pytest.importorskip("polars")
    assert client.sql(MEANS, posts=posts).to_polars()["mean"].to_list() == [2.0, 2.0]


def test_many_rows_come_through_shared_memory(client: Client, tmp_path: Path) -> None:
    (tmp_path / "numbers.csv").write_text("n\n" + "\n".join(map(str, range(100_000))))
    rows = client.sql("SELECT n FROM numbers", numbers=tmp_path / "numbers.csv").to_arrow()
    assert sorted(rows["n"].to_pylist()) == list(range(100_000))


def test_an_invalid_query_raises(client: Client) -> None:
    with pytest.raises(StarlingError, match="SELEC"):
        client.sql("SELEC 1").to_arrow()


def test_a_table_that_is_not_a_path_is_rejected(client: Client) -> None:
    with pytest.raises(TypeError, match="table posts is a int"):
        client.sql(MEANS, posts=3)


def first_column(client: Client, query: str, parameters: Any = None, /, **tables: Any) -> Any:
    return client.sql(query, parameters, **tables).to_arrow()[0].to_pylist()


@pytest.mark.parametrize(
    "value",
    [
        *[None, True, -(2**63), 2**70, 0.1, float("-inf"), Decimal("-0.050"), b"\0\xff", b"", [1, None], []],
        *["", "it's '' \\' ? $1 \0 --", date(1, 2, 3), time(1, 2, 3, 4), datetime(9999, 12, 31, 1, 2, 3, 4)],
        datetime(2024, 1, 1, tzinfo=timezone(timedelta(hours=2))),
    ],
    ids=repr,
)
def test_a_parameter_keeps_its_value(client: Client, value: object) -> None:
    assert client.sql("SELECT ?, ?", [value, value]).to_arrow().to_pylist() == [{"$1": value, "$2": value}]


def test_values_of_numpy_and_pandas_are_parameters(client: Client) -> None:
    numpy, pandas = pytest.importorskip("numpy"), pytest.importorskip("pandas")
    moment = "2024-01-02T03:04:05.000000006"
    values = [numpy.int8(3), numpy.arange(2), numpy.datetime64(moment), pandas.NaT]
    (row,) = client.sql("SELECT ?, ?, ?, ?", values).to_arrow().to_pylist()
    assert list(row.values()) == [3, [0, 1], pandas.Timestamp(moment), None]


@pytest.mark.parametrize(
    ("query", "parameters", "expected"),
    [
        ("SELECT score FROM posts WHERE kind = $kind", {"kind": "answer"}, [2]),
        ("SELECT score FROM posts WHERE kind = ?", ["' OR ''='"], []),
        ("SELECT score FROM posts ORDER BY score OFFSET ? LIMIT ?", [2, 1], [3]),
        ("SELECT score FROM posts ORDER BY ?, score DESC", [1], [3, 2, 1]),
        ("SELECT score FROM posts WHERE score = ANY(?)", [[3, 4]], [3]),
        ("SELECT score / $1 FROM posts GROUP BY score / $1", [10], [0]),
        ("SELECT * FROM range($2, $1)", (3, 1), [1, 2]),
        ("SELECT date_part(?, ? + ?)", ["year", datetime(2024, 1, 1), timedelta(microseconds=-1)], [2023]),
    ],
)
def test_parameters_stand_for_values(client: Client, posts: str, query: str, parameters: Any, expected: Any) -> None:
    assert first_column(client, query, parameters, posts=posts) == expected


def test_a_view_keeps_its_parameters(client: Client) -> None:
    client.sql("CREATE VIEW seven AS SELECT ? AS n", [7]).to_arrow()
    assert first_column(client, "SELECT n FROM seven") == [7]


@pytest.mark.parametrize(
    ("query", "parameters", "message"),
    [
        ("SELECT ?, ?", [1], r"placeholder \$2 has no value"),
        ("SELECT '?'", [1], "parameter 1 has no placeholder"),
        ("SELECT ?, $1", [1], "use one kind"),
        ("SELECT ?", "a", "pass a list or a dict"),
        ("SELECT ?", [object()], "parameter 1 is a object"),
        ("SELECT ?", [10**80], "up to 76 digits"),
    ],
)
def test_invalid_parameters_are_rejected(client: Client, query: str, parameters: Any, message: str) -> None:
    with pytest.raises((StarlingError, TypeError, ValueError), match=message):
        first_column(client, query, parameters)


def test_every_keyword_is_a_table(client: Client, posts: str) -> None:
    assert first_column(client, "SELECT count(*) FROM parameters", parameters=posts) == [3]
    with pytest.raises(TypeError, match="pass parameters without a keyword"):
        first_column(client, "SELECT ?", params=[1])


def test_a_table_takes_options(client: Client, tmp_path: Path) -> None:
    path = tmp_path / "prices.dat"
    path.write_text("1~-\n2~5\n")
    table = Table(path, format="csv", delimiter="~", has_header=False, nulls=["-", "?"], types={"column_1": "text"})
    assert client.sql("SELECT * FROM t", t=table).to_arrow().to_pydict() == {
        "column_1": ["1", "2"],
        "column_2": [None, 5],
    }
    with pytest.raises(StarlingError, match="no option sep: there are delimiter"):
        first_column(client, "SELECT 1", t=Table(path, format="csv", sep="~"))
    with pytest.raises(StarlingError, match="format is dat; it may be csv"):
        first_column(client, "SELECT 1", t=Table(path, format="dat"))


@pytest.mark.parametrize("clause", ["", "PARTITIONED BY (part)"])
def test_json_files_keep_nan_and_infinity(client: Client, tmp_path: Path, clause: str) -> None:
    floats = "(VALUES ('0.1'), ('NaN'), ('inf'), ('-inf'), (NULL)) AS t(x)"
    rows = f"SELECT x::DOUBLE AS x, [x::REAL] AS list, 'a' AS part FROM {floats}"
    client.sql(f"COPY ({rows}) TO '{tmp_path}/' STORED AS JSON {clause}").to_arrow()
    written = [json.loads(line).get("x") for path in tmp_path.rglob("*.json") for line in path.read_text().splitlines()]
    assert written == [0.1, "NaN", "Infinity", "-Infinity", None]
    for column in ("x", "list[1]"):
        assert str(first_column(client, f"SELECT {column} FROM t", t=tmp_path)) == "[0.1, nan, inf, -inf, None]"


def test_a_csv_file_is_inferred_again_after_a_change_that_keeps_its_size_and_time(
    client: Client, tmp_path: Path
) -> None:
    path = tmp_path / "t.csv"

    def first_value(header: str, row: str) -> Any:
        path.write_text(header + row * 5_000)
        os.utime(path, (1, 1))
        return first_column(client, "SELECT a FROM t LIMIT 1", t=path)[0]

    assert first_value("a,b\n", "1,200\n") == first_value("a,b\n", "1,200\n") == 1
    assert first_value("b,a\n", "1,200\n") == 200
    assert first_value("b,a\n", "1,2.5\n") == 2.5
