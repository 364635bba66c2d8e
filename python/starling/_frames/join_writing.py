"""Runs `to_parquet` of a shuffled join on the engine. The inputs are exchanged once, into Dask's partitions, and each
task joins its partitions and streams them into their files."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa

from starling._frames.column import Column, require_column
from starling._frames.decline import require
from starling._frames.dtypes import FLOAT64, Dtype, arrow_type, labels_of, normalize_type
from starling._frames.expressions import Expr
from starling._frames.hash_check import check_hash
from starling._frames.partitioning import HASH_FUNCTION
from starling._frames.sql import Statement, names_in
from starling._frames.translator import FileTable, PythonTable, TaskTable, Translator
from starling._frames.writing import WriteTarget, file_column, temporary_folder, write_target
from starling._sql.arrow_exchange import JoinInput, write_join
from starling.errors import StarlingError

if TYPE_CHECKING:
    from starling.client import Client

_EXACT_FLOAT_MAX: Final = 2**53
_OLD_WORKERS: Final = ("the workers cannot write a join", f"workers do not know the function {HASH_FUNCTION}")
"""In the engine's error if a node is of protocol 10. The check of the hash comes first, and may run on such a node."""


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
    target, frame, meta = write_target(translate, expr), translate(expr.frame), expr.frame._meta
    partitions = translate.shuffled_joins.get(frame.origin, {})
    # Without a shuffle to save, numbering and sorting the rows costs what the engine gains elsewhere.
    require(partitions and frame.partition, "tasks write a join without a shuffle as fast as the engine")
    columns = dict(zip(labels_of(meta), frame.columns, strict=True))
    outputs = [_file_column(require_column(columns[it.name]), meta.dtypes[it.name], it.type) for it in target.schema]
    outputs += [require_column(partition).sql for partition in filter(None, [frame.partition])]
    select = f"SELECT {', '.join(f'{it} AS out{i}' for i, it in enumerate(outputs))} {frame.from_clause()}"
    shared, (statement,) = translate.ctes.statements([f"{select} {frame.order_clause()}"], partitions)

    is_local = all(statement.names[name] == 1 for name in partitions) and not statement.names.keys() & translate.tables
    require(is_local and len(shared) == len(partitions), "to_parquet of a join that needs the rows of other partitions")
    names = names_in([statement, *shared])
    require(names.isdisjoint(translate.unmatched_checks), "integers that are floats only in the partitions with a gap")
    tables = {name: table for name, table in translate.tables.items() if name in names}
    queries = {item.stored_as: item.sql for item in shared}
    inputs = {name: JoinInput(queries[name], Statement(require_column(it).sql).sql) for name, it in partitions.items()}
    return JoinWritePlan(expr, statement, inputs, tables, names, target, target.file_names(frame.npartitions))


def _file_column(column: Column, dtype: Dtype, file_type: pa.DataType) -> str:
    """Integers of an outer join are floats in the partitions with a gap, but all files have the type of the `meta`."""
    integers = column.null_indicator
    is_number = pa.types.is_signed_integer(file_type) or file_type == arrow_type(FLOAT64)
    if not (integers and is_number and normalize_type(file_type) == arrow_type(dtype)):
        return file_column(column, dtype, file_type)
    # pandas would round a larger integer, so it fails the query.
    return f"({integers} / CAST({integers} BETWEEN {-_EXACT_FLOAT_MAX} AND {_EXACT_FLOAT_MAX} AS BIGINT))"


def run_join_write(client: Client, write: JoinWritePlan, submit_tables: Callable[[set[str]], dict[str, Any]]) -> bool:
    """Returns false, without writing anything, if some workers are of an earlier release."""
    target = write.target
    try:
        check_hash(client)
        with temporary_folder(target.folder, write.names) as folder:
            files = folder, len(write.names), target.schema, target.compression
            write_join(client, write.statement.sql, write.inputs, submit_tables(write.used_names), *files)
    except StarlingError as error:
        if any(text in str(error) for text in _OLD_WORKERS):
            return False
        raise
    return True
