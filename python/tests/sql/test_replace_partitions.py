"""`existing_files replace_partitions` replaces the partitions that get rows, and no others."""

from __future__ import annotations

from pathlib import Path

import pytest
from sql_session import Session

from starling import StarlingError

pytestmark = pytest.mark.full_program


def write(sql: Session, table: Path, rows: str, stored_as: str = "PARQUET", by: str = "day, shop") -> None:
    """Each of the rows has an id, a day and a shop."""
    sql.rows(
        f"COPY (SELECT * FROM ({rows}) AS rows(id, day, shop)) TO '{table}' STORED AS {stored_as} "
        f"PARTITIONED BY ({by}) OPTIONS (existing_files replace_partitions)"
    )


def files_in(table: Path) -> list[Path]:
    return sorted(path for path in table.rglob("*") if path.is_file())


# The client writes Arrow files itself, and workers write the others.
@pytest.mark.parametrize("stored_as", ["PARQUET", "CSV", "ARROW"])
def test_only_leaf_partitions_with_rows_are_replaced(sql: Session, tmp_path: Path, stored_as: str) -> None:
    write(sql, tmp_path, "VALUES (1, 1, 'a/b: ü%'), (2, 1, 'c'), (3, 11, 'c'), (4, 1, NULL), (5, 2, 'c')", stored_as)
    for _ in range(2):
        write(sql, tmp_path, "VALUES (6, 1, 'a/b: ü%'), (7, 1, NULL), (8, 3, 'c')", stored_as)
        assert sql.open(tmp_path).ids() == [2, 3, 5, 6, 7, 8]


def test_a_write_without_rows_or_with_an_error_changes_nothing(sql: Session, tmp_path: Path) -> None:
    write(sql, tmp_path, "VALUES (1, 1, 'a')")
    before = files_in(tmp_path)
    write(sql, tmp_path, "SELECT value, 1, 'a' FROM range(5) WHERE value < 0")
    with pytest.raises(StarlingError, match="Divide by zero"):
        write(sql, tmp_path, "SELECT 1 / (value - 3), 1, 'a' FROM range(5)")
    assert files_in(tmp_path) == before


@pytest.mark.parametrize("stored_as", ["PARQUET", "ARROW"])
def test_a_foreign_file_protects_only_its_own_partition(sql: Session, tmp_path: Path, stored_as: str) -> None:
    write(sql, tmp_path, "VALUES (1, 1, 'a'), (2, 2, 'a')", stored_as)
    first = files_in(tmp_path)[0]
    first.rename(first.with_name(f"mine.{stored_as.lower()}"))
    write(sql, tmp_path, "VALUES (3, 2, 'a')", stored_as)
    with pytest.raises(StarlingError, match=r"mine\..* Starling did not write it"):
        write(sql, tmp_path, "VALUES (4, 1, 'a'), (5, 2, 'a')", stored_as)
    assert sql.open(tmp_path).ids() == [1, 3]


def test_the_partition_columns_must_be_those_of_the_table(sql: Session, tmp_path: Path) -> None:
    write(sql, tmp_path, "VALUES (1, 1, 'a')")
    for columns in "day", "shop, day":
        with pytest.raises(StarlingError, match="use the table's partition columns"):
            write(sql, tmp_path, "VALUES (2, 1, 'a')", by=columns)
    for target in f"{tmp_path}/new/", f"{tmp_path}/new.csv":
        with pytest.raises(StarlingError, match="needs partition columns"):
            sql.rows(f"COPY (SELECT 1 AS id) TO '{target}' STORED AS CSV OPTIONS (existing_files replace_partitions)")
    assert sql.open(tmp_path).ids() == [1]


def test_the_refusal_of_a_partitioned_write_recommends_it(sql: Session, tmp_path: Path) -> None:
    copy = f"COPY (SELECT 1 AS id, 1 AS day) TO '{tmp_path}/days.parquet' PARTITIONED BY (day)"
    sql.rows(copy)
    with pytest.raises(StarlingError, match=r"OPTIONS \(existing_files replace_partitions\)"):
        sql.rows(copy)
