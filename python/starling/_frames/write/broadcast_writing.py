"""Runs `to_parquet` of broadcast joins on the engine. The small inputs are stored once, and a query for each partition
of the large input joins its files with them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from starling._dask_compat.expressions import fusion_buckets
from starling._frames.decline import Decline, require
from starling._frames.expressions import Expr, operation_of, walk
from starling._frames.translate.hash_check import check_hash
from starling._frames.translate.sql import Statement, names_in
from starling._frames.translate.translator import FileTable, Translator
from starling._frames.write.join_writing import JoinWritePlan
from starling._frames.write.writing import (
    file_select,
    require_fixed_dtypes,
    select_files,
    temporary_folder,
    write_files,
    write_target,
)
from starling._sql.arrow_exchange import NumberedFiles, Partitions, store_rows

if TYPE_CHECKING:
    from starling.client import Client


@dataclass(frozen=True)
class BroadcastWritePlan(JoinWritePlan):
    """`statement` is the query for one partition, and `inputs` is empty."""

    small_inputs: list[Statement]
    large_table: str
    buckets: list[list[int]]
    """The numbers of the large table's files in each partition."""


def plan_broadcast_write(translate: Translator, expr: Expr) -> BroadcastWritePlan:
    """Declines unless the engine can write the same files as the tasks of this optimized `ToParquet`."""
    target, frame = write_target(translate, expr), translate(expr.frame)
    origin, small = frame.origin, []
    while origin in translate.broadcast_joins:
        origin, relation = translate.broadcast_joins[origin]
        small.append(relation)
    select = f"{file_select(frame, expr.frame._meta, target)} {frame.order_clause()}"
    shared, (statement,) = translate.ctes.statements([select], small)
    scans = [name for name in statement.names if name in translate.tables]
    is_local = len(scans) == statement.names[scans[0]] == 1 if scans else False
    is_local = is_local and translate.sources.get(scans[0]) == origin and {it.stored_as for it in shared} <= set(small)
    require(is_local, "to_parquet of a join that needs the rows of other partitions")
    table = translate.tables[scans[0]]
    if not (isinstance(table, FileTable) and isinstance(table.source, NumberedFiles) and table.is_file_by_file):
        raise Decline("tasks write a broadcast join of partitions that they read")
    names = names_in([statement, *shared])
    require_fixed_dtypes(translate, names)
    read = next(item for item in walk([expr]) if item._name == origin)
    is_fused = operation_of(read) == "FusedIO"
    buckets = list(map(list, fusion_buckets(read))) if is_fused else [[i] for i in range(len(table.paths))]
    require(len(buckets) == frame.npartitions == expr.frame.npartitions, "the partitions of this merge")
    tables = {name: item for name, item in translate.tables.items() if name in names}
    file_names = target.file_names(len(buckets))
    return BroadcastWritePlan(expr, statement, {}, tables, names, target, file_names, shared, scans[0], buckets)


def run_broadcast_write(
    client: Client, write: BroadcastWritePlan, submit_tables: Callable[[set[str]], dict[str, Any]]
) -> None:
    check_hash(client, (item.sql for item in (write.statement, *write.small_inputs)))
    tables = submit_tables(write.used_names)

    def tables_of(statement: Statement) -> dict[str, Any]:
        return {name: table for name, table in tables.items() if name in statement.names}

    for statement in write.small_inputs:
        rows = store_rows(client, statement.sql, tables_of(statement))
        tables[str(statement.stored_as)] = Partitions(rows, rows.schema)
    sql, inputs, files = write.statement.sql, tables_of(write.statement), tables[write.large_table]
    queries = ((sql, inputs | {write.large_table: select_files(files, bucket)}) for bucket in write.buckets)
    with temporary_folder(write.target.folder, write.names) as folder:
        for _, error in write_files(client, write.target, folder, queries):
            if error:
                raise error
