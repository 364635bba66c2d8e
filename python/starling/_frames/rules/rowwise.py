"""Rules for projections, elementwise operations and filters."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final

import numpy as np

from starling._frames import accessors, operators
from starling._frames.column import Column, Value, cast, dtype_in_pandas, literal, require_column, try_translate
from starling._frames.decline import Decline, require
from starling._frames.dtypes import NUMBERS, Dtype, Kind, dtypes_of, labels_of, same_dtype
from starling._frames.expressions import Expr, as_list, is_expr, ndim_of, operation_of, options_of
from starling._frames.frame import Frame
from starling._frames.rules.csv import ObjectStrings
from starling._frames.translator import NEEDS_OPTIMIZER, Translator, lookup, rule

_BINARY: Final = {
    **{name.upper() + suffix: name for name in operators.COMPARISONS for suffix in ("", "Series")},
    **{name: name.lower() for name in ("Add", "Sub", "Mul", "FloorDiv", "Mod", "Pow", "XOr")},
    "Div": "truediv",
    "And": "and_",
    "Or": "or_",
}
_ON_ALL_OPERANDS: Final[dict[str, Callable[..., Column]]] = {
    "Invert": operators.invert,
    "Neg": operators.negate,
    "Abs": operators.absolute,
    "IsNa": operators.is_missing,
    "NotNull": operators.is_present,
    "Where": operators.where,
    "Mask": operators.mask,
}
_ALIGNMENT: Final = "alignment by the index"


def _elementwise(translate: Translator, expr: Expr, function: Callable[..., Column], *operands: Any) -> Frame:
    """Applies the function to each column of aligned operands, and to scalars."""
    frames = [translate(operand) for operand in operands]
    non_scalars = [
        (frame, operand) for frame, operand in zip(frames, operands, strict=True) if frame.relation is not None
    ]
    if not non_scalars:
        return Frame(
            None, (replace(function(*(require_column(frame.columns[0]) for frame in frames)), is_scalar=True),)
        )
    first = non_scalars[0][0]
    for frame, operand in non_scalars:
        require(frame.is_aligned_with(first) and operand.ndim == expr.ndim, _ALIGNMENT)
        require(expr.ndim == 1 or labels_of(operand._meta) == labels_of(expr._meta), "alignment by column names")
    columns = (
        try_translate(function, *(frame.columns[i if frame.relation else 0] for frame in frames))
        for i in range(len(first.columns))
    )
    return replace(first, columns=tuple(columns))


def _by_column(translate: Translator, expr: Expr, function: Callable[[Any, Column], Column], argument: Any) -> Frame:
    """For methods that take one argument for all columns, or a dict of them."""
    if type(argument) is not dict:
        return _elementwise(translate, expr, partial(function, argument), expr.frame)
    require(expr.ndim == 2 and expr._meta.columns.nlevels == 1, f"{operation_of(expr)} with this dict")
    frame = translate(expr.frame)
    columns = (
        try_translate(partial(function, argument[label]), value) if label in argument else value
        for label, value in zip(labels_of(expr._meta), frame.columns, strict=True)
    )
    return replace(frame, columns=tuple(columns))


@rule(*_BINARY)
def _binary(translate: Translator, expr: Expr) -> Frame:
    options = options_of(expr)
    require(options.get("level") is None and options.get("fill_value") is None, "level or fill_value")
    return _elementwise(translate, expr, partial(operators.binary, _BINARY[operation_of(expr)]), expr.left, expr.right)


@rule(*_ON_ALL_OPERANDS)
def _on_all_operands(translate: Translator, expr: Expr) -> Frame:
    return _elementwise(translate, expr, _ON_ALL_OPERANDS[operation_of(expr)], *expr.operands)


@rule("Between")
def _between(translate: Translator, expr: Expr) -> Frame:
    return _elementwise(translate, expr, partial(operators.between, expr.inclusive), expr.frame, expr.left, expr.right)


@rule("Clip")
def _clip(translate: Translator, expr: Expr) -> Frame:
    return _elementwise(translate, expr, partial(operators.clip, expr.lower, expr.upper), expr.frame)


@rule("AsType")
def _as_type(translate: Translator, expr: Expr) -> Frame:
    dtypes = expr.operand("dtypes")
    return _by_column(translate, expr, operators.as_type, dict(dtypes) if hasattr(dtypes, "keys") else dtypes)


@rule("Round")
def _round(translate: Translator, expr: Expr) -> Frame:
    return _by_column(translate, expr, operators.round_half_even, expr.decimals)


@rule("Fillna")
def _fill_missing(translate: Translator, expr: Expr) -> Frame:
    if is_expr(expr.value):
        return _elementwise(translate, expr, operators.fill_missing, expr.frame, expr.value)
    return _by_column(translate, expr, lambda value, item: operators.fill_missing(item, literal(value)), expr.value)


@rule("Isin")
def _is_in(translate: Translator, expr: Expr) -> Frame:
    operand = expr.operand("values")
    if operation_of(operand) == "_DelayedExpr":
        nodes = list(operand.obj.dask.values())
        values = getattr(nodes[0], "value", None) if len(nodes) == 1 else None
        if not isinstance(values, (list, tuple, set, np.ndarray)):
            raise Decline("isin with these values")
        return _elementwise(translate, expr, partial(operators.is_in, values), expr.frame)
    other = translate.select(translate.input(operand))
    is_in_other = partial(operators.is_in_query, require_column(other.columns[0]), other.from_clause())
    return _elementwise(translate, expr, is_in_other, expr.frame)


@rule("PropertyMap")
def _property(translate: Translator, expr: Expr) -> Frame:
    require(expr.accessor == "dt", f"{expr.accessor}.{expr.attr}")
    return _elementwise(translate, expr, partial(accessors.date_part, expr.attr), expr.frame)


@rule("FunctionMap")
def _method(translate: Translator, expr: Expr) -> Frame:
    require(expr.accessor == "str" and expr.ndim == 1, f"{expr.accessor}.{expr.attr}")
    method = partial(accessors.string_method, expr.attr, expr.operand("args"), expr.operand("kwargs"))
    return _elementwise(translate, expr, method, expr.frame)


@rule("RenameFrame", "ColumnsSetter", "ToFrame", "RenameAxis", "AddPrefix", "AddSuffix", "ClearDivisions", "_DeepCopy")
def _rename(translate: Translator, expr: Expr) -> Frame:
    return translate(expr.frame)


@rule("RenameSeries")
def _rename_series(translate: Translator, expr: Expr) -> Frame:
    require(isinstance(expr.operand("index"), (str, int, type(None))), "renaming labels")
    return translate(expr.frame)


@rule("ArrowStringConversion")
def _convert_strings(translate: Translator, expr: Expr) -> Frame:
    frame = translate(expr.frame)
    require(same_dtype(expr._meta.index.dtype, expr.frame._meta.index.dtype), "an index of objects")
    source = expr.frame
    while operation_of(source) in ("Filter", "Projection"):
        source = source.frame

    def convert(value: Value, source_dtype: Dtype, dtype: Dtype) -> Value:
        if isinstance(value, ObjectStrings) and operation_of(source) == "FromMapProjectable":
            value = value.converted
        if not isinstance(value, Column) or value.kind is not Kind.STRING:
            return value
        # Before the conversion a missing string is NaN, which `!=` selects, and afterwards NA, which it does not.
        if not same_dtype(source_dtype, dtype) and translate.may_move_filter_before(expr):
            return NEEDS_OPTIMIZER
        return replace(value, dtype=dtype)

    columns = map(convert, frame.columns, dtypes_of(expr.frame._meta), dtypes_of(expr._meta))
    return replace(frame, columns=tuple(columns))


@rule("Projection", "Drop")
def _project(translate: Translator, expr: Expr) -> Frame:
    require(expr.frame.ndim == 2, "an item of a series")
    frame = translate(expr.frame)
    by_label = dict(zip(labels_of(expr.frame._meta), frame.columns, strict=True))
    require(by_label.keys() >= set(labels := labels_of(expr._meta)), "selecting by a level of the columns")
    if operation_of(expr) == "Projection":
        require(not isinstance(expr.operand("columns"), slice), "a slice of rows")
    return replace(frame, columns=tuple(by_label[label] for label in labels))


@rule("Assign")
def _assign(translate: Translator, expr: Expr) -> Frame:
    frame = translate(expr.frame)
    require(frame.columns, "assigning to a frame without columns")
    columns = dict(zip(labels_of(expr.frame._meta), frame.columns, strict=True))
    for label, value in zip(expr.keys, expr.vals, strict=True):
        columns[label] = try_translate(partial(_assigned_column, translate, frame, value))
    require(list(columns) == labels_of(expr._meta), "assigning to a level of the columns")
    return replace(frame, columns=tuple(columns.values()))


def _assigned_column(translate: Translator, frame: Frame, value: Any) -> Value:
    operand = translate(value)
    if operand.relation is not None:
        require(operand.is_aligned_with(frame) and len(operand.columns) == 1, _ALIGNMENT)
        return operand.columns[0]
    scalar = require_column(operand.columns[0])
    require(scalar.has_fixed_dtype, "a column of a reduction that may be missing")
    require(scalar.constant is not None or scalar.kind in NUMBERS, f"a column of a reduction of {scalar.dtype}")
    row = Column("", np.dtype(int))
    dtype = dtype_in_pandas(lambda series, item: series.to_frame().assign(new=item).new, row, scalar)
    scalar = cast(scalar, dtype) if scalar.kind in NUMBERS else scalar
    require(scalar.kind is Kind.STRING or same_dtype(scalar.dtype, dtype), f"a constant column of {dtype}")
    return Column(scalar.sql, dtype, scalar.may_be_null, scalar.may_be_nan)


@rule("Filter")
def _filter(translate: Translator, expr: Expr) -> Frame:
    frame, mask = translate(expr.frame), translate(expr.predicate)
    require(mask.includes(frame) and ndim_of(expr.predicate) == 1, _ALIGNMENT)
    keep = require_column(mask.columns[0])
    require(keep.kind is Kind.BOOLEAN, "a filter that is not boolean")
    return replace(frame, filters=(*frame.filters, keep.condition))


@rule("DropnaFrame", "DropnaSeries")
def _drop_missing(translate: Translator, expr: Expr) -> Frame:
    frame, options = translate(expr.frame), options_of(expr)
    require(not isinstance(options.get("thresh"), (int, float, np.number)), "dropna with thresh")
    subset = options.get("subset")
    columns = frame.columns if subset is None else [lookup(frame, expr.frame._meta, item) for item in as_list(subset)]
    require(columns, "dropna without columns")
    tests = (operators.is_present(require_column(column)).sql for column in columns)
    condition = (" OR " if options.get("how") == "all" else " AND ").join(tests)
    return replace(frame, filters=(*frame.filters, f"({condition})"))
