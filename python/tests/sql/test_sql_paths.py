"""Relative paths in the text of a statement follow the client's working directory."""

from __future__ import annotations

from pathlib import Path

import pytest

from starling import Client

pytestmark = pytest.mark.full_program


def total(client: Client, table: str) -> object:
    return client.sql(f"SELECT sum(n) FROM {table}").to_arrow()[0][0].as_py()


def enter(monkeypatch: pytest.MonkeyPatch, folder: Path, value: int) -> None:
    """Changes to a new folder, whose file `in/rows.csv` has this value."""
    (folder / "in").mkdir(parents=True)
    (folder / "in" / "rows.csv").write_text(f"n\n{value}\n")
    monkeypatch.chdir(folder)


@pytest.mark.parametrize("name", ["plain", "run [1] 50%"])
def test_statements_read_and_write_in_the_current_directory(
    client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    for value in (1, 2):
        folder = tmp_path / str(value) / name
        enter(monkeypatch, folder, value)
        for location in ("in/rows.csv", "./in/", "in/*.csv", f"../{name}/in/rows.csv"):
            assert total(client, f"'{location}'") == value
            client.sql(f"CREATE OR REPLACE EXTERNAL TABLE t STORED AS CSV LOCATION '{location}'").to_arrow()
            assert total(client, "t") == value
        client.sql("COPY 'in/rows.csv' TO 'copy.csv'").to_arrow()
        client.sql("EXPLAIN ANALYZE COPY t TO 'out/' STORED AS PARQUET").to_arrow()
        assert (folder / "copy.csv").read_text() == f"n\n{value}\n"
        assert list((folder / "out").glob("*.parquet"))
        assert total(client, "'out/'") == value


def test_tables_and_views_keep_their_files(client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    enter(monkeypatch, tmp_path / "first", 1)
    client.sql("CREATE EXTERNAL TABLE kept STORED AS CSV LOCATION 'in/'").to_arrow()
    client.sql("CREATE VIEW seen AS SELECT * FROM 'in/rows.csv'").to_arrow()
    enter(monkeypatch, tmp_path / "second", 2)
    assert (total(client, "kept"), total(client, "seen")) == (1, 1)


def test_a_query_runs_in_a_deleted_directory(client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    tmp_path.rmdir()
    assert total(client, "(SELECT 3 AS n)") == 3
