"""Rules for `categorize`, conversions to known categories, and `cat.codes`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final

import pandas as pd

from starling._frames import operators
from starling._frames.column import Column, cast_to, dtype_in_pandas, literal, require_column, try_translate
from starling._frames.decline import require
from starling._frames.dtypes import Dtype, Kind, dtypes_of, kind_of, labels_of, same_dtype
from starling._frames.expressions import Expr, options_of
from starling._frames.frame import Frame
from starling._frames.translator import Translator, lookup, rule, special_rule

_CATEGORIES_MAX: Final = 1_000
"""Each category is a branch in the query, which takes time to plan."""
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
    dtypes = expr.operand("dtypes")
    return dict(dtypes) if hasattr(dtypes, "keys") else dict.fromkeys(labels_of(expr._meta), dtypes)


def _gives_known_categories(expr: Expr) -> bool:
    dtypes = _conversions(expr).values()
    return any(isinstance(dtype, pd.CategoricalDtype) and kind_of(dtype) for dtype in dtypes)


@special_rule("AsType", _gives_known_categories)
def _as_categorical(translate: Translator, expr: Expr) -> Frame:
    translate.require_unchanged("known categories")
    return _convert(translate, expr, _conversions(expr))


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
    require(kind_of(dtype), "unknown categories")
    is_supported = column.kind is not None and column.kind is _KINDS.get(dtype.categories.inferred_type)
    require(is_supported and column.has_fixed_dtype, f"these categories for {column.dtype}")
    require(len(dtype.categories) <= _CATEGORIES_MAX, f"a conversion to more than {_CATEGORIES_MAX} categories")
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
