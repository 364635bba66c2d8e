"""Iceberg tables that `pyiceberg` wrote. It writes no delete files, so these are made here and committed through it."""

from __future__ import annotations

import datetime
import shutil
import struct
import uuid
import zlib
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from lake_rows import check_random_filters, make_rows
from pyiceberg.avro.file import AvroOutputFile
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.manifest import (
    MANIFEST_LIST_FILE_SCHEMAS,
    DataFile,
    DataFileContent,
    FileFormat,
    ManifestContent,
    ManifestWriterV2,
    write_manifest_list,
)
from pyiceberg.typedef import Record
from pyiceberg.types import LongType, StringType
from pyroaring import BitMap64
from sql_session import by_id

from starling import StarlingError

pytestmark = pytest.mark.full_program


@pytest.fixture
def create(tmp_path):
    """Makes a table in the folder `t`. Keywords name the transforms by which it is partitioned."""
    with SqlCatalog("test", uri=f"sqlite:///{tmp_path}/catalog.db", warehouse=f"file://{tmp_path}") as catalog:
        catalog.create_namespace("db")

        def create(schema, version=2, **transforms):
            table = catalog.create_table("db.t", schema, f"file://{tmp_path}/t", properties={"format-version": version})
            for column, transform in transforms.items():
                table.update_spec().add_field(column, transform).commit()
            return table

        yield create


def folder(table):
    return Path(table.location().removeprefix("file://"))


def hinted(table):
    """The table's folder, with a version hint that names the catalog's metadata file."""
    file = Path(table.metadata_location.removeprefix("file://"))
    file.with_name("version-hint.text").write_text(file.name.removesuffix(".metadata.json"))
    return folder(table)


class DeleteManifestWriter(ManifestWriterV2):
    def content(self):
        return ManifestContent.DELETES

    @property
    def _meta(self):
        return {**super()._meta, "content": "deletes"}

    def new_writer(self):
        # Version 3 has the fields of deletion vectors.
        return AvroOutputFile(self._output_file, self._with_partition(3), "manifest_entry", metadata=self._meta)


def write_file(table, columns, field_ids):
    rows, path = pa.table(columns), folder(table) / f"{uuid.uuid4()}.parquet"
    fields = [
        field.with_metadata({"PARQUET:field_id": str(n)}) for field, n in zip(rows.schema, field_ids, strict=True)
    ]
    pq.write_table(rows.cast(pa.schema(fields)), path)
    return path, len(rows)


def commit_file(table, file, content, partition=(), file_format=FileFormat.PARQUET, **more):
    (path, count), is_data = file, content == DataFileContent.DATA
    entry = DataFile.from_args(
        2 if is_data else 3,
        content=content,
        file_path=f"file://{path}",
        file_format=file_format,
        partition=Record(*partition),
        record_count=count,
        file_size_in_bytes=path.stat().st_size,
        **more,
    )
    entry.spec_id = table.spec().spec_id
    with table.transaction() as transaction, transaction.update_snapshot().fast_append() as append:
        if not is_data:
            output = append.new_manifest_output()
            writer = DeleteManifestWriter(table.spec(), table.schema(), output, append.snapshot_id, "deflate")
            append.new_manifest_writer = lambda spec: writer
        append.append_data_file(entry)


@pytest.mark.parametrize(
    ("version", "transforms"),
    [
        (1, {}),
        (2, {"town": "identity", "day": "identity", "instant": "identity", "price": "identity"}),
        (2, {"id": "bucket[2]", "town": "truncate[1]", "instant": "day", "wall": "month"}),
    ],
)
def test_deleted_and_replaced_rows_are_gone(sql, create, version, transforms):
    table = create(make_rows([0]).schema, version, **transforms)
    assert sql.open(hinted(table)).rows() == []
    table.append(make_rows(range(4)))
    table.append(make_rows(range(4, 8)))
    table.update_spec().add_identity("is_new").commit()
    table.append(make_rows(range(8, 12)))
    table.delete("id = 9")
    rows = make_rows([n for n in range(12) if n != 9])
    assert sql.open(hinted(table)).rows() == by_id(rows)
    assert sql.row("SELECT count(*), count(town) FROM t") == (11, 9)
    assert sql.files_read("id = 1") == 1
    check_random_filters(sql, rows, str(transforms))


def test_columns_are_matched_by_field_id(sql, create):
    inner, value = pa.struct({"x": pa.int64(), "y": pa.int64()}), {"x": 1, "y": 2}
    columns = {"id": pa.array([1], pa.int32()), "a": [10], "b": [20], "gone": ["old"], "s": [value], "l": [[value]]}
    rows = pa.table({**columns, "m": pa.array([{"k": value}], pa.map_(pa.string(), inner))})
    table = create(rows.schema)
    table.append(rows)
    for old, new in ("a", "c"), ("b", "a"):
        table.update_schema().rename_column(old, new).commit()
    table.update_schema().delete_column("gone").update_column("id", LongType()).commit()
    table.update_schema().add_column("gone", StringType()).commit()
    for parent in ("s",), ("l", "element"), ("m", "value"):
        table.update_schema().rename_column((*parent, "x"), "z").delete_column((*parent, "y")).commit()
        table.update_schema().add_column((parent[0], "y"), LongType()).commit()
    value = {"z": 1, "y": None}
    expected = {"id": 1, "c": 10, "a": 20, "s": value, "l": [value], "m": [("k", value)], "gone": None}
    assert sql.open(hinted(table)).rows() == [expected]
    assert sql.ids("a = 20 AND gone IS NULL AND s.z = 1") == [1]
    table.append(pa.Table.from_pylist([{**expected, "id": 2**40}], table.schema().as_arrow()))
    assert sql.open(hinted(table)).rows() == by_id(table.scan().to_arrow())
    assert sql.ids("id < 5") == [1]


def test_files_from_hive_lack_ids_and_partition_columns(sql, create, tmp_path):
    rows = pa.table({"id": [1], "old": ["x"], "k": [7]})
    table = create(rows.schema, k="identity")
    pq.write_table(rows, tmp_path / "outside.parquet")
    table.add_files([str(tmp_path / "outside.parquet")])
    commit_file(table, write_file(table, {"id": [2]}, [1]), DataFileContent.DATA, [8])
    table.update_schema().rename_column("old", "new").commit()
    assert sql.open(hinted(table)).rows() == [{"id": 1, "new": "x", "k": 7}, {"id": 2, "new": None, "k": 8}]


def test_a_moved_table_has_its_earlier_snapshots(sql, create, tmp_path):
    table = create(pa.schema({"id": pa.int64()}))
    table.append(pa.table({"id": [1]}))
    first, metadata = table.current_snapshot(), table.metadata_location
    table.manage_snapshots().create_tag(first.snapshot_id, "audit").commit()
    table.overwrite(pa.table({"id": [2]}))
    moved = hinted(table).rename(tmp_path / "moved 100%")
    assert sql.open(moved).ids() == [2]
    time = datetime.datetime(1970, 1, 1) + datetime.timedelta(milliseconds=first.timestamp_ms)
    for option in f"version {first.snapshot_id}", "version audit", f"timestamp '{time}'", f"metadata_file '{metadata}'":
        assert sql.create(moved, "ICEBERG", rest=f"OPTIONS ({option})").ids() == [1]
    with pytest.raises(StarlingError, match=f"the newest ids are .*{first.snapshot_id}"):
        sql.create(moved, rest="OPTIONS (version 1)")


def test_rows_are_deleted_by_position(sql, create):
    table = create(pa.schema({"id": pa.int64()}))
    files = [write_file(table, {"id": range(start, start + 4)}, [1]) for start in (0, 4)]
    for file in files:
        commit_file(table, file, DataFileContent.DATA)
    one, two = (f"file://{path}" for path, _ in files)
    for paths, positions in ([one, one, two], [0, 3, 1]), ([one, one], [2, 3]):
        deletes = write_file(table, {"file_path": paths, "pos": positions}, [2147483546, 2147483545])
        commit_file(table, deletes, DataFileContent.POSITION_DELETES)
    assert sql.open(hinted(table)).ids() == sorted(table.scan().to_arrow()["id"].to_pylist()) == [1, 4, 6, 7]
    assert sql.row("SELECT count(*) FROM t") == (4,)

    body = bytes.fromhex("d1d33964") + BitMap64([1, 2]).serialize()
    blob, path = struct.pack(">I", len(body)) + body + struct.pack(">I", zlib.crc32(body)), folder(table) / "v.puffin"
    path.write_bytes(b"PFA1" + blob)
    place = {"referenced_data_file": two, "content_offset": 4, "content_size_in_bytes": len(blob)}
    commit_file(table, (path, 2), DataFileContent.POSITION_DELETES, file_format=FileFormat.PUFFIN, **place)
    assert sql.open(hinted(table)).ids() == [1, 4, 7]
    path.write_bytes(b"PFA1" + blob[:-5] + b"\x01" + blob[-4:])
    with pytest.raises(StarlingError, match="no valid deletion vector"):
        sql.ids()


def test_keys_delete_the_earlier_rows_of_their_partition(sql, create):
    rows = pa.table({"id": [1, 2, 3, 4, 5], "name": ["a", None, "b", "a", "c"], "k": [1, 1, 1, 2, 2]})
    table = create(rows.schema, k="identity")
    table.append(rows)
    keys = write_file(table, {"name": ["a", None]}, [2])
    commit_file(table, keys, DataFileContent.EQUALITY_DELETES, [1], equality_ids=[2])
    table.append(pa.table({"id": [6], "name": ["a"], "k": [1]}))
    assert sql.open(hinted(table)).ids() == [3, 4, 5, 6]
    table.update_spec().remove_field("k").commit()
    commit_file(table, write_file(table, {"id": [3, 5]}, [1]), DataFileContent.EQUALITY_DELETES, equality_ids=[1])
    assert sql.open(hinted(table)).ids() == [4, 6]
    assert sql.ids("k = 1") == [6]
    assert sql.row("SELECT count(*) FROM t") == (2,)
    assert sql.files_read() == 5


def test_unsupported_features_are_named_in_the_error(sql, create):
    table = create(pa.schema({"id": pa.int64()}), id="identity")
    table.append(pa.table({"id": [1]}))
    for part in "data", "data/id=1", "data/*/*.parquet", "..":
        for make in sql.open, sql.create:
            with pytest.raises(StarlingError, match=f"Iceberg table {folder(table)}/,"):
                make(folder(table) / part)
    commit_file(table, write_file(table, {"id": [2]}, [1]), DataFileContent.DATA, [2], FileFormat.ORC)
    with pytest.raises(StarlingError, match="file format orc is not supported"):
        sql.open(hinted(table)).rows()
    newest = max((folder(table) / "metadata").glob("*.json"))
    shutil.copy(newest, newest.with_name(f"{newest.name[:5]}-rival.metadata.json"))
    with pytest.raises(StarlingError, match="option metadata_file"):
        sql.open(hinted(table))


def test_partition_columns_and_all_fields_of_a_struct_can_be_dropped(sql, create):
    rows = pa.table({"id": [1], "k": [2], "s": [{"x": 3}]})
    table = create(rows.schema, k="identity")
    table.append(rows)
    table.update_spec().remove_field("k").commit()
    table.update_schema().delete_column("k").add_column(("s", "y"), LongType()).delete_column("s.x").commit()
    table.append(pa.table({"id": [2], "s": [{"y": 4}]}))
    assert sql.open(hinted(table)).rows() == [{"id": 1, "s": {"y": None}}, {"id": 2, "s": {"y": 4}}]
    assert sql.ids("id = 1") == [1]


def test_deletes_in_a_promoted_partition_are_rejected(sql, create):
    rows = pa.table({"id": [1], "k": pa.array([2], pa.int32())})
    table = create(rows.schema, k="identity")
    table.append(rows)
    table.update_schema().update_column("k", LongType()).commit()
    assert sql.open(hinted(table)).ids("k = 2") == [1]
    commit_file(table, write_file(table, {"id": [1]}, [1]), DataFileContent.EQUALITY_DELETES, [2], equality_ids=[1])
    with pytest.raises(StarlingError, match="partition column k has a promoted type"):
        sql.open(hinted(table))


def test_a_file_is_read_whatever_size_its_manifest_has(sql, create):
    table = create(pa.schema({"id": pa.int64()}))
    path, _ = file = write_file(table, {"id": [1, 2]}, [1])
    commit_file(table, file, DataFileContent.DATA)
    for ids in [1], [2], [1, 2] * 50:
        write_file(table, {"id": ids}, [1])[0].rename(path)
        assert sql.open(hinted(table)).ids() == sorted(table.scan().to_arrow()["id"].to_pylist()) == sorted(ids)
        assert sql.row("SELECT count(*), max(id) FROM t") == (len(ids), max(ids))


def test_a_manifest_list_of_version_1_needs_no_counts(sql, create):
    rows = pa.table({"id": [1, 2], "k": ["a", "b"]})
    table = create(rows.schema, 1, k="identity")
    table.append(rows)
    snapshot = table.current_snapshot()
    manifests = snapshot.manifests(table.io)
    for manifest in manifests:
        for index, field in enumerate(MANIFEST_LIST_FILE_SCHEMAS[2].fields):
            if field.name.endswith("_count"):
                manifest[index] = None
    Path(snapshot.manifest_list.removeprefix("file://")).unlink()
    output = table.io.new_output(snapshot.manifest_list)
    with write_manifest_list(1, output, snapshot.snapshot_id, None, None, "deflate") as writer:
        writer.add_manifests(manifests)
    table.transaction().upgrade_table_version(2).commit_transaction()
    assert sql.open(hinted(table)).rows() == by_id(rows)
    assert sql.ids("k = 'b'") == [2]
    assert sql.files_read("k = 'b'") == 1


def test_files_that_lack_a_column_have_its_initial_default(sql, create):
    rows = pa.table({"id": [1, 2], "s": [{"x": 1}, None], "l": [[{"x": 1}], []]})
    rows = rows.append_column("m", pa.array([{"k": {"x": 1}}, {}], pa.map_(pa.string(), rows["s"].type)))
    table = create(rows.schema)
    table.append(rows)
    with table.update_schema() as update:
        update.add_column("n", LongType(), default_value=7).add_column("text", StringType(), default_value="a")
        for parent in "s", "l", "m":
            update.add_column((parent, "y"), LongType(), default_value=8)
    value, stored = {"x": 1, "y": 8}, {"x": 3, "y": None}
    last = {"id": 3, "s": stored, "l": [stored], "m": [("k", stored)], "n": None, "text": "b"}
    table.append(pa.Table.from_pylist([last], table.schema().as_arrow()))
    assert sql.open(hinted(table)).rows() == [
        {"id": 1, "s": value, "l": [value], "m": [("k", value)], "n": 7, "text": "a"},
        {"id": 2, "s": None, "l": [], "m": [], "n": 7, "text": "a"},
        last,
    ]
    assert sql.ids("n = 7") == sql.ids("text < 'b'") == sql.ids("n IS NOT NULL") == [1, 2]
    assert (sql.ids("n IS NULL"), sql.ids("n = 8"), sql.ids("s.y = 8")) == ([3], [], [1])
    assert sql.row("SELECT count(n), sum(n), min(text), sum(s.y) FROM t") == (2, 14, "a", 8)


def test_relative_paths_begin_where_the_location_does(sql, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    pq.write_table(pa.table({"id": [1]}), "outside.parquet")
    with SqlCatalog("test", uri="sqlite:///:memory:", warehouse="lake") as catalog:
        catalog.create_namespace("db")
        table = catalog.create_table("db.t", pa.schema({"id": pa.int64()}), "lake/t")
        table.add_files(["outside.parquet"])
        hinted(table)
    assert sql.open(tmp_path / "lake/t").ids() == [1]
    with pytest.raises(StarlingError, match=r"relative path outside the table \(outside\.parquet\)"):
        sql.open((tmp_path / "lake/t").rename(tmp_path / "moved")).ids()
