"""Delta Lake tables written by `deltalake`. Features that it can only read are written by hand, and its result is the
reference."""

from __future__ import annotations

import json
import os
import random
import shutil
import struct
import zlib

import pyarrow as pa
import pytest
from deltalake import DeltaTable, QueryBuilder, WriterProperties, write_deltalake
from lake_rows import check_random_filters, make_rows
from pyroaring import BitMap64
from sql_session import by_id

from starling import StarlingError

pytestmark = pytest.mark.full_program


def read_with_deltalake(path):
    return pa.table(QueryBuilder().register("t", DeltaTable(path)).execute("SELECT * FROM t").read_all())


def commits(path):
    return sorted((path / "_delta_log").glob("*.json"))


def actions(path, kind):
    lines = [json.loads(line) for file in commits(path) for line in file.read_text().splitlines()]
    return [line[kind] for line in lines if kind in line]


def commit(path, *lines):
    (path / f"_delta_log/{len(commits(path)):020}.json").write_text("\n".join(map(json.dumps, lines)))


def protocol(feature):
    features = {"readerFeatures": [feature], "writerFeatures": [feature]}
    return {"protocol": {"minReaderVersion": 3, "minWriterVersion": 7, **features}}


@pytest.mark.parametrize("keys", [None, ["town"], ["day", "small", "is_new"], ["instant", "price"]], ids=str)
def test_deleted_and_replaced_rows_are_gone(sql, tmp_path, keys):
    path = tmp_path / "a table"
    for start in 0, 4, 8:
        write_deltalake(path, make_rows(range(start, start + 4)), partition_by=keys, mode="append")
    DeltaTable(path).delete("id = 5")
    DeltaTable(path).create_checkpoint()
    DeltaTable(path).update({"id": "id + 100"}, predicate="id = 9")
    rows = make_rows(range(12))
    rows = rows.set_column(1, "id", [[109 if n == 9 else n for n in range(12)]]).filter([n != 5 for n in range(12)])
    assert sql.open(path).rows() == by_id(rows)
    assert list(sql.rows()[0]) == rows.column_names
    assert sql.row("SELECT count(*), count(town), max(small) FROM t") == (11, 10, 1)
    assert sql.files_read("id = 1") == sql.files_read("town = 'New York' AND small = -1") == 1
    check_random_filters(sql, rows, str(keys))


def test_earlier_versions_have_their_rows_and_columns(sql, tmp_path):
    write_deltalake(tmp_path, pa.table({"id": [1]}))
    write_deltalake(tmp_path, pa.table({"id": [2], "note": ["x"]}), mode="append", schema_mode="merge")
    DeltaTable(tmp_path).delete()
    for day, file in enumerate(commits(tmp_path)):
        os.utime(file, (day * 86_400 + 1,) * 2)
    assert sql.create(tmp_path).rows() == []
    assert sql.create(tmp_path, "DELTA", rest="OPTIONS (version 0)").rows() == [{"id": 1}]
    sql.create(tmp_path, "DELTA", rest="OPTIONS (timestamp '1970-01-02 12:00:00')")
    assert sql.rows() == [{"id": 1, "note": None}, {"id": 2, "note": "x"}]
    assert sql.create(tmp_path, columns="(id TEXT)", rest="OPTIONS (version 1)").ids() == ["1", "2"]
    wrong = {"version 9": "the latest is 2", "timestamp 'x'": "not a timestamp", "verison 1": "the options are version"}
    for option, message in wrong.items():
        with pytest.raises(StarlingError, match=message):
            sql.create(tmp_path, rest=f"OPTIONS ({option})")


def test_deletion_vectors_hide_rows_from_every_kind_of_scan(sql, tmp_path):
    count, groups = (
        6_000,
        WriterProperties(max_row_group_size=1_000, data_page_row_count_limit=100, write_batch_size=100),
    )
    write_deltalake(tmp_path, pa.table({"id": range(count)}), writer_properties=groups)
    deleted = {0, count - 1, *range(1_000, 2_000), *random.Random(1).sample(range(count), 2_000)}
    body = struct.pack("<I", 1681511377) + BitMap64(deleted).serialize()
    # Twenty zeros are the Z85 encoding of this UUID.
    file = tmp_path / "deletion_vector_00000000-0000-0000-0000-000000000000.bin"
    file.write_bytes(struct.pack(">BI", 1, len(body)) + body + struct.pack(">I", zlib.crc32(body)))
    vector = {"storageType": "u", "pathOrInlineDv": "0" * 20, "offset": 1}
    vector |= {"sizeInBytes": len(body), "cardinality": len(deleted)}
    [add] = actions(tmp_path, "add")
    remove = {"path": add["path"], "dataChange": True}
    commit(tmp_path, protocol("deletionVectors"), {"remove": remove}, {"add": {**add, "deletionVector": vector}})
    remaining = sorted(set(range(count)) - deleted)
    assert sorted(read_with_deltalake(tmp_path)["id"].to_pylist()) == remaining

    sql.open(tmp_path)
    for split_from in 1, 10 << 20:
        sql.rows(f"SET datafusion.optimizer.repartition_file_min_size = {split_from}")
        assert sql.ids() == remaining
        assert sql.ids("id BETWEEN 950 AND 3210") == [n for n in remaining if 950 <= n <= 3210]
        assert sql.row("SELECT count(*) FROM t") == (len(remaining),)
        assert sql.row("SELECT min(id), max(id) FROM t") == (remaining[0], remaining[-1])
        assert [row["id"] for row in sql.rows("SELECT id FROM t ORDER BY id DESC LIMIT 900")] == remaining[:-901:-1]
        assert len({row["id"] for row in sql.rows("SELECT id FROM t LIMIT 900")} - deleted) == 900
        assert sql.row("SELECT count(*) FROM t a JOIN t b USING (id) WHERE a.id < 99") == (
            sum(n < 99 for n in remaining),
        )
    assert sql.files_read() == 1
    in_client = "WITH RECURSIVE r AS (SELECT id FROM t UNION ALL SELECT id FROM r WHERE id < 0) SELECT sum(id) FROM r"
    assert sql.row(in_client) == (sum(remaining),)


@pytest.mark.parametrize("mode", ["name", "id"])
def test_renamed_columns_keep_their_values(sql, tmp_path, mode):
    rows = pa.table({"id": [1, 2], "a": [10, 20], "b": [30, 40], "k": ["x", "y"], "s": [{"old": 1}, None]})
    write_deltalake(tmp_path, rows, partition_by="k", configuration={"delta.columnMapping.mode": mode})
    [metadata] = actions(tmp_path, "metaData")
    schema = json.loads(metadata["schemaString"])
    for field in schema["fields"]:
        field["name"] = {"a": "b", "b": "a"}.get(field["name"], field["name"])
    commit(tmp_path, {"metaData": {**metadata, "schemaString": json.dumps(schema).replace('"old"', '"new"')}})
    assert sql.open(tmp_path).rows() == by_id(read_with_deltalake(tmp_path))
    assert sql.ids("a = 30 AND s.new = 1 AND k = 'x'") == [1]


def test_an_unknown_feature_is_rejected_by_name(sql, tmp_path):
    write_deltalake(tmp_path, pa.table({"id": [1]}))
    with pytest.raises(StarlingError, match="read-only"):
        sql.open(tmp_path).rows("INSERT INTO t VALUES (2)")
    commit(tmp_path, protocol("futureFeature"))
    with pytest.raises(StarlingError, match=r"Delta Lake table .*futureFeature"):
        sql.open(tmp_path).rows()


@pytest.mark.parametrize("part", ["", "t/k=a", "t/k=*/*.parquet", "t/*/*.parquet", "**/*.parquet"])
def test_the_files_are_not_read_without_their_log(sql, tmp_path, part):
    write_deltalake(tmp_path / "t", pa.table({"id": [1], "k": ["a"]}), partition_by="k")
    for make in sql.open, sql.create:
        with pytest.raises(StarlingError, match=f"Delta Lake table {tmp_path}/t/,"):
            make(tmp_path / part)


@pytest.mark.parametrize("name", ["table", "x.parquet", "env=prod"])
def test_a_table_with_random_directories_is_neither_globbed_nor_written(sql, tmp_path, name):
    write_deltalake(tmp_path / name, pa.table({"id": [1]}), configuration={"delta.columnMapping.mode": "name"})
    with pytest.raises(StarlingError, match="Delta Lake table"):
        sql.open(tmp_path / name / "**/*.parquet")
    with pytest.raises(StarlingError, match="read-only"):
        sql.rows(f"COPY (SELECT 2 AS id) TO '{tmp_path / name}/' STORED AS PARQUET OPTIONS (existing_files append)")


def test_an_empty_partition_value_is_null(sql, tmp_path):
    write_deltalake(tmp_path, pa.table({"id": [1, 2], "k": ["", "a"]}), partition_by="k")
    assert sql.open(tmp_path).ids("k IS NULL") == [1]


def test_a_file_with_another_size_than_in_the_log_is_rejected(sql, tmp_path):
    write_deltalake(tmp_path, pa.table({"id": [1]}))
    [file] = tmp_path.glob("*.parquet")
    file.write_bytes(file.read_bytes()[:100])
    with pytest.raises(StarlingError, match="has 100 bytes, but the log says"):
        sql.open(tmp_path).rows()


def test_a_table_that_was_created_again_has_no_old_checkpoint(sql, tmp_path):
    write_deltalake(tmp_path / "t", pa.table({"id": [1]}))
    DeltaTable(tmp_path / "t").create_checkpoint()
    assert sql.open(tmp_path / "t").ids() == [1]
    shutil.rmtree(tmp_path / "t")
    write_deltalake(tmp_path / "t", pa.table({"id": [9]}))
    assert sql.open(tmp_path / "t").ids() == [9]
