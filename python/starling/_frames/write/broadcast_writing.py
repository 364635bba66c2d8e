"""Runs `to_parquet` of broadcast joins on the engine. The small inputs are stored once, and a query for each partition
of the large input joins its files with them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from starling._dask_compat.expressions import fusion_buckets
from starling._frames.decline import Decline, require
from starling._frames.expressions import Expr, operation_of
from starling._frames.translate.hash_check import check_hash
from starling._frames.translate.sql import Statement, names_in
from starling._frames.translate.translator import FileTable, Translator
from starling._frames.write.file_columns import require_fixed_dtypes, select_file_columns
from starling._frames.write.join_writing import JoinWritePlan, SubmitTables
from starling._frames.write.writing import (
    FileQuery,
    find_expr,
    find_only_scan,
    select_files,
    temporary_folder,
    write_files,
    write_target,
)
from starling._sql.arrow_exchange import ParquetFiles, Partitions, TemporaryTable, store_rows

if TYPE_CHECKING:
    from starling.client import Client


@dataclass(frozen=True)
class BroadcastWritePlan(JoinWritePlan):
    """A `to_parquet` of a broadcast join. Its `statement` is the query for one partition, and `inputs` is empty."""

    small_inputs: list[Statement]
    """The queries whose rows are stored before any file is written."""
    large_table: str
    buckets: list[list[int]]
    """For each partition, the numbers of its files in the large table."""


def plan_broadcast_write(translate: Translator, expr: Expr) -> BroadcastWritePlan:
    """Declines unless the engine can write the same files as the tasks of this optimized `ToParquet`."""
    target = write_target(translate, expr)
    frame = translate(expr.frame)

    # The large input of a broadcast join may be another one. The chain ends at the expression that reads the files.
    read_name = frame.origin
    small_ctes = []
    while read_name in translate.broadcast_joins:
        read_name, small_cte = translate.broadcast_joins[read_name]
        small_ctes.append(small_cte)

    select = select_file_columns(frame, expr.frame._meta, target.schema)
    ordered_select = f"{select} {frame.order_clause()}"
    small_inputs, (statement,) = translate.ctes.statements([ordered_select], materialized=small_ctes)
    large_table = find_only_scan(translate, statement)
    stores_only_small_inputs = all(stored.stored_as in small_ctes for stored in small_inputs)
    if large_table is None or translate.sources.get(large_table) != read_name or not stores_only_small_inputs:
        raise Decline("to_parquet of a join that needs the rows of other partitions")

    table = translate.tables[large_table]
    if not (isinstance(table, FileTable) and isinstance(table.source, ParquetFiles) and table.is_file_by_file):
        raise Decline("tasks write a broadcast join of partitions that they read")
    used_names = names_in([statement, *small_inputs])
    require_fixed_dtypes(translate, used_names)

    buckets = _group_files(find_expr(expr, read_name), len(table.paths))
    require(len(buckets) == frame.npartitions == expr.frame.npartitions, "the partitions of this merge")
    return BroadcastWritePlan(
        expr=expr,
        statement=statement,
        inputs={},
        tables={name: source for name, source in translate.tables.items() if name in used_names},
        used_names=used_names,
        target=target,
        file_names=target.make_file_names(len(buckets)),
        small_inputs=small_inputs,
        large_table=large_table,
        buckets=buckets,
    )


def _group_files(read: Expr, file_count: int) -> list[list[int]]:
    """Returns the numbers of the files in each partition of an optimized read."""
    if operation_of(read) == "FusedIO":
        return [list(bucket) for bucket in fusion_buckets(read)]
    return [[number] for number in range(file_count)]


def run_broadcast_write(client: Client, write: BroadcastWritePlan, submit_tables: SubmitTables) -> None:
    check_hash(client, (statement.sql for statement in (write.statement, *write.small_inputs)))
    tables = submit_tables(write.used_names)
    for statement in write.small_inputs:
        rows = store_rows(client, statement.sql, _tables_read_by(statement, tables))
        tables[str(statement.stored_as)] = Partitions(rows, rows.schema)

    queries = _make_file_queries(write, tables)
    with temporary_folder(write.target, write.file_names) as folder:
        for outcome in write_files(client, write.target, folder, queries):
            if outcome.error:
                raise outcome.error


def _make_file_queries(write: BroadcastWritePlan, tables: dict[str, TemporaryTable]) -> Iterator[FileQuery]:
    """Yields the same SQL for each partition, with the large table narrowed to that partition's files."""
    sql = write.statement.sql
    inputs = _tables_read_by(write.statement, tables)
    all_files = tables[write.large_table]
    assert isinstance(all_files, ParquetFiles)
    for bucket in write.buckets:
        partition_files = select_files(all_files, bucket)
        yield FileQuery(sql, {**inputs, write.large_table: partition_files})


def _tables_read_by(statement: Statement, tables: dict[str, TemporaryTable]) -> dict[str, TemporaryTable]:
    return {name: table for name, table in tables.items() if name in statement.names}
