"""`read_parquet` of local files. The engine reads exactly the files that Dask has listed."""

from __future__ import annotations

import functools
import os
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.dataset
import pyarrow.parquet as pq
from fsspec.implementations.local import LocalFileSystem

from starling._dask_compat.expressions import fusion_buckets
from starling._dask_compat.frames import ArrowDatasetEngine, parquet_dataset, parquet_part_paths
from starling._frames import operators, sql
from starling._frames.column import Column, Value, cast_to, literal, require_column, table_column, try_translate
from starling._frames.convert import ROW_BITS
from starling._frames.decline import Decline, UnsupportedColumn, require
from starling._frames.dtypes import (
    FLOAT64,
    INT64,
    Dtype,
    Kind,
    arrow_type,
    can_hold_missing,
    dtypes_of,
    index_dtypes,
    is_numpy,
    labels_of,
    normalize_type,
)
from starling._frames.expressions import Expr, operation_of, options_of
from starling._frames.frame import Frame
from starling._frames.translator import FileTable, Translator, rule
from starling._sql.arrow_exchange import FILE_NUMBER_COLUMN, NumberedFiles

_FILES_MAX: Final = 2_000
"""The client reads every file's footer, so larger datasets fall back to Python tasks."""
_CACHEABLE_AGE_NS: Final = 3 * 10**9
"""The age from which a footer is cached. File systems round times by up to 2 s, so a newer file may change
unnoticed."""
_NAT: Final = -(2**63)
_FILTERS: Final = {"==": "eq", "=": "eq", "!=": "ne", "<": "lt", "<=": "le", ">": "gt", ">=": "ge"}


class _Footer(NamedTuple):
    types: dict[str, pa.DataType]
    has_nulls: dict[str, bool | None]
    """By column. None if the file has no statistics."""
    may_have_nat: set[str]
    """The timestamps that may have the minimum int64, which is NaT for pandas."""
    counts_from_zero: bool
    """True if pandas labels the rows 0, 1, 2 and so on."""


def _footer(path: str) -> _Footer:
    try:
        status = os.stat(path)
        if time.time_ns() - status.st_ctime_ns < _CACHEABLE_AGE_NS:
            return _read_footer(path)
        # Programs can set mtime, but not ctime.
        return _cached_footer(path, (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns))
    except (OSError, pa.ArrowException):
        raise Decline("a file that the client cannot read") from None


@functools.lru_cache(maxsize=2 * _FILES_MAX)
def _cached_footer(path: str, version: tuple[int, ...]) -> _Footer:
    return _read_footer(path)


def _read_footer(path: str) -> _Footer:
    metadata = pq.read_metadata(path)
    schema = metadata.schema.to_arrow_schema()
    types, has_nulls, may_have_nat = dict(zip(schema.names, schema.types, strict=True)), {}, set()
    # fastparquet leaves NaT out of its statistics.
    has_true_minimum = not (metadata.created_by or "").startswith("fastparquet")
    groups = [group for i in range(metadata.num_row_groups) if (group := metadata.row_group(i)).num_rows]
    for i, column in enumerate(metadata.schema):
        if column.physical_type == "INT96":
            types.pop(column.path, None)
        counts = [
            getattr(item.column(i).statistics, "null_count", None) for item in groups if column.max_definition_level
        ]
        has_nulls[column.path] = True if any(counts) else None if None in counts else False
        is_timestamp = isinstance(types.get(column.path), pa.TimestampType)
        if is_timestamp and not (has_true_minimum and all(_excludes_nat(item.column(i).statistics) for item in groups)):
            may_have_nat.add(column.path)
    levels = (schema.pandas_metadata or {}).get("index_columns", [])
    from_zero = all(
        isinstance(item, dict) and (item["start"], item["step"], item["name"]) == (0, 1, None) for item in levels
    )
    return _Footer(types, has_nulls, may_have_nat, from_zero)


def _excludes_nat(statistics: pq.Statistics | None) -> bool:
    return statistics is not None and bool(statistics.has_min_max and statistics.min_raw > _NAT)


class _Dataset:
    """The files of a `read_parquet`, in the order of its partitions."""

    def __init__(self, expr: Expr) -> None:
        self.info, self._is_filtered = parquet_dataset(expr), bool(expr.operand("filters"))
        parts = parquet_part_paths(expr)
        require(parts, "an empty dataset")
        self.paths = list(dict.fromkeys(parts))
        require(len(self.paths) <= _FILES_MAX, f"more than {_FILES_MAX} files")
        require(len(set(self.info.dataset.files)) == len(self.info.dataset.files), "a file that is listed twice")
        self.footers = [_footer(path) for path in self.paths]
        require(
            all(FILE_NUMBER_COLUMN not in item.types for item in self.footers), f"a column named {FILE_NUMBER_COLUMN}"
        )
        self.is_file_by_file = len(parts) == len(self.paths) == expr.npartitions

    def column(self, name: Any, dtype: Dtype) -> Value:
        require(isinstance(name, str), "a column whose name is not a string")
        has_nulls = {footer.has_nulls.get(name) for footer in self.footers}
        column = require_column(table_column(sql.identifier(name), dtype, has_nulls != {False}))
        if name in self.info.partition_names:
            require(column.kind is Kind.CATEGORY, "a partition column of this dtype")
            return self._partition_column(name, column)
        types = {normalize_type(footer.types.get(name)) for footer in self.footers}
        require(types == {arrow_type(dtype)} and column.kind is not Kind.CATEGORY, "a column that pandas converts")
        zones = {getattr(footer.types[name], "tz", None) for footer in self.footers}
        require(len(zones) == 1, "a column with different time zones")
        if self._may_have_nat(name):
            return Column(cast_to(f"nullif(arrow_cast({column.sql}, 'Int64'), {_NAT + 1} - 1)", dtype), dtype)
        if column.kind is Kind.TIMESTAMP and not (is_numpy(dtype) and arrow_type(dtype).unit != "s"):
            return replace(column, sql=cast_to(column.sql, dtype))
        if can_hold_missing(dtype) or has_nulls == {False}:
            return column
        # pandas reads integers with nulls as floats, whatever Dask's meta says.
        is_float = True in has_nulls and column.kind is Kind.INTEGER and not self._is_filtered
        if not is_float:
            return UnsupportedColumn(f"{dtype} that may have nulls", has_no_fallback=True)
        return Column(cast_to(column.sql, FLOAT64), FLOAT64)

    def _may_have_nat(self, name: str) -> bool:
        return any(name in footer.may_have_nat for footer in self.footers)

    def _partition_column(self, name: str, column: Column) -> Column:
        fragments = {fragment.path: fragment.partition_expression for fragment in self.info.dataset.get_fragments()}
        values = [pyarrow.dataset.get_partition_keys(fragments[path]).get(name) for path in self.paths]
        codes = list(column.dtype.categories.get_indexer(values))
        require(min(codes) >= 0, "a partition column with missing values")
        return replace(self._by_file(codes), dtype=column.dtype)

    def _by_file(self, numbers: Sequence[int]) -> Column:
        """A column that maps each row's file to its entry in `numbers`."""
        cases = " ".join(f"WHEN {file} THEN {number}" for file, number in enumerate(numbers))
        return Column(f"(CASE {FILE_NUMBER_COLUMN} {cases} END)", INT64, may_be_null=False)

    def index(self, meta: Any) -> list[Value]:
        if names := self.info.index_names:
            levels = zip(names, index_dtypes(meta.index), strict=True)
            return [try_translate(functools.partial(self.column, *level)) for level in levels]
        is_supported = (
            self.is_file_by_file and not self._is_filtered and all(item.counts_from_zero for item in self.footers)
        )
        return [_ROW if is_supported else UnsupportedColumn("the labels of these files")]

    def position(self) -> Value:
        return replace(_ROW, sql=f"({FILE_NUMBER_COLUMN} * {2**ROW_BITS} + {_ROW.sql})") if self.paths[1:] else _ROW

    def partition(self, buckets: Sequence[Sequence[int]]) -> Value:
        """Each row's partition number. `buckets` lists the file numbers of each partition."""
        if not self.is_file_by_file:
            return UnsupportedColumn("partitions that are not whole files", is_layout=True)
        numbers = [number for number, files in enumerate(buckets) for _ in files]
        return self._by_file(numbers)

    def condition(self, filters: Any) -> str:
        """Translates pyarrow's `filters`, which are in disjunctive normal form, to SQL."""
        require(isinstance(filters, list), "these filters")
        choices = [filters] if isinstance(filters[0][0], str) else filters
        return "(" + " OR ".join(" AND ".join(self._test(*item) for item in tests) for tests in choices) + ")"

    def _test(self, name: str, comparison: str, value: Any) -> str:
        meta = self.info.meta
        require(name in meta.columns and comparison in (*_FILTERS, "in"), "these filters")
        require(not self._may_have_nat(name), "a filter on times that may be NaT, which is a time for pyarrow")
        column = require_column(self.column(name, meta.dtypes[name]))
        if comparison == "in":
            return operators.is_in(value, column).condition
        require(column.kind is not Kind.FLOAT or (column.dtype == FLOAT64 and comparison != "!="), "these filters")
        require(not getattr(value, "nanosecond", 0), "a filter with nanoseconds, which pyarrow drops")
        test = operators.binary(_FILTERS[comparison], column, literal(value))
        if comparison == "!=":
            # Dask adds the rows with nulls to those that pyarrow would keep.
            return f"({test.condition} OR {column.sql} IS NULL)"
        return test.condition


_ROW: Final = Column("file_row_index()", INT64, may_be_null=False)


@rule("ReadParquetFSSpec")
def _read_parquet(translate: Translator, expr: Expr) -> Frame:
    return _scan(translate, expr, expr, [[number] for number in range(expr.npartitions)])


@rule("FusedIO")
def _read_fused(translate: Translator, expr: Expr) -> Frame:
    read = expr.operand("_expr")
    require(operation_of(read) == "ReadParquetFSSpec", operation_of(read))
    translate.require_unchanged("ReadParquetFSSpec")
    return _scan(translate, expr, read, fusion_buckets(expr))


def _scan(translate: Translator, origin: Expr, expr: Expr, buckets: Sequence[Sequence[int]]) -> Frame:
    options, meta = options_of(expr), expr._meta
    require(type(parquet_dataset(expr).filesystem) is LocalFileSystem, "files in an object store")
    is_supported = expr.engine is ArrowDatasetEngine and set(options["kwargs"] or ()) <= {"dtype_backend"}
    require(is_supported and options["_partitions"] is None, "read_parquet with these options")
    if options["filters"]:
        translate.require_unchanged("Parquet filters")
    dataset = _Dataset(expr)
    named = zip(labels_of(meta), dtypes_of(meta), strict=True)
    return translate.scan(
        origin,
        FileTable(NumberedFiles(dataset.paths), dataset.paths, dataset.is_file_by_file),
        [try_translate(functools.partial(dataset.column, *item)) for item in named],
        dataset.index(meta),
        dataset.position(),
        dataset.partition(buckets),
        filters=(dataset.condition(options["filters"]),) if options["filters"] else (),
    )
