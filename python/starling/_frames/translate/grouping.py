"""The `GROUP BY` that the rules for groupings, counts of values and distinct rows share."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from starling._frames.decline import require
from starling._frames.expressions import Expr
from starling._frames.translate import operators
from starling._frames.translate.aggregate_functions import has_rounding_error
from starling._frames.translate.column import Column, Value, require_column, require_key
from starling._frames.translate.frame import Frame
from starling._frames.translate.translator import Translator


def with_group_keys(translate: Translator, frame: Frame, keys: Sequence[Value]) -> Frame:
    """Wraps the frame in a new CTE, with the group keys as its index."""
    require(keys, "a groupby without keys")
    index = tuple(Column(key.without_nan, key.dtype, key.may_be_missing) for key in map(require_key, keys))
    return translate.select(replace(frame, index=index))


def group_rows(
    translate: Translator, expr: Expr, rows: Frame, layout: Frame, values: Sequence[Value], drops_missing: bool
) -> Frame:
    """Adds a `GROUP BY` to a frame from :func:`with_group_keys`. The group keys become the index.

    The result has the order and partitioning of `layout`, such as that of `group_layout`, which orders only by shuffle
    bucket. Callers add the order within a bucket.
    """
    keys = [require_column(key) for key in rows.index]
    not_null_filters = [operators.is_present(key).sql for key in keys if drops_missing and key.may_be_null]
    index = tuple(Column(key.sql, key.dtype, key.may_be_null and not drops_missing) for key in keys)
    groups = replace(layout, columns=tuple(values), index=index, origin=expr._name)
    tail = f"{rows.from_clause(not_null_filters)} GROUP BY {', '.join(dict.fromkeys(key.sql for key in keys))}"
    return translate.select(groups, tail, is_costly=True, is_nondeterministic=has_rounding_error(values))
