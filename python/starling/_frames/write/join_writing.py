"""Runs `to_parquet` of a shuffled join on the engine. The inputs are exchanged once, into Dask's partitions, and each
task joins its partitions and streams them into their files."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from starling._frames.decline import Decline, require
from starling._frames.expressions import Expr
from starling._frames.translate.column import require_column
from starling._frames.translate.hash_check import check_hash
from starling._frames.translate.sql import Statement, names_in
from starling._frames.translate.translator import FileTable, PythonTable, TaskTable, Translator
from starling._frames.write.writing import (
    WriteTarget,
    file_select,
    require_fixed_dtypes,
    temporary_folder,
    write_target,
)
from starling._sql.arrow_exchange import JoinInput, Partitions, write_join

if TYPE_CHECKING:
    from starling.client import Client


@dataclass(frozen=True)
class JoinWritePlan:
    expr: Expr
    statement: Statement
    """The query for the rows of any set of partitions. Its last column is their partition."""
    inputs: dict[str, JoinInput]
    tables: dict[str, FileTable | TaskTable | PythonTable]
    used_names: set[str]
    """The generated names in all queries."""
    target: WriteTarget
    names: list[str]


def plan_join_write(translate: Translator, expr: Expr) -> JoinWritePlan:
    """Declines unless the engine can write the same files as the tasks of this optimized `ToParquet`."""
    target, frame = write_target(translate, expr), translate(expr.frame)
    partitions = translate.shuffled_joins.get(frame.origin, {})
    if not (partitions and frame.partition):
        raise Decline("the partitions of this merge")
    select = file_select(frame, expr.frame._meta, target, require_column(frame.partition).sql)
    shared, (statement,) = translate.ctes.statements([f"{select} {frame.order_clause()}"], partitions)

    is_local = all(statement.names[name] == 1 for name in partitions) and not statement.names.keys() & translate.tables
    require(is_local and len(shared) == len(partitions), "to_parquet of a join that needs the rows of other partitions")
    names = names_in([statement, *shared])
    require_fixed_dtypes(translate, names)
    tables = {name: table for name, table in translate.tables.items() if name in names}
    queries = {item.stored_as: item.sql for item in shared}
    inputs = {name: JoinInput(queries[name], Statement(require_column(it).sql).sql) for name, it in partitions.items()}
    return JoinWritePlan(expr, statement, inputs, tables, names, target, target.file_names(frame.npartitions))


def run_join_write(client: Client, write: JoinWritePlan, submit_tables: Callable[[set[str]], dict[str, Any]]) -> None:
    target = write.target
    check_hash(client, (item.partition for item in write.inputs.values()))
    with temporary_folder(target.folder, write.names) as folder:
        tables = submit_tables(write.used_names)
        for table in tables.values():
            if isinstance(table, Partitions):
                table.release = True
        files = folder, len(write.names), target.schema, target.compression
        write_join(client, write.statement.sql, write.inputs, tables, *files)
