"""Rules for `categorize`, conversions to categoricals, and `cat.codes`."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final

import pandas as pd
import pyarrow as pa

from starling._frames.convert import Shape, to_pandas
from starling._frames.decline import UNKNOWN_CATEGORIES, Decline, require
from starling._frames.dtypes import Dtype, Kind, dtypes_of, has_unknown_categories, kind_of, labels_of, same_dtype
from starling._frames.expressions import Expr, ndim_of, options_of
from starling._frames.translate import operators
from starling._frames.translate.categories import (
    CASES_MAX,
    PARTITIONS_MAX,
    CategoryQuery,
    PartitionCategories,
    assume_categories,
    category_column,
    require_cheap_query,
)
from starling._frames.translate.column import (
    Column,
    Value,
    cast_to,
    dtype_in_pandas,
    literal,
    require_column,
    try_translate,
)
from starling._frames.translate.frame import Frame
from starling._frames.translate.partitioning import FIRST_PARTITION
from starling._frames.translate.translator import (
    NEEDS_OPTIMIZER,
    RULES,
    TaskSource,
    Translator,
    lookup,
    rule,
    special_rule,
)

_PAIRS_MAX: Final = 200_000
"""The client receives the distinct pairs of a partition and a value."""
_COLUMNS_MAX: Final = 32
_KINDS: Final = {"string": Kind.STRING, "integer": Kind.INTEGER}


@rule("GetCategories")
def _distinct_values(translate: Translator, expr: Expr) -> Frame:
    """The query of `categorize`. Each row has a value of one column. Dask sorts them itself."""
    options, frame = options_of(expr), translate.input(expr.frame)
    require(
        options["index"] is False and len(options["columns"]) <= _COLUMNS_MAX,
        "categorize of an index, or so many columns",
    )
    columns = tuple(require_column(lookup(frame, expr.frame._meta, label)) for label in options["columns"])
    for column in columns:
        require(column.kind in _KINDS.values() and column.has_fixed_dtype, f"categorize of {column.dtype}")
    rows = translate.select(Frame(frame.relation, columns, frame.filters))
    sets = ", ".join(dict.fromkeys(f"({require_column(value).sql})" for value in rows.columns))
    return translate.select(rows, f"{rows.from_clause()} GROUP BY GROUPING SETS ({sets})", is_costly=True)


@rule("Categorize")
def _categorize(translate: Translator, expr: Expr) -> Frame:
    require(expr.operand("index") is None, "categorize of an index")
    return _convert(translate, expr, dict.fromkeys(expr.operand("categories")))


def _conversions(expr: Expr) -> dict[Any, Any]:
    """The argument of `astype` for each column that it changes."""
    if not ndim_of(expr):
        return {}
    dtypes = expr.operand("dtypes")
    return dict(dtypes) if hasattr(dtypes, "keys") else dict.fromkeys(labels_of(expr._meta), dtypes)


def _gives_known_categories(expr: Expr) -> bool:
    dtypes = _conversions(expr).values()
    return any(isinstance(dtype, pd.CategoricalDtype) and kind_of(dtype) for dtype in dtypes)


@special_rule("AsType", _gives_known_categories)
def _as_categorical(translate: Translator, expr: Expr) -> Frame:
    translate.require_unchanged("known categories")
    return _convert(translate, expr, _conversions(expr))


def _is_unknown_categorical(dtype: Any) -> bool:
    return (isinstance(dtype, str) and dtype == "category") or has_unknown_categories(dtype)


@special_rule("AsType", lambda expr: any(map(_is_unknown_categorical, _conversions(expr).values())))
def _as_unknown_categorical(translate: Translator, expr: Expr) -> Frame:
    frame, conversions = RULES["AsType"](translate, expr), _conversions(expr)
    rows, columns = translate(expr.frame), list(frame.columns)
    for i, (label, value) in enumerate(zip(labels_of(expr._meta), rows.columns, strict=True)):
        if _is_unknown_categorical(target := conversions.get(label)) and isinstance(value, Column):
            with contextlib.suppress(Decline):
                columns[i] = _find_categories(translate, f"{label!r} of {expr._name}", rows, target, value)
    return replace(frame, columns=tuple(columns))


def _find_categories(translate: Translator, key: str, rows: Frame, target: Any, column: Column) -> Value:
    """The categories of each partition are its distinct values, which a query finds."""
    is_ordered = getattr(target, "ordered", False)
    require(column.kind in _KINDS.values() and column.has_fixed_dtype and not is_ordered, UNKNOWN_CATEGORIES)
    if not translate.is_optimized:
        # It moves filters before the conversion, and fuses files.
        return NEEDS_OPTIMIZER
    translate.require_unchanged("unknown categories")
    # The tasks' blocks are needed anyway, for their numbers.
    translate.ctes.uses_shortcuts = False
    partition, marker = require_column(rows.partition or FIRST_PARTITION), translate.ctes.new_name("gaps")
    pairs_max = min(_PAIRS_MAX, (CASES_MAX + 1) * rows.npartitions)
    pairs = f"{partition.sql} AS part, {column.sql} AS category"
    select = f"SELECT DISTINCT {pairs} {rows.from_clause()} LIMIT {pairs_max + 1}"
    has_tasks = any(isinstance(translate.tables.get(it), TaskSource) for it in require_cheap_query(translate, select))
    require(rows.npartitions <= PARTITIONS_MAX or not has_tasks, UNKNOWN_CATEGORIES)
    # The rows may depend on the assumptions that have failed.
    key += f", after {len(translate.findings.fully_matched)} checks"
    categories = assume_categories(translate, key, False, has_strings=column.kind is Kind.STRING)
    if categories.partitions:
        translate.category_checks[marker], codes = CategoryQuery(key), _encode(categories.dtype, column).sql
    else:
        interpret = partial(_categories_of_partitions, column.dtype, rows.npartitions, pairs_max)
        translate.category_checks[marker] = CategoryQuery(key, select, interpret, categories)
        codes = f"CASE WHEN {column.sql} IS NOT NULL THEN 0 END"
    return category_column(key, f"({codes} /* {marker} */)", categories, rows, partition, range(rows.npartitions + 1))


def _categories_of_partitions(dtype: Dtype, count: int, pairs_max: int, pairs: pa.Table) -> list[PartitionCategories]:
    """The numbers of rows and values count each distinct one once."""
    values = to_pandas(pairs.select([1]), Shape(pd.Series(dtype=float), [dtype], []))
    if len(pairs) > pairs_max or values.nunique() > CASES_MAX:
        return [PartitionCategories(None, len(pairs), len(pairs))]
    rows = values.groupby(pairs.column(0).to_numpy()).indices
    partitions = (values.take(rows.get(number, [])).astype("category") for number in range(count))
    return [PartitionCategories(item.dtype, len(item), item.count()) for item in partitions]


def _convert(translate: Translator, expr: Expr, conversions: Mapping[Any, Any]) -> Frame:
    frame = translate(expr.frame)
    require(expr.ndim == 1 or expr._meta.columns.nlevels == 1, "categories in columns with levels")
    columns = []
    for label, dtype, value in zip(labels_of(expr._meta), dtypes_of(expr._meta), frame.columns, strict=True):
        is_categorical = isinstance(dtype, pd.CategoricalDtype)
        convert = partial(_encode, dtype) if is_categorical else partial(operators.as_type, conversions.get(label))
        columns.append(try_translate(convert, value) if label in conversions else value)
    return replace(frame, columns=tuple(columns))


def _encode(dtype: Dtype, column: Column) -> Column:
    """The codes. A value that is not a category becomes missing."""
    if same_dtype(column.dtype, dtype):
        return column
    require(kind_of(dtype), UNKNOWN_CATEGORIES)
    is_supported = column.kind is not None and column.kind is _KINDS.get(dtype.categories.inferred_type)
    require(is_supported and column.has_fixed_dtype, f"these categories for {column.dtype}")
    require(len(dtype.categories) <= CASES_MAX, f"a conversion to more than {CASES_MAX} categories")
    cases = " ".join(f"WHEN {literal(value).sql} THEN {code}" for code, value in enumerate(dtype.categories))
    return Column(f"(CASE {column.sql} {cases} END)", dtype)


@special_rule("PropertyMap", lambda expr: (expr.accessor, expr.attr) == ("cat", "codes"))
def _codes(translate: Translator, expr: Expr) -> Frame:
    translate.require_unchanged("known categories")
    frame = translate(expr.frame)

    def codes(column: Column) -> Column:
        dtype = dtype_in_pandas(lambda series: series.cat.codes, column)
        return Column(cast_to(f"coalesce({column.sql}, -1)", dtype), dtype, may_be_null=False)

    return replace(frame, columns=(try_translate(codes, frame.columns[0]),))
