"""The translation of each class of Dask's expressions. Importing a module registers its rules."""

from starling._frames.translate.rules import (
    aggregates,
    categoricals,
    concat,
    csv,
    joins,
    ordering,
    parquet,
    parquet_tasks,
    persisted,
    pivot,
    python_calls,
    query_strings,
    reductions,
    resample,
    rowwise,
    value_counts,
)

__all__ = [
    "aggregates",
    "categoricals",
    "concat",
    "csv",
    "joins",
    "ordering",
    "parquet",
    "parquet_tasks",
    "persisted",
    "pivot",
    "python_calls",
    "query_strings",
    "reductions",
    "resample",
    "rowwise",
    "value_counts",
]
