"""Estimates from a sample which share of the rows of local Parquet files passes a filter.

Only `==` and `isin` count. The sample is a few runs of consecutive rows, which say nothing about a range of sorted
values.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from fsspec.implementations.local import LocalFileSystem

from starling._core.journal_hooks import PlanVersion, has_plan
from starling._dask_compat.expressions import Elemwise
from starling._dask_compat.frames import parquet_dataset
from starling._frames.expressions import Expr, is_expr, operation_of

_SAMPLE_ROWS: Final = 2048
_BUFFER_BYTES: Final = 2**16


def estimate_selectivity(expr: Expr) -> float:
    """An estimated upper bound, between 0 and 1, for row-wise steps over one `read_parquet`. It is 1 for all else."""
    shares = [1.0]
    while (operation_of(expr) == "Filter" or isinstance(expr, Elemwise)) and expr.dependencies():
        if operation_of(expr) == "Filter":
            shares += (_sample_share(*test) for test in _equality_tests(expr.predicate))
        expr = expr.dependencies()[0]
    return min(shares) if operation_of(_unfused(expr)) == "ReadParquetFSSpec" else 1.0


def _unfused(expr: Expr) -> Expr:
    return expr.operand("_expr") if operation_of(expr) == "FusedIO" and has_plan(PlanVersion.V1) else expr


def _equality_tests(predicate: Expr) -> Iterator[tuple[Expr, Any]]:
    """The series and its accepted values, for each such term of a conjunction."""
    operation = operation_of(predicate)
    # Dask repartitions a mask when it fuses the files of its frame.
    if operation == "And" or (operation == "Repartition" and has_plan(PlanVersion.V1)):
        for term in predicate.dependencies():
            yield from _equality_tests(term)
    elif operation == "EQ" and is_expr(predicate.left) and not is_expr(predicate.right):
        yield predicate.left, [predicate.right]
    elif operation == "Isin" and operation_of(values := predicate.operand("values")) == "_DelayedExpr":
        nodes = list(values.obj.dask.values())
        if len(nodes) == 1 and hasattr(nodes[0], "value"):
            yield predicate.frame, nodes[0].value


def _sample_share(series: Expr, values: Any) -> float:
    read = series
    while operation_of(read) in ("Projection", "Filter"):
        read = read.frame
    read = _unfused(read)
    if operation_of(read) != "ReadParquetFSSpec" or read.operand("filters") or series.ndim != 1:
        return 1.0
    if type((info := parquet_dataset(read)).filesystem) is not LocalFileSystem:
        return 1.0
    try:
        sample = pd.concat(_sample(info.dataset.files, series._meta.name))
        # `isin` would not parse a string as a time, as `==` does.
        matches = sample == values[0] if isinstance(values, list) and len(values) == 1 else sample.isin(values)
        return float(matches.mean())
    except (OSError, pa.ArrowException, LookupError, TypeError, ValueError):
        return 1.0


def _sample(paths: list[str], name: str) -> Iterator[pd.Series]:
    """Rows of the first, the middle and the last row group."""
    for halves in range(3):
        with pq.ParquetFile(paths[(len(paths) - 1) * halves // 2], buffer_size=_BUFFER_BYTES, pre_buffer=False) as file:
            groups = [(file.num_row_groups - 1) * halves // 2]
            if batch := next(file.iter_batches(_SAMPLE_ROWS, groups, [name], use_threads=False), None):
                yield batch.column(name).to_pandas()
