"""The rule for `pivot_table`, whose columns are the known categories of a column."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from pandas.api.types import is_scalar

from starling._frames.decline import require
from starling._frames.dtypes import FLOAT64, INT64, Kind, same_dtype
from starling._frames.expressions import Expr, options_of
from starling._frames.translate.aggregate_functions import AggregationScope, aggregate
from starling._frames.translate.column import Column, cast, require_column
from starling._frames.translate.frame import Frame, SortKey
from starling._frames.translate.grouping import group_rows, with_group_keys
from starling._frames.translate.translator import Translator, lookup, rule

_CATEGORIES_MAX: Final = 256
_ONE_PARTITION: Final = Frame(None, ())


@rule("PivotTable")
def _pivot_table(translate: Translator, expr: Expr) -> Frame:
    options, frame = options_of(expr), translate.input(expr.frame)
    name, labels = options["aggfunc"], [options[item] for item in ("index", "columns", "values")]
    require(name in ("sum", "mean", "count") and is_scalar(labels[2]), "pivot_table with these arguments")
    key, code, value = (require_column(lookup(frame, expr.frame._meta, label)) for label in labels)
    is_supported = key.kind is not Kind.CATEGORY and value.dtype in (INT64, FLOAT64) and len(set(labels)) == 3
    require(is_supported and same_dtype(code.dtype, expr._meta.columns.dtype), "pivot_table of these columns")
    require(len(code.dtype.categories) <= _CATEGORIES_MAX, f"pivot_table with more than {_CATEGORIES_MAX} categories")

    if code.may_be_null:
        # A missing category would be another column, so it fails the query (division by zero).
        code = Column(f"({code.sql} * (1 / CAST({code.sql} IS NOT NULL AS BIGINT)))", code.dtype)
    rows = with_group_keys(translate, replace(frame, columns=(value,)), [key, code])
    cell = _aggregate_cell(name, require_column(rows.columns[0]))
    cells = group_rows(translate, expr, rows, _ONE_PARTITION, [cell], drops_missing=False)

    cell, key, code = map(require_column, (*cells.columns, *cells.index))
    cell = cast(cell, FLOAT64) if name == "count" else cell
    texts = (f"max({cell.sql}) FILTER (WHERE {code.sql} = {number})" for number in range(len(code.dtype.categories)))
    columns = [
        Column(text if name == "mean" else f"coalesce({text}, 0)", cell.dtype, name == "mean", cell.may_be_nan)
        for text in texts
    ]
    # A filter on the key itself would move before the check of the categories.
    columns.append(aggregate("count", AggregationScope.COLUMN, key))
    table = group_rows(translate, expr, replace(cells, index=(key,)), _ONE_PARTITION, columns, drops_missing=False)
    has_key = f"({require_column(table.columns[-1]).sql} > 0)"
    return replace(table, columns=table.columns[:-1], filters=(has_key,), order=(SortKey(table.index[0]),))


def _aggregate_cell(name: str, value: Column) -> Column:
    if name != "mean" or value.dtype != INT64:
        return aggregate(name, AggregationScope.PARTIAL_GROUPS, value)
    # Dask sums the integers before it divides, so large ones cancel exactly.
    total, count = (cast(aggregate(item, AggregationScope.PARTIAL_GROUPS, value), FLOAT64) for item in ("sum", "count"))
    return Column(f"({total.sql} / {count.sql})", FLOAT64, may_be_null=True, may_be_nan=True)
