"""Rules for projections, elementwise operations and filters."""

from __future__ import annotations

from collections.abc import Callable, KeysView
from dataclasses import replace
from functools import partial
from typing import Any, Final

import numpy as np
import pandas as pd
from pandas.api.extensions import ExtensionArray
from pandas.api.types import is_scalar

from starling._core.journal_hooks import PlanVersion, has_plan
from starling._frames.decline import no_rule, require
from starling._frames.dtypes import NUMBERS, Dtype, Kind, dtypes_of, index_dtypes, kind_of, labels_of, same_dtype
from starling._frames.expressions import Expr, as_list, delayed_value, is_expr, ndim_of, operation_of, options_of
from starling._frames.translate import accessors, operators
from starling._frames.translate.categories import codes_of, with_codes
from starling._frames.translate.column import (
    Column,
    Value,
    cast,
    dtype_in_pandas,
    literal,
    require_column,
    try_translate,
)
from starling._frames.translate.frame import Frame
from starling._frames.translate.python_steps import Evaluation
from starling._frames.translate.rules.csv import ObjectStrings
from starling._frames.translate.rules.python_calls import require_real_name, row_reduction, row_wise_rule
from starling._frames.translate.rules.time_parts import date_part
from starling._frames.translate.translator import NEEDS_OPTIMIZER, Translator, lookup, rule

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
_METHODS: Final = {name: name for name in ("add", "sub", "mul", "truediv", "floordiv", "mod", "pow")} | {
    "div": "truediv"
}
_VALUE_COLLECTIONS: Final = (
    list,
    tuple,
    set,
    frozenset,
    range,
    KeysView,
    np.ndarray,
    pd.Index,
    pd.Series,
    ExtensionArray,
)
_VALUE_TESTS: Final = ("EQ", "NE", "EQSeries", "NESeries", "Isin", "IsNa", "NotNull")
_ALIGNMENT: Final = "alignment by the index"


def _elementwise(translate: Translator, expr: Expr, function: Callable[..., Column], *operands: Any) -> Frame:
    """Applies the function to each column of aligned operands, and to scalars."""
    frames = [translate(operand) for operand in operands]
    if operation_of(expr) in _VALUE_TESTS and sum(map(is_expr, operands)) == 1:
        frames = list(map(with_codes, frames))
    non_scalars = [
        (frame, operand) for frame, operand in zip(frames, operands, strict=True) if frame.relation is not None
    ]
    if not non_scalars:
        scalars = [require_column(frame.columns[0]) for frame in frames]
        is_unboxed = all(scalar.is_python_number for scalar in scalars)
        return Frame(None, (replace(function(*scalars), is_scalar=True, is_unboxed=is_unboxed),))
    first = non_scalars[0][0]
    for frame, operand in non_scalars:
        require(frame.is_aligned_with(first) and operand.ndim == expr.ndim, _ALIGNMENT)
        require(expr.ndim == 1 or labels_of(operand._meta) == labels_of(expr._meta), "alignment by column names")
    # A scalar has no relation and only one column, which is broadcast to each column of the other operands.
    columns = (
        try_translate(function, *(frame.columns[i if frame.relation else 0] for frame in frames))
        for i in range(len(first.columns))
    )
    return replace(first, columns=tuple(columns))


def _by_column(translate: Translator, expr: Expr, function: Callable[[Any, Column], Column], argument: Any) -> Frame:
    """For methods that take one argument for all columns, or a dict of them."""
    if type(argument) is not dict:
        return _elementwise(translate, expr, partial(function, argument), expr.frame)
    require(expr.ndim == 2 and expr._meta.columns.nlevels == 1, no_rule(operation_of(expr), " with this dict"))
    frame = translate(expr.frame)
    columns = (
        try_translate(partial(function, argument[label]), value) if label in argument else value
        for label, value in zip(labels_of(expr._meta), frame.columns, strict=True)
    )
    return replace(frame, columns=tuple(columns))


@row_wise_rule(*_BINARY)
def _binary(translate: Translator, expr: Expr) -> Frame:
    options = options_of(expr)
    require(options.get("level") is None and options.get("fill_value") is None, "level or fill_value")
    return _elementwise(translate, expr, partial(operators.binary, _BINARY[operation_of(expr)]), expr.left, expr.right)


@row_wise_rule("MethodOperator")
def _binary_method(translate: Translator, expr: Expr) -> Frame:
    options = options_of(expr)
    name = _METHODS.get(options["name"])
    require(
        name and options["level"] is None and options["fill_value"] is None, f"{options['name']} with these arguments"
    )
    return _elementwise(translate, expr, partial(operators.binary, str(name)), expr.left, expr.right)


@row_wise_rule(*_ON_ALL_OPERANDS)
def _on_all_operands(translate: Translator, expr: Expr) -> Frame:
    return _elementwise(translate, expr, _ON_ALL_OPERANDS[operation_of(expr)], *expr.operands)


@row_wise_rule("Between")
def _between(translate: Translator, expr: Expr) -> Frame:
    return _elementwise(translate, expr, partial(operators.between, expr.inclusive), expr.frame, expr.left, expr.right)


@row_wise_rule("Clip")
def _clip(translate: Translator, expr: Expr) -> Frame:
    return _elementwise(translate, expr, partial(operators.clip, expr.lower, expr.upper), expr.frame)


@row_wise_rule("AsType")
def _as_type(translate: Translator, expr: Expr) -> Frame:
    require(ndim_of(expr), "astype of a scalar")
    dtypes = expr.operand("dtypes")
    return _by_column(translate, expr, operators.as_type, dict(dtypes) if hasattr(dtypes, "keys") else dtypes)


@row_wise_rule("Round")
def _round(translate: Translator, expr: Expr) -> Frame:
    return _by_column(translate, expr, operators.round_half_even, expr.decimals)


@row_wise_rule("Fillna")
def _fill_missing(translate: Translator, expr: Expr) -> Frame:
    if is_expr(expr.value):
        return _elementwise(translate, expr, operators.fill_missing, expr.frame, expr.value)
    return _by_column(translate, expr, lambda value, item: operators.fill_missing(item, literal(value)), expr.value)


@row_wise_rule("Replace")
def _replace(translate: Translator, expr: Expr) -> Frame:
    options = options_of(expr)
    old, new = options["to_replace"], options["value"]
    require(options["regex"] is False, "replace with a regular expression")
    if type(old) is dict:
        # With a value, the keys of the dict would be columns.
        require(new is expr._defaults["value"] and all(map(is_scalar, old.values())), "replace with this dict")
        replacements = old
    else:
        require(
            all(map(is_scalar, [*as_list(old), new])) and new is not expr._defaults["value"], "replace of these values"
        )
        replacements = dict.fromkeys(as_list(old), new)
        require(len(replacements) == len(as_list(old)), "replace of equal values")
    return _elementwise(translate, expr, partial(operators.replace_values, replacements), expr.frame)


@row_wise_rule("Map")
def _map(translate: Translator, expr: Expr) -> Frame:
    table = expr.operand("arg")
    is_lookup = type(table) is dict and expr.operand("na_action") is None and type(expr._meta) is pd.Series
    require(is_lookup and has_plan(PlanVersion.V1), no_rule("Map"))
    require_real_name(translate, expr)
    frame = translate(expr.frame)
    # If a Python step computes the column, decline. That step's tasks then apply the dict too, to its distinct values.
    require(not translate.python_steps.producer(frame, frame.columns[0]), no_rule("Map"))
    require(isinstance(frame.columns[0], Column), no_rule("Map"))
    result = operators.look_up(table, require_column(frame.columns[0]))
    # The result may become the key of a shuffle. Dask hashes a key according to its dtype in `meta`, so the real dtype
    # must be of the same kind.
    declared = Kind.STRING if expr._meta.dtype == object else kind_of(expr._meta.dtype)
    require(result.kind is declared, no_rule("Map"))
    return replace(frame, columns=(result,))


@row_wise_rule("MapPartitions")
def _reduce_rows(translate: Translator, expr: Expr) -> Frame:
    name, kwargs = row_reduction(expr)
    frame = translate(expr.frame)
    require(
        frame.columns and kwargs.get("skipna", True) and not kwargs.get("min_count"), f"{name} with these arguments"
    )
    require(name != "count" or not kwargs.get("numeric_only"), "count with numeric_only")
    return replace(frame, columns=(try_translate(partial(operators.reduce_row, name), *frame.columns),))


@row_wise_rule("Isin")
def _is_in(translate: Translator, expr: Expr) -> Frame:
    operand = expr.operand("values")
    if operation_of(operand) == "_DelayedExpr":
        operand = delayed_value(operand)
    if not is_expr(operand):
        require(isinstance(operand, _VALUE_COLLECTIONS) and getattr(operand, "ndim", 1) == 1, "isin with these values")
        return _elementwise(translate, expr, partial(operators.is_in, operand), expr.frame)
    is_index = operation_of(operand) == "Index"
    other = translate.select(translate.input(operand.frame if is_index else operand))
    values = other.index if is_index else other.columns
    require(len(values) == 1, "isin with several levels")
    is_in_other = partial(operators.is_in_query, require_column(values[0]), other.from_clause())
    return _elementwise(translate, expr, is_in_other, expr.frame)


@row_wise_rule("PropertyMap")
def _property(translate: Translator, expr: Expr) -> Frame:
    require(expr.accessor == "dt" and expr.ndim == 1, f"{expr.accessor}.{expr.attr}")
    frame = translate(expr.frame)
    return replace(frame, columns=(try_translate(partial(date_part, translate, expr, frame), *frame.columns),))


@row_wise_rule("FunctionMap")
def _method(translate: Translator, expr: Expr) -> Frame:
    require(expr.accessor in ("str", "dt") and expr.ndim == 1, f"{expr.accessor}.{expr.attr}")
    frame = translate(expr.frame)
    if step := translate.python_steps.producer(frame, frame.columns[0]):
        if expr.attr == "total_seconds" and operation_of(step.expr) == "Sub" and len(step.operands) == 2:
            return replace(frame, columns=(try_translate(accessors.seconds_between, *step.operands),))
        # If the earlier step runs on distinct values, decline, so that its tasks also apply this method to them. With
        # SQL in between, a later Python step would need another round trip from the engine to Python.
        require(
            step.evaluation is not Evaluation.DISTINCT_VALUES, f"{expr.accessor}.{expr.attr} after a step in Python"
        )
    function = accessors.string_method if expr.accessor == "str" else accessors.time_method
    return _elementwise(
        translate, expr, partial(function, expr.attr, expr.operand("args"), expr.operand("kwargs")), expr.frame
    )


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
    levels, source_levels = index_dtypes(expr._meta.index), index_dtypes(expr.frame._meta.index)
    require(all(map(same_dtype, levels, source_levels)), "an index of objects")
    source = expr.frame
    while operation_of(source) in ("Filter", "Projection"):
        source = source.frame

    def convert(value: Value, source_dtype: Dtype, dtype: Dtype) -> Value:
        if isinstance(value, ObjectStrings) and operation_of(source) == "FromMapProjectable":
            value = value.converted
        if not isinstance(value, Column) or value.kind is not Kind.STRING:
            return value
        # The conversion turns a missing string from NaN into NA. A filter with `!=` keeps NaN but drops NA, so the
        # result depends on whether Dask's optimizer moves the filter before the conversion.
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
    are_series = all(is_expr(value) and ndim_of(value) == 1 for value in expr.vals)
    require(frame.columns or are_series, "assigning a constant to a frame without columns")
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
    # To learn the dtype of the new column, pandas assigns the scalar to a dummy frame of one row.
    dummy_column = Column("", np.dtype(int))
    dtype = dtype_in_pandas(lambda series, item: series.to_frame().assign(new=item).new, dummy_column, scalar)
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
    tests = (operators.is_present(require_column(codes_of(column, frame))).sql for column in columns)
    condition = (" OR " if options.get("how") == "all" else " AND ").join(tests)
    return replace(frame, filters=(*frame.filters, f"({condition})"))
