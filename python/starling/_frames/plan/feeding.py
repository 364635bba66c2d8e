"""Decides whether the engine may read or filter the input of steps in Python, whatever that would save."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Final

from starling._dask_compat.expressions import InternalsChanged
from starling._dask_compat.frames import csv_read, parquet_dataset
from starling._dask_compat.parquet_reads import arrow_files
from starling._dask_compat.staged_names import table_folder
from starling._frames.expressions import Expr, operation_of, walk
from starling._frames.settings import has_journal
from starling._frames.translate.rules.persisted import persisted_futures

_SELECTIONS: Final = ("Head", "Tail", "Partitions", "Loc")
"""The beginnings of the names of steps that may need only some partitions."""


def may_feed(roots: list[Expr], outputs: Iterable[str] = ()) -> bool:
    """False if the computation may change a file that it reads, since the engine reads at other times than Dask's task.

    Also false with a journal, which cannot skip the steps that take their rows from a query.

    `outputs` has the beginnings of the paths that it writes, beside those of `to_parquet`.
    """
    try:
        return not has_journal() and _leaves_inputs_alone(roots, outputs)
    except InternalsChanged:
        return False


def _leaves_inputs_alone(roots: list[Expr], outputs: Iterable[str]) -> bool:
    steps, prefixes = list(walk(roots)), list(outputs)
    for write in (step for step in steps if operation_of(step) == "ToParquet"):
        if write.operand("append"):
            return False
        prefixes.append(os.path.join(table_folder(write.operand("path")), ""))
    sources = [step for step in steps if not step.dependencies()]
    if not all(map(_is_known_source, sources)):
        return False
    written = tuple(map(_real_prefix, prefixes))
    for source in sources if written else ():
        if any(os.path.realpath(path).startswith(written) for path in _paths_of(source)):
            return False
    return True


def may_feed_filters(roots: list[Expr]) -> bool:
    """A query filters all partitions, so it is wasted on a computation that selects some."""
    return not any(operation_of(step).startswith(_SELECTIONS) for step in walk(roots)) and may_feed(roots)


def _real_prefix(prefix: str) -> str:
    folder, name = os.path.split(prefix)
    return os.path.join(os.path.realpath(folder), name)


def _is_known_source(source: Expr) -> bool:
    """False for tasks of the program, which may read or write any file."""
    operation = operation_of(source)
    if operation == "FromMapProjectable":
        return csv_read(source) is not None
    if operation == "_DelayedExpr":
        return all(hasattr(node, "value") for node in source.obj.dask.values())
    is_read = operation in ("ReadParquetFSSpec", "ReadParquetPyarrowFS")
    return is_read or operation in ("FromPandas", "FromPandasDivisions") or bool(persisted_futures(source))


def _paths_of(source: Expr) -> list[str]:
    operation = operation_of(source)
    if operation == "ReadParquetFSSpec":
        return list(parquet_dataset(source).dataset.files)
    if operation == "ReadParquetPyarrowFS":
        return arrow_files(source).paths
    read = csv_read(source) if operation == "FromMapProjectable" else None
    return [block.file.path for block in read.blocks if block.is_first] if read else []
