"""The translation of each class of Dask's expressions. Importing a module registers its rules."""

from starling._frames.rules import (
    aggregates,
    categoricals,
    csv,
    joins,
    ordering,
    parquet,
    parquet_tasks,
    persisted,
    pivot,
    reductions,
    resample,
    rowwise,
    value_counts,
)

__all__ = [
    "aggregates",
    "categoricals",
    "csv",
    "joins",
    "ordering",
    "parquet",
    "parquet_tasks",
    "persisted",
    "pivot",
    "reductions",
    "resample",
    "rowwise",
    "value_counts",
]
