"""`read_parquet`. The engine reads exactly the local files that Dask has listed, and `parquet_tasks` all others."""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

import pyarrow.dataset
from fsspec.implementations.local import LocalFileSystem

from starling._dask_compat.expressions import fusion_buckets
from starling._dask_compat.frames import ArrowDatasetEngine, parquet_dataset, parquet_part_paths
from starling._frames.convert import ROW_BITS
from starling._frames.decline import (
    UNKNOWN_CATEGORIES,
    Decline,
    UnsupportedColumn,
    require,
)
from starling._frames.dtypes import (
    FLOAT64,
    INT64,
    Dtype,
    Kind,
    arrow_type,
    can_hold_missing,
    dtypes_of,
    has_unknown_categories,
    index_dtypes,
    is_numpy,
    labels_of,
    normalize_type,
)
from starling._frames.expressions import Expr, operation_of, options_of
from starling._frames.tasks.footers import NAT, read_footers
from starling._frames.translate import failures, operators, sql
from starling._frames.translate.column import (
    Column,
    Value,
    cast_to,
    literal,
    require_column,
    table_column,
    try_translate,
)
from starling._frames.translate.frame import Frame
from starling._frames.translate.partitioning import range_number
from starling._frames.translate.rules.parquet_tasks import scan_arrow_files, scan_by_tasks
from starling._frames.translate.translator import READER_PREFIX, FileTable, Translator, rule
from starling._sql.arrow_exchange import FILE_NUMBER_COLUMN, ParquetFiles

_FILTERS: Final = {"==": "eq", "=": "eq", "!=": "ne", "<": "lt", "<=": "le", ">": "gt", ">=": "ge"}


class _Dataset:
    """The files of a `read_parquet`, in the order of its partitions."""

    def __init__(self, translate: Translator, expr: Expr) -> None:
        self.info, self._is_filtered = parquet_dataset(expr), bool(expr.operand("filters"))
        parts = parquet_part_paths(expr)
        require(parts, "an empty dataset")
        self.paths = list(dict.fromkeys(parts))
        listed = self.info.dataset.files
        require(len(set(listed)) == len(listed), "a file that is listed twice")
        self.footers = read_footers(translate.inspector, self.paths)
        names = {name for types in self.footers.schemas.values() for name in types}
        require(not any(name.startswith(FILE_NUMBER_COLUMN) for name in names), f"a column named {FILE_NUMBER_COLUMN}")
        self._pandas_dtype_counts = Counter(name for name, _ in self.footers.extension_dtypes)
        self.file_columns: dict[str, list[int]] = {}
        """The codes of the translated partition columns, for each file."""
        self.is_file_by_file = len(parts) == len(self.paths) == expr.npartitions

    def column(self, name: Any, dtype: Dtype) -> Value:
        require(isinstance(name, str), "a column whose name is not a string")
        # Only Dask's reader tells the categories of each file.
        require(not has_unknown_categories(dtype), UNKNOWN_CATEGORIES)
        has_nulls = {value for value in (True, False, None) if (name, value) in self.footers.has_nulls}
        column = require_column(table_column(sql.identifier(name), dtype, has_nulls != {False}))
        if name in self.info.partition_names:
            require(column.kind is Kind.CATEGORY, "a partition column of this dtype")
            return self._partition_column(name, column)
        stored_types = {schema.get(name) for schema in self.footers.schemas.values()}
        types = set(map(normalize_type, stored_types))
        require(types == {arrow_type(dtype)} and column.kind is not Kind.CATEGORY, "a column that pandas converts")
        if column.kind is not Kind.STRING and self._pandas_dtype_counts[name] > 1:
            return UnsupportedColumn("a column whose dtype in pandas differs between files", has_no_fallback=True)
        zones = {getattr(item, "tz", None) for item in stored_types}
        require(len(zones) == 1, "a column with different time zones")
        if name in self.footers.may_have_nat:
            return Column(cast_to(f"nullif(arrow_cast({column.sql}, 'Int64'), {NAT + 1} - 1)", dtype), dtype)
        if column.kind is Kind.TIMESTAMP and not (is_numpy(dtype) and arrow_type(dtype).unit != "s"):
            return replace(column, sql=cast_to(column.sql, dtype))
        if can_hold_missing(dtype) or has_nulls == {False}:
            return column
        # pandas reads integers with nulls as floats, whatever Dask's meta says.
        is_float = True in has_nulls and column.kind is Kind.INTEGER and not self._is_filtered
        if not is_float:
            return UnsupportedColumn(f"{dtype} that may have nulls", has_no_fallback=True)
        return Column(cast_to(column.sql, FLOAT64), FLOAT64)

    def _partition_column(self, name: str, column: Column) -> Column:
        fragments = {fragment.path: fragment.partition_expression for fragment in self.info.dataset.get_fragments()}
        values = [pyarrow.dataset.get_partition_keys(fragments[path]).get(name) for path in self.paths]
        codes = column.dtype.categories.get_indexer(values).tolist()
        require(min(codes) >= 0, "a partition column with missing values")
        file_column = f"{FILE_NUMBER_COLUMN}_{self.info.partition_names.index(name)}"
        self.file_columns[file_column] = codes
        return Column(file_column, column.dtype, may_be_null=False)

    def index(self, meta: Any) -> list[Value]:
        if names := self.info.index_names:
            levels = zip(names, index_dtypes(meta.index), strict=True)
            return [try_translate(functools.partial(self.column, *level)) for level in levels]
        is_supported = self.is_file_by_file and not self._is_filtered and self.footers.count_from_zero
        return [_ROW if is_supported else UnsupportedColumn("the labels of these files")]

    def position(self) -> Value:
        return replace(_ROW, sql=f"({FILE_NUMBER_COLUMN} * {2**ROW_BITS} + {_ROW.sql})") if self.paths[1:] else _ROW

    def partition(self, buckets: Sequence[Sequence[int]]) -> Value:
        """Each row's partition number. `buckets` lists the file numbers of each partition."""
        if not self.is_file_by_file:
            return UnsupportedColumn("partitions that are not whole files", is_layout=True)
        boundaries = list(itertools.accumulate(map(len, buckets), initial=0))
        return range_number(Column(FILE_NUMBER_COLUMN, INT64, may_be_null=False), boundaries)

    def condition(self, filters: Any) -> str:
        """Translates pyarrow's `filters`, which are in disjunctive normal form, to SQL."""
        require(isinstance(filters, list), "these filters")
        choices = [filters] if isinstance(filters[0][0], str) else filters
        return "(" + " OR ".join(" AND ".join(self._test(*item) for item in tests) for tests in choices) + ")"

    def _test(self, name: str, comparison: str, value: Any) -> str:
        meta = self.info.meta
        require(name in meta.columns and comparison in (*_FILTERS, "in"), "these filters")
        require(name not in self.footers.may_have_nat, "a filter on times that may be NaT, which is a time for pyarrow")
        column = require_column(self.column(name, meta.dtypes[name]))
        if comparison == "in":
            condition = operators.is_in(value, column).condition
            # pyarrow compares bits here, and also skips row groups by the sign of the zero in their statistics.
            require(column.kind is not Kind.FLOAT or all(item != 0 for item in value), "the filter `in` with a zero")
            return condition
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
    if operation_of(read) != "ReadParquetFSSpec":
        return scan_arrow_files(translate, expr, read, fusion_buckets(expr))
    translate.require_unchanged("ReadParquetFSSpec")
    return _scan(translate, expr, read, fusion_buckets(expr))


def _scan(translate: Translator, origin: Expr, expr: Expr, buckets: Sequence[Sequence[int]]) -> Frame:
    """Prefers the engine's own reader. Dask's reader takes over if the result needs anything that it lacks."""
    options = options_of(expr)
    require(expr.engine is ArrowDatasetEngine, "read_parquet with this engine")
    if options["filters"]:
        translate.require_unchanged("Parquet filters")
    is_plain = set(options["kwargs"] or ()) <= {"dtype_backend"} and options["_partitions"] is None
    nulls, fallback = None, READER_PREFIX + origin._name
    if is_plain and type(parquet_dataset(expr).filesystem) is LocalFileSystem:
        with contextlib.suppress(Decline):
            dataset = _Dataset(translate, expr)
            nulls = {name for name, has_nulls in dataset.footers.has_nulls if has_nulls}
            if not (translate.has_fallen_back(fallback) or failures.has_refused_files(dataset.paths)):
                frame = _scan_files(translate, origin, expr, buckets, dataset)
                return frame.map_values(functools.partial(_with_fallback, fallback))
    return scan_by_tasks(translate, origin, expr, buckets, nulls)


def _with_fallback(fallback: str, value: Value) -> Value:
    if isinstance(value, UnsupportedColumn) and not value.has_no_fallback:
        return replace(value, fallback_input=fallback)
    return value


def _scan_files(
    translate: Translator, origin: Expr, expr: Expr, buckets: Sequence[Sequence[int]], dataset: _Dataset
) -> Frame:
    options, meta = options_of(expr), expr._meta
    source = ParquetFiles(dataset.paths, 0, dataset.file_columns, list(dataset.footers.schemas))
    named = zip(labels_of(meta), dtypes_of(meta), strict=True)
    return translate.scan(
        origin,
        FileTable(source, dataset.paths, dataset.is_file_by_file),
        [try_translate(functools.partial(dataset.column, *item)) for item in named],
        dataset.index(meta),
        dataset.position(),
        dataset.partition(buckets),
        filters=(dataset.condition(options["filters"]),) if options["filters"] else (),
    )
