"""`read_parquet` by Dask's own reader, for object stores and for whatever else the engine cannot read exactly.

A task for each of Dask's partitions reads the needed columns, and skips the conversion to pandas where that would not
change them. Credentials stay in Dask's file system object, as in its own tasks.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

from starling._dask_compat.expressions import fusion_buckets, selected_partitions
from starling._dask_compat.frames import parquet_dataset
from starling._dask_compat.parquet_reads import (
    arrow_files,
    arrow_reads,
    dataset_version,
    fsspec_parts,
    fsspec_reader,
    read_tables,
)
from starling._frames.convert import ROW_BITS, Field, schema_of, to_arrow
from starling._frames.decline import (
    UnsupportedColumn,
    no_rule,
    require,
    unsupported_layout,
)
from starling._frames.dtypes import FLOAT64, INT64, Kind, arrow_type, can_hold_missing, kind_of, normalize_type
from starling._frames.expressions import Expr, operation_of
from starling._frames.tasks.footers import NAT, sample_nulls
from starling._frames.tasks.source_tasks import categories_to_arrow, has_provisional_fields
from starling._frames.translate.categories import TableCategories
from starling._frames.translate.column import Column, Value, table_column
from starling._frames.translate.frame import Frame
from starling._frames.translate.partitioning import range_number
from starling._frames.translate.translator import NEEDS_OPTIMIZER, TaskSource, Translator, rule
from starling._protocol.portable_functions import PortableFunction
from starling._sql.arrow_exchange import as_partition

_READ_OPTIONS: Final = {"dtype_backend", "dataset", "read", "open_file_options"}
"""The options that do not change how values are converted to pandas."""

_Calls = Callable[[list[Field]], list[tuple[Any, ...]]]


class ParquetTasks(TaskSource):
    """Parquet files that Dask's own reader reads."""


def scan_by_tasks(
    translate: Translator, origin: Expr, read: Expr, buckets: Sequence[Sequence[int]], nulls: Collection[str] | None
) -> Frame:
    """Scans a `ReadParquetFSSpec`. `nulls` has the columns with nulls, if all footers are known."""
    translate.require_unchanged("Parquet tables")
    info, parts = parquet_dataset(read), fsspec_parts(read)
    require(parts, "an empty dataset")
    categories = TableCategories(translate, origin)
    fields, schema = categories.resolve_fields(translate.fields_of(read._meta), len(parts)), info.dataset.schema
    if nulls is None:
        # pandas has not written nulls into columns that it has described as NumPy's integers.
        is_unknown = schema.pandas_metadata is None and _should_sample_nulls(read, fields, schema)
        nulls = sample_nulls(dataset_version(read), info.filesystem.open, info.dataset.files) if is_unknown else ()
    is_plain = set(read.operand("kwargs") or ()) <= _READ_OPTIONS

    def calls(needed: list[Field]) -> list[tuple[Any, ...]]:
        reader = fsspec_reader(read, _labels(needed))
        layout = _layout(needed, schema, nulls, is_plain and set(info.partition_names).isdisjoint(_labels(needed)))
        function = _read_categories if has_provisional_fields(needed) else _read_part
        return [(function, reader, part, number, layout) for number, part in enumerate(parts)]

    frame = _scan(translate, origin, read, buckets, fields, calls, nulls)
    boundaries = list(itertools.accumulate(map(len, buckets), initial=0)) if translate.is_optimized else None
    return categories.mark(frame, fields, boundaries)


@rule("ReadParquetPyarrowFS")
def _read_by_arrow(translate: Translator, expr: Expr) -> Frame:
    return scan_arrow_files(translate, expr, expr, [[number] for number in range(expr.npartitions)])


@rule("FusedParquetIO")
def _read_fused_by_arrow(translate: Translator, expr: Expr) -> Frame:
    return scan_arrow_files(translate, expr, expr.operand("_expr"), fusion_buckets(expr))


def scan_arrow_files(translate: Translator, origin: Expr, read: Expr, buckets: Sequence[Sequence[int]]) -> Frame:
    """Scans a `read_parquet` that has a file system of pyarrow."""
    require(operation_of(read) == "ReadParquetPyarrowFS", no_rule(operation_of(read)))
    translate.require_unchanged("ReadParquetPyarrowFS")
    # pyarrow would apply such a filter, and treat missing values in its own way.
    require(not translate.may_move_filter_before(read), NEEDS_OPTIMIZER)
    require(read.ndim == 2 and read.npartitions, "read_parquet of a series, or of no files")
    files, (first,) = arrow_files(read), arrow_reads(read, partitions=selected_partitions(read)[:1])
    # These partitions have other dtypes than `meta`, which follows the metadata of pandas.
    names = [*read._meta.columns, *filter(None, read._meta.index.names)]
    require(set(names) <= set(files.schema.names), "labels that are not in the files")
    example = first.to_pandas(files.schema.remove_metadata().empty_table().select(names), **first.options)
    require(example.index.names == read._meta.index.names, "the labels of these files")
    fields = translate.fields_of(example)
    is_unknown = _should_sample_nulls(read, fields, files.schema)
    nulls = sample_nulls(dataset_version(read), files.filesystem.open_input_file, files.paths) if is_unknown else ()

    def calls(needed: list[Field]) -> list[tuple[Any, ...]]:
        layout = _layout(needed, files.schema, nulls, not read.operand("arrow_to_pandas"))
        reads = arrow_reads(read, _labels(needed))
        return [(_convert_table, *item, number, layout) for number, item in enumerate(reads)]

    # Without a stored index, the labels start again in each fused partition.
    labels = None
    if example.index.names == [None]:
        is_fused = any(len(bucket) > 1 for bucket in buckets)
        labels = unsupported_layout("the labels of fused files") if is_fused else translate.unknown_layout(origin)
    return _scan(translate, origin, read, buckets, fields, calls, nulls, labels)


def _scan(
    translate: Translator,
    origin: Expr,
    read: Expr,
    buckets: Sequence[Sequence[int]],
    fields: list[Field],
    calls: _Calls,
    nulls: Collection[str],
    labels: Value | None = None,
) -> Frame:
    values: dict[str, list[Value]] = {"column": [], "index": [], "position": []}
    for i, field in enumerate(fields):
        if field.source == "column" and field.key in nulls and not can_hold_missing(field.dtype):
            if kind_of(field.dtype) is Kind.BOOLEAN or read.operand("filters"):
                values["column"].append(UnsupportedColumn(f"{field.dtype} that may have nulls", has_no_fallback=True))
                continue
            # pandas reads integers with nulls as floats, whatever Dask's meta says.
            fields[i] = field._replace(dtype=FLOAT64)
        values[field.source].append(table_column(field.name, fields[i].dtype))
    boundaries = list(itertools.accumulate(map(len, buckets), initial=0))
    number = Column(f"({fields[-1].name} / {2**ROW_BITS})", INT64, may_be_null=False)
    # A URL may have credentials, so the description has none.
    table = ParquetTasks(fields, calls, f"Parquet, which {boundaries[-1]} tasks read with Dask's file system", origin)
    index = [labels] if labels else values["index"]
    return translate.scan(
        origin, table, values["column"], index, values["position"][0], range_number(number, boundaries)
    )


def _should_sample_nulls(read: Expr, fields: list[Field], schema: pa.Schema) -> bool:
    if read.operand("_partitions") is not None:
        # The nulls of a sampled file might not be in these partitions.
        return False
    optional = {item.name for item in schema if item.nullable}
    return any(it.source == "column" and it.key in optional and not can_hold_missing(it.dtype) for it in fields)


def _labels(fields: list[Field]) -> list[str]:
    return [field.key for field in fields if field.source == "column"]


def _layout(fields: list[Field], schema: pa.Schema, nulls: Collection[str], is_plain: bool) -> tuple[Any, ...]:
    """What a task needs to build its result. It is a tuple, since stored tasks should not name a class.

    The items are the fields, their schema, the labels that are read as floats, and the stored type of each column. The
    last is None if the values must pass through pandas.
    """
    stored = dict(zip(schema.names, schema.types, strict=True))
    columns = [field for field in fields if field.source != "position"]
    floats = [it.key for it in columns if it.source == "column" and it.key in nulls and it.dtype is FLOAT64]

    def is_unchanged(field: Field) -> bool:
        if field.source != "column" or isinstance(field.dtype, pd.CategoricalDtype) or field.key not in stored:
            return False
        is_widened = field.key in floats and pa.types.is_integer(stored[field.key])
        return bool(is_widened or normalize_type(stored[field.key]) == arrow_type(field.dtype))

    is_direct = is_plain and all(map(is_unchanged, columns))
    types = {it.key: (stored[it.key], can_hold_missing(it.dtype)) for it in columns} if is_direct else None
    return fields, schema_of(fields), floats, types


@PortableFunction
def _read_part(reader: Any, part: Any, number: int, layout: tuple[Any, ...]) -> object:
    direct = layout[-1] is not None and _from_tables(read_tables(reader, part), number, layout)
    return direct or _from_pandas(reader(part), number, layout)


@PortableFunction
def _read_categories(reader: Any, part: Any, number: int, layout: tuple[Any, ...]) -> object:
    partition = _widen(reader(part), layout[2])
    return categories_to_arrow(partition, number, layout[0], partition.columns)


@PortableFunction
def _convert_table(table: Any, to_pandas: Any, options: dict[str, Any], number: int, layout: tuple[Any, ...]) -> object:
    direct = layout[-1] is not None and _from_tables([table], number, layout)
    return direct or _from_pandas(to_pandas(table, **options), number, layout)


@PortableFunction
def _from_pandas(partition: Any, number: int, layout: tuple[Any, ...]) -> object:
    fields, _, floats, _ = layout
    return to_arrow(_widen(partition, floats), number, fields, 2)


@PortableFunction
def _widen(partition: Any, floats: list[str]) -> Any:
    integers = [label for label in floats if partition[label].dtype.kind in "iu"]
    return partition.astype(dict.fromkeys(integers, float)) if integers else partition


@PortableFunction
def _from_tables(tables: list[Any], number: int, layout: tuple[Any, ...]) -> object | None:
    """None if pandas would not have these values with the expected dtypes."""
    fields, schema, _, types = layout
    arrays = []
    for field, target in zip(fields, schema.types, strict=True):
        if field.source == "position":
            arrays.append(pa.array(np.arange(sum(map(len, tables))) + (number << ROW_BITS)))
            continue
        stored, allows_nulls = types[field.key]
        if any(field.key not in it.column_names or it[field.key].type != stored for it in tables):
            return None
        values = pa.chunked_array([chunk for table in tables for chunk in table[field.key].chunks], stored)
        has_nat = pa.types.is_timestamp(stored) and pc.min(values.cast(pa.int64())).as_py() == NAT
        if has_nat or (values.null_count and not allows_nulls):
            return None
        arrays.append(values.cast(target, safe=False))
    return as_partition(pa.table(arrays, schema=schema))
