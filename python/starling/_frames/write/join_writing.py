"""Runs `to_parquet` of a shuffled join on the engine. The inputs are exchanged once, into Dask's partitions, and each
task joins its partitions and streams them into their files."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeAlias

from starling._frames.decline import Decline, require
from starling._frames.expressions import Expr
from starling._frames.translate.column import require_column
from starling._frames.translate.hash_check import check_hash
from starling._frames.translate.sql import Statement, names_in
from starling._frames.translate.translator import FileTable, PythonTable, TaskSource, Translator
from starling._frames.write.file_columns import require_fixed_dtypes, select_file_columns
from starling._frames.write.writing import ParquetDestination, temporary_folder, write_target
from starling._sql.arrow_exchange import JoinInput, Partitions, TemporaryTable, write_join

if TYPE_CHECKING:
    from starling.client import Client

SubmitTables: TypeAlias = Callable[[set[str]], dict[str, TemporaryTable]]
"""Takes the generated names in some SQL, submits the tasks for the tables among them, and returns those tables."""


@dataclass(frozen=True)
class JoinWritePlan:
    """A `to_parquet` of the rows of a join, with one file for each of Dask's partitions."""

    expr: Expr
    statement: Statement
    """The query for the rows of any set of partitions. Its last column is each row's partition."""
    inputs: dict[str, JoinInput]
    """The sides of the join, by the names under which `statement` reads them."""
    tables: dict[str, FileTable | TaskSource | PythonTable]
    """The sources that the queries read."""
    used_names: set[str]
    """The generated names in all queries."""
    target: ParquetDestination
    file_names: list[str]


def plan_join_write(translate: Translator, expr: Expr) -> JoinWritePlan:
    """Declines unless the engine can write the same files as the tasks of this optimized `ToParquet`."""
    target = write_target(translate, expr)
    frame = translate(expr.frame)
    partition_by_side = translate.shuffled_joins.get(frame.origin, {})
    if not (partition_by_side and frame.partition):
        raise Decline("the partitions of this merge")
    select = select_file_columns(frame, expr.frame._meta, target.schema, require_column(frame.partition).sql)
    ordered_select = f"{select} {frame.order_clause()}"
    side_statements, (statement,) = translate.ctes.statements([ordered_select], materialized=partition_by_side)

    # A task has only its own partitions of the two sides. Any other input of the query would need more than that.
    reads_each_side_once = all(statement.names[side] == 1 for side in partition_by_side)
    reads_sources = any(name in translate.tables for name in statement.names)
    stores_only_sides = len(side_statements) == len(partition_by_side)
    require(
        reads_each_side_once and not reads_sources and stores_only_sides,
        "to_parquet of a join that needs the rows of other partitions",
    )
    used_names = names_in([statement, *side_statements])
    require_fixed_dtypes(translate, used_names)

    sql_by_side = {side.stored_as: side.sql for side in side_statements}
    inputs = {}
    for side, partition in partition_by_side.items():
        # `Statement.sql` decodes the string literals in the expression.
        partition_sql = Statement(require_column(partition).sql).sql
        inputs[side] = JoinInput(sql_by_side[side], partition_sql)
    tables = {name: table for name, table in translate.tables.items() if name in used_names}
    file_names = target.make_file_names(frame.npartitions)
    return JoinWritePlan(expr, statement, inputs, tables, used_names, target, file_names)


def run_join_write(client: Client, write: JoinWritePlan, submit_tables: SubmitTables) -> None:
    target = write.target
    check_hash(client, (side.partition for side in write.inputs.values()))
    with temporary_folder(target, write.file_names) as folder:
        tables = submit_tables(write.used_names)
        # No other query follows, so the workers may free each partition once it is read.
        for table in tables.values():
            if isinstance(table, Partitions):
                table.release = True
        write_join(
            client,
            write.statement.sql,
            write.inputs,
            tables,
            folder,
            count=len(write.file_names),
            schema=target.schema,
            compression=target.compression,
        )
