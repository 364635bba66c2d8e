"""Chooses the schema of the Parquet files that the engine writes, and builds the `SELECT` of their columns.

Each function raises `Decline` if the files would differ from those of Dask's tasks.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import pandas as pd
import pyarrow as pa

from starling._frames.decline import Code, Decline, Reason, require
from starling._frames.dtypes import FLOAT64, Dtype, Kind, arrow_type, labels_of, normalize_type, same_dtype
from starling._frames.translate.column import Column, require_column
from starling._frames.translate.frame import Frame
from starling._frames.translate.translator import Translator

_UNSUPPORTED_SCHEMA: Final = Reason("to_parquet with this schema", Code.WRITE_SCHEMA)
_EXACT_FLOAT_MAX: Final = 2**53
"""A `float64` holds every integer up to this magnitude exactly."""


def make_file_schema(meta: pd.DataFrame, schema: pa.Schema | None, index_columns: list[str]) -> pa.Schema:
    """Returns the `schema` of a `to_parquet` with the metadata from which pandas restores the dtypes and the index."""
    if not isinstance(schema, pa.Schema) or len(schema) == 0:
        raise Decline(_UNSUPPORTED_SCHEMA)
    require(sorted(schema.names) == sorted(labels_of(meta)), _UNSUPPORTED_SCHEMA)
    require(all(field.nullable for field in schema), _UNSUPPORTED_SCHEMA)
    try:
        example = meta.set_index(index_columns) if index_columns else meta
        return pa.Table.from_pandas(example, schema, preserve_index=bool(index_columns)).schema
    except (pa.ArrowException, KeyError, ValueError):
        raise Decline(_UNSUPPORTED_SCHEMA) from None


def select_file_columns(frame: Frame, meta: pd.DataFrame, schema: pa.Schema, *extra_outputs: str) -> str:
    """Returns a `SELECT` of the schema's columns and then the `extra_outputs`, without an `ORDER BY`."""
    columns = dict(zip(labels_of(meta), frame.columns, strict=True))
    outputs = []
    for field in schema:
        column = require_column(columns[field.name])
        outputs.append(_convert_column(column, meta.dtypes[field.name], field.type))
    outputs += extra_outputs
    aliased = [f"{sql} AS out{position}" for position, sql in enumerate(outputs)]
    return f"SELECT {', '.join(aliased)} {frame.from_clause()}"


def _convert_column(column: Column, meta_dtype: Dtype, file_type: pa.DataType) -> str:
    """Returns the SQL for a column's values as they are written to a file."""
    normalized_type = normalize_type(file_type)

    # After an outer join, pandas turns integers into floats in the partitions that have an unmatched row. Dask still
    # writes all files with the type in its `meta`. The null indicator of such a column is the original integers.
    integers = column.null_indicator
    is_number = pa.types.is_signed_integer(file_type) or file_type == arrow_type(FLOAT64)
    if integers and is_number and normalized_type == arrow_type(meta_dtype):
        # pandas would round an integer that a float cannot hold. The query fails instead, with a division by zero.
        is_exact = f"{integers} BETWEEN {-_EXACT_FLOAT_MAX} AND {_EXACT_FLOAT_MAX}"
        return f"({integers} / CAST({is_exact} AS BIGINT))"

    unsupported = f"writing {column.dtype} as {file_type}"
    require(normalized_type == arrow_type(column.dtype), unsupported)
    # Parquet has no timestamps in seconds.
    require(normalized_type != pa.timestamp("s"), unsupported)
    require(column.kind is not Kind.CATEGORY and same_dtype(column.dtype, meta_dtype), unsupported)
    if column.kind is Kind.TIMESTAMP:
        # A cast to the file's type would interpret naive timestamps as local time.
        return f"arrow_cast({column.sql}, 'Int64')"
    return column.without_nan


def require_fixed_dtypes(translate: Translator, used_names: Collection[str]) -> None:
    """Declines if SQL with these generated names depends on an assumed dtype. Other plans run a query that checks the
    assumption, but a write does not."""
    require(
        translate.unmatched_checks.keys().isdisjoint(used_names),
        "to_parquet of integers that are floats only in the partitions with a gap or NaT",
    )
    require(
        translate.category_checks.keys().isdisjoint(used_names),
        Reason("to_parquet that depends on unknown categories", Code.UNKNOWN_CATEGORIES),
    )
