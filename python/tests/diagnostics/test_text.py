"""Escaping of untrusted text from data, errors and names, for terminals, logs and spreadsheets."""

from __future__ import annotations

import json
import os
import pty
import subprocess
from pathlib import Path

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS

from starling import Client, StarlingError

RAW = "a\x1b[2J\x9bz"
ESCAPED = r"a\u001b[2J\u009bz"
SELECT_RAW = f"""SELECT '{RAW}' AS "{RAW}" """


def run_sql(program: str, *arguments: str, stdout: int = subprocess.PIPE) -> str:
    command = [program, "sql", "--workers", "1", *arguments]
    completed = subprocess.run(
        command, stdout=stdout, stderr=subprocess.PIPE, encoding="utf-8", timeout=TIMEOUT_SECONDS
    )
    return (completed.stdout or "") + completed.stderr


@pytest.mark.full_program
def test_a_table_escapes_names_and_values_and_stays_aligned(program: str) -> None:
    table = run_sql(program, f"{SELECT_RAW}, ['{RAW}'] AS list")
    assert table.count(ESCAPED) == 3
    assert len({len(line) for line in table.splitlines()}) == 1


@pytest.mark.full_program
@pytest.mark.parametrize("output", ["csv", "json"])
def test_rows_for_a_terminal_are_escaped(program: str, output: str) -> None:
    screen, terminal = pty.openpty()
    with open(screen, "rb", buffering=0), open(terminal, "wb"):
        assert run_sql(program, SELECT_RAW, "--output", output, stdout=terminal) == ""
        assert os.read(screen, 1000).decode().count(ESCAPED) == 2


@pytest.mark.full_program
def test_rows_for_a_pipe_keep_their_values(program: str) -> None:
    assert run_sql(program, SELECT_RAW, "--output", "csv") == f"{RAW}\n{RAW}\n"
    row = run_sql(program, f"{SELECT_RAW}, 'NaN'::REAL AS x, NULL::REAL AS y", "--output", "json")
    assert json.loads(row) == {RAW: RAW, "x": "NaN", "y": None}


@pytest.mark.full_program
def test_errors_escape_the_data_that_they_quote(program: str, client: Client) -> None:
    pytest.importorskip("pyarrow")
    assert ESCAPED in run_sql(program, f"SELECT '{RAW}'::INT")
    with pytest.raises(StarlingError) as raised:
        client.sql("SELECT $1::INT", [RAW]).to_arrow()
    assert ESCAPED in str(raised.value)


@pytest.mark.parametrize("log_format", ["text", "json"])
def test_the_name_of_a_node_is_escaped(nodes: Nodes, log_format: str) -> None:
    nodes.start_worker(RAW, options=["--log-format", log_format])
    texts = [nodes.run("status", "--wait", "1"), nodes.run("status", "--output", "json"), nodes.run("retire", RAW)]
    texts.append("".join(log.read_text("utf-8") for log in nodes.folder.glob("*.log")))
    for text in texts:
        assert "[2J" in text
        assert not {"\x1b", "\x9b"} & set(text)


@pytest.mark.full_program
def test_csv_for_spreadsheets_has_no_formulas(program: str, tmp_path: Path) -> None:
    query = """SELECT * FROM (VALUES ('=1+1', -1), (' @a', -2), ('a=b', -3), (NULL, -4)) AS t("+s", n) ORDER BY n"""
    expected = "'+s,n\n,-4\na=b,-3\n' @a,-2\n'=1+1,-1\n"
    assert run_sql(program, query, "--output", "csv", "--escape-formulas") == expected
    run_sql(program, f"COPY ({query}) TO '{tmp_path}/t.csv' OPTIONS (escape_formulas true)")
    assert (tmp_path / "t.csv").read_text() == expected
    assert "is for CSV" in run_sql(program, query, "--escape-formulas")
