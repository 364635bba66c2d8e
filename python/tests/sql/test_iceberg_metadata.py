"""The choice of an Iceberg table's metadata file and snapshot gives the catalog's rows, or an error."""

from __future__ import annotations

import datetime
import gzip
import json
import os
import uuid
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import write_deltalake
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.table import Table as IcebergTable
from sql_session import Session

from starling import StarlingError, Table

pytestmark = pytest.mark.full_program


@pytest.fixture
def catalog(tmp_path: Path) -> Iterator[SqlCatalog]:
    with SqlCatalog("test", uri=f"sqlite:///{tmp_path}/catalog.db", warehouse=f"file://{tmp_path}") as catalog:
        catalog.create_namespace("db")
        yield catalog


def rows(*ids: int) -> pa.Table:
    return pa.table({"id": pa.array(ids, pa.int64())})


def create(catalog: SqlCatalog, *ids: int, **properties: str) -> IcebergTable:
    """A table with one commit for each id."""
    table = catalog.create_table("db.t", rows().schema, properties=properties)
    for n in ids:
        table.append(rows(n))
    return table


def local(uri: str) -> Path:
    return Path(uri.removeprefix("file://"))


def read(sql: Session, table: IcebergTable | Path, **options: object) -> list[int]:
    """Reads a table by its catalog's metadata file, or a folder by itself."""
    if not isinstance(table, Path):
        return read(sql, local(table.location()), **{"metadata_file": table.metadata_location, **options})
    result = sql.client.sql("SELECT * FROM t ORDER BY 1", t=Table(table, **options)).to_arrow()
    return list(result.column(0).to_pylist())


def check_needs_metadata_file(sql: Session, table: IcebergTable, reason: str, expected: list[int]) -> None:
    with pytest.raises(StarlingError, match=f"{reason}.*option metadata_file"):
        read(sql, local(table.location()))
    assert read(sql, table) == expected


def rename_as_hadoop(table: IcebergTable) -> Path:
    """Gives the metadata files the names `v1.metadata.json` and so on, and returns their folder."""
    log = local(table.location()) / "metadata"
    for file in list(log.glob("*.metadata.json")):
        file.rename(log / f"v{int(file.name[:5]) + 1}.metadata.json")
    return log


def age(folder: Path) -> None:
    """Makes all files some seconds older, so that a later write has a later time on any file system."""
    for file in folder.rglob("*"):
        os.utime(file, (file.stat().st_mtime - 5,) * 2)


@pytest.mark.parametrize("place", ["elsewhere", "db/t/log"])
def test_metadata_in_another_directory_must_be_named(
    sql: Session, catalog: SqlCatalog, tmp_path: Path, place: str
) -> None:
    table = create(catalog, **{"write.metadata.path": f"{tmp_path}/{place}"})
    table.append(rows(1, 2, 3))
    first = table.metadata.current_snapshot_id
    table.delete("id = 2")
    check_needs_metadata_file(sql, table, "version-hint", [1, 3])
    assert read(sql, table, version=first) == [1, 2, 3]
    for part in "db", "db/t/data":
        with pytest.raises(StarlingError, match="data file of an Iceberg table"):
            read(sql, tmp_path / part / "", format="parquet")
    assert read(sql, tmp_path / "db/t/data/**/*.parquet") == [1, 1, 2, 3, 3]
    with pytest.raises(StarlingError, match=r"metadata_file /missing/v1\.metadata\.json does not exist"):
        read(sql, table, metadata_file="/missing/v1.metadata.json")


def test_plain_files_with_uuids_are_not_taken_for_iceberg(sql: Session, tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    pq.write_table(rows(1), tmp_path / f"data/00000-0-{uuid.uuid4()}.parquet")
    assert read(sql, tmp_path) == read(sql, tmp_path / "data") == [1]


def test_the_rows_of_a_failed_commit_are_not_read(sql: Session, catalog: SqlCatalog) -> None:
    table = create(catalog, 1)
    committed = table.metadata_location
    table.append(rows(2))
    # The catalog does not know the newest file, as if the writer had died before its commit.
    catalog.drop_table("db.t")
    check_needs_metadata_file(sql, catalog.register_table("db.t", committed), "version-hint", [1])


def test_data_in_another_directory_is_read_only_through_its_table(
    sql: Session, catalog: SqlCatalog, tmp_path: Path
) -> None:
    table = create(catalog, 1, 2, **{"write.data.path": f"{tmp_path}/rows", "write.object-storage.enabled": "true"})
    table.delete("id = 1")
    assert read(sql, table) == [2]
    with pytest.raises(StarlingError, match="data file of an Iceberg table"):
        read(sql, tmp_path / "rows")


def test_a_hadoop_table_has_its_highest_version_whatever_the_hint_lags(sql: Session, catalog: SqlCatalog) -> None:
    table = create(catalog, 1, 2, 3)
    log = rename_as_hadoop(table)
    # A commit before its rename, whose UUID begins with a number.
    (log / "v4.metadata.json").rename(log / f"12345678{str(uuid.uuid4())[8:]}.metadata.json")
    (log / "v3.gz.metadata.json").write_bytes(gzip.compress((log / "v3.metadata.json").read_bytes()))
    (log / "v3.metadata.json").unlink()
    for hint in "1", "2\n", "3", "":
        (log / "version-hint.text").write_text(hint)
        assert read(sql, log.parent) == [1, 2]
    (log / "version-hint.text").write_text("4")
    with pytest.raises(StarlingError, match=r"version-hint\.text names 4.*option metadata_file"):
        read(sql, log.parent)


def test_a_file_after_the_hinted_one_may_be_a_failed_commit(sql: Session, catalog: SqlCatalog) -> None:
    table = create(catalog, 1)
    file = local(table.metadata_location)
    file.with_name("version-hint.text").write_text(file.name.removesuffix(".metadata.json"))
    assert read(sql, local(table.location())) == [1]
    table.append(rows(2))
    check_needs_metadata_file(sql, table, "version-hint", [1, 2])


def test_a_metadata_file_may_have_any_name(sql: Session, catalog: SqlCatalog) -> None:
    table = create(catalog, 1, 2)
    file = local(table.metadata_location)
    file.rename(file.with_name("last.metadata.json"))
    for name in "last.metadata.json", "metadata/last.metadata.json":
        assert read(sql, table, metadata_file=name) == [1, 2]


def test_branches_have_the_current_columns_and_tags_their_own(sql: Session, catalog: SqlCatalog) -> None:
    table = create(catalog)
    assert read(sql, table, version="main") == []
    table.append(rows(1))
    first = table.snapshots()[0].snapshot_id
    table.manage_snapshots().create_tag(first, "audit").create_branch(first, "dev").commit()
    table.append(rows(2), branch="dev")
    table.update_schema().rename_column("id", "key").commit()
    for version, column, ids in ("main", "key", [1]), ("dev", "key", [1, 2]), ("audit", "id", [1]), (first, "id", [1]):
        query = f"SELECT * FROM t WHERE {column} > 0 ORDER BY 1"
        result = sql.client.sql(
            query, t=Table(local(table.location()), version=version, metadata_file=table.metadata_location)
        )
        assert result.to_arrow().to_pydict() == {column: ids}


def test_timestamps_follow_rollbacks_and_do_not_skip_expired_snapshots(sql: Session, catalog: SqlCatalog) -> None:
    table = create(catalog, 1, 2, 3)
    first, second, third = table.snapshots()

    def at(ms: int) -> list[int]:
        return read(sql, table, timestamp=datetime.datetime(1970, 1, 1) + datetime.timedelta(milliseconds=ms))

    table.manage_snapshots().rollback_to_snapshot(first.snapshot_id).commit()
    assert read(sql, table) == at(table.history()[-1].timestamp_ms + 1) == [1]
    assert at(second.timestamp_ms) == [1, 2]
    table.maintenance.expire_snapshots().by_id(second.snapshot_id).commit()
    with pytest.raises(StarlingError, match="may have expired"):
        at(second.timestamp_ms)
    assert (at(first.timestamp_ms), at(third.timestamp_ms)) == ([1], [1, 2, 3])


def test_metadata_that_cannot_be_read_is_rejected_by_its_cause(sql: Session, catalog: SqlCatalog) -> None:
    table = create(catalog, **{"format-version": "2"})
    file = local(table.metadata_location)
    metadata = json.loads(file.read_text())
    for text, cause in [
        (json.dumps({**metadata, "format-version": 4}), "format version 4 is not supported"),
        (json.dumps(metadata).replace('"long"', '"geometry"'), "type geometry is not supported"),
        (json.dumps({**metadata, "schemas": 1}), "cannot be parsed"),
        ("[]", "is not a metadata file"),
    ]:
        file.write_text(text)
        with pytest.raises(StarlingError, match=cause):
            read(sql, table)
    file.write_text(json.dumps({**metadata, "format-version": 3}))
    assert read(sql, table) == []


def test_a_delta_table_that_iceberg_has_continued_is_rejected(
    sql: Session, catalog: SqlCatalog, tmp_path: Path
) -> None:
    folder = tmp_path / "db/t"
    write_deltalake(folder, rows(1))
    age(folder)
    table = create(catalog)
    table.add_files([str(file) for file in folder.glob("*.parquet")])
    assert read(sql, folder) == [1]
    table.overwrite(rows(9))
    with pytest.raises(StarlingError, match="STORED AS ICEBERG"):
        read(sql, folder)
    assert read(sql, folder, version=0) == [1]
    assert sql.create(folder, "ICEBERG", rest=f"OPTIONS (metadata_file '{table.metadata_location}')").ids() == [9]


def test_a_copy_of_a_table_that_delta_has_continued_is_read(sql: Session, catalog: SqlCatalog, tmp_path: Path) -> None:
    create(catalog, 1)
    folder = tmp_path / "db/t"
    write_deltalake(folder, rows(9))
    age(folder / "_delta_log")
    assert read(sql, folder) == [9]


def test_a_metadata_file_needs_nothing_in_the_directory(sql: Session, catalog: SqlCatalog, tmp_path: Path) -> None:
    table = create(catalog, 1, **{"write.data.path": f"{tmp_path}/rows", "write.metadata.path": f"{tmp_path}/log"})
    assert read(sql, table, metadata_file=table.metadata_location) == [1]
