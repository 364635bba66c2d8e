"""The general rule for row-wise steps: a column without SQL comes from Dask's own function, by `python_steps`."""

from __future__ import annotations

import itertools
import operator
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

import dask
import numpy as np
import pandas as pd
from dask.utils import M

from starling._core.journal_hooks import PlanVersion, has_plan
from starling._dask_compat.expressions import Elemwise, blockwise_call
from starling._frames.decline import (
    Decline,
    UnsupportedColumn,
    no_rule,
    require,
    unsupported_dtype,
)
from starling._frames.dtypes import NUMBERS, Dtype, Kind, can_hold_missing, dtypes_of, kind_of, labels_of, same_dtype
from starling._frames.expressions import Expr, delayed_value, is_expr, ndim_of, operation_of, walk
from starling._frames.tasks import step_tasks
from starling._frames.tasks.shortcuts import call_shortcut
from starling._frames.tasks.time_parser import parse_times
from starling._frames.translate import accessors
from starling._frames.translate.column import Column, Value, example_series, require_column
from starling._frames.translate.frame import Frame
from starling._frames.translate.pure_functions import is_pure_on_strings
from starling._frames.translate.python_steps import RESULT_KINDS, Evaluation, PythonStep, try_on_examples
from starling._frames.translate.translator import Rule, Translator, rule

MAY_CALL_USERS: Final = ("Apply", "Map", "MapPartitions", "UFuncElemwise", "CaseWhen")
"""The classes with rules that may hold a user's function, which must not run twice."""
_ACCESSORS: Final = ("PropertyMap", "FunctionMap", "SplitMap")
_BY_VALUE: Final = {*_ACCESSORS, "AsType", "Isin", "Map", "Replace", "ToDatetime", "ToNumeric", "ToTimedelta"}
"""Operations on one column that give equal results for equal values."""
_FIXED_DTYPE: Final = {
    *("PropertyMap", "FunctionMap", "AsType", "Isin", "UFuncElemwise", "CatBlockwise", "Between", "Round"),
    *("Add", "Sub", "Mul", "Div", "LT", "LE", "GT", "GE", "EQ", "NE"),
}
"""Operations whose dtype depends at most on whether values are missing, or there are any."""
_ROW_REDUCTIONS: Final = ("sum", "prod", "mean", "median", "std", "sem", "min", "max", "count", "any", "all")
_ROW_WISE_MEMBERS: Final = {
    "str": """__getitem__ capitalize casefold center contains count endswith extract find fullmatch get index isalnum
        isalpha isdecimal isdigit islower isnumeric isspace istitle isupper join len ljust lower lstrip match normalize
        pad partition removeprefix removesuffix repeat replace rfind rindex rjust rpartition rsplit rstrip slice
        slice_replace split startswith strip swapcase title translate upper wrap zfill""",
    "dt": """ceil date day day_name day_of_week day_of_year dayofweek dayofyear days days_in_month daysinmonth end_time
        floor hour is_leap_year is_month_end is_month_start is_quarter_end is_quarter_start is_year_end is_year_start
        isocalendar microsecond microseconds minute month month_name nanosecond nanoseconds normalize quarter qyear
        round second seconds start_time strftime time to_period to_timestamp total_seconds tz_convert tz_localize week
        weekday year""",
}
_EXAMPLES_MAX: Final = 4
_TEXT_EXAMPLE: Final = "2000"
"""An example string that can also be parsed as a number and as a time."""


class _Call(NamedTuple):
    function: Callable[..., Any]
    """Takes a partition of each of the `inputs`."""
    inputs: list[Expr]
    evaluation: Evaluation


def row_wise_rule(*operations: str) -> Callable[[Rule], Rule]:
    """Registers the SQL for classes in which each row of the result depends only on the same row of the operands.
    Python tasks compute the columns that it declines."""

    def register(translate_to_sql: Rule) -> Rule:
        rule(*operations)(partial(_translate, translate_to_sql))
        return translate_to_sql

    return register


def _translate(translate_to_sql: Rule, translate: Translator, expr: Expr) -> Frame:
    try:
        frame = translate_to_sql(translate, expr)
    except Decline as decline:
        completed = _with_steps(translate, expr, None, decline.unsupported)
        if completed is None or all(value is decline.unsupported for value in completed.columns):
            raise
        return completed
    if frame.relation is None:
        return frame
    if not all(isinstance(value, Column) for value in frame.columns):
        frame = _with_steps(translate, expr, frame.columns, None) or frame
    inputs = [translate(item).columns for item in expr.dependencies() if ndim_of(item) and _has_rows_of(item, expr)]

    def operands(position: int) -> list[Value]:
        return [value for columns in inputs for value in (columns if expr.ndim == 1 else columns[position:][:1])]

    return replace(
        frame, columns=tuple(translate.repetition.check(it, operands(i)) for i, it in enumerate(frame.columns))
    )


def _has_rows_of(operand: Expr, expr: Expr) -> bool:
    """False for the operands that are tables to look values up in."""
    return operation_of(expr) not in ("Isin", "Map") or operand is expr.frame


def _with_steps(
    translate: Translator, expr: Expr, columns: Sequence[Value] | None, reason: UnsupportedColumn | None
) -> Frame | None:
    """Replaces the unsupported columns, or all if there are none, by steps where it can. None if it cannot at all."""
    try:
        call = _call_of(expr)
        frames = list(map(translate, call.inputs))
        require(all(frame.relation and frame.is_aligned_with(frames[0]) for frame in frames), "alignment")
        labels = {tuple(item._meta.columns) if item.ndim == 2 else None for item in call.inputs}
        require(len(labels) == 1, "alignment")
        require_real_name(translate, expr)
        builder = _StepBuilder(translate, expr, call, frames)
    except Decline:
        return None

    def complete(position: int, value: Value) -> Value:
        try:
            return value if isinstance(value, Column) else builder.column(position)
        except Decline:
            return value

    values = columns or [reason or UnsupportedColumn(no_rule(operation_of(expr)))] * len(labels_of(expr._meta))
    return replace(frames[0], columns=tuple(complete(*item) for item in enumerate(values)))


def require_real_name(translate: Translator, expr: Expr) -> None:
    require(_has_real_name(expr) or not _shows_name(expr, translate.roots), "a meta with another name")


def _has_real_name(expr: Expr) -> bool:
    """False if the name in `meta`, which the engine would use, is not that of the partitions."""
    if expr.ndim != 1 or operation_of(expr) not in ("Apply", "Map", "ToDatetime", "ToNumeric"):
        return True
    return bool(expr._meta.name == (expr.frame._meta.name if expr.frame.ndim == 1 else None))


def _shows_name(series: Expr, roots: list[Expr]) -> bool:
    """False if the series, and those computed from it row by row, only become columns, filters or scalars."""
    named = {series._name}
    for expr in walk(roots):
        if not ndim_of(expr) or operation_of(expr) == "RenameSeries":
            continue
        inputs = [expr.frame] if operation_of(expr) in ("Assign", "Filter") else expr.dependencies()
        if any(item._name in named for item in inputs):
            if expr.ndim != 1 or not (isinstance(expr, Elemwise) or operation_of(expr) in ("Filter", "DropnaSeries")):
                return True
            named.add(expr._name)
    return any(root._name in named for root in roots)


def row_reduction(expr: Expr) -> tuple[str, dict[str, Any]]:
    """The method and its arguments, if this `MapPartitions` is a reduction along `axis=1`."""
    name, kwargs = getattr(expr.func, "method", ""), dict(expr.operand("kwargs") or {})
    is_reduction = name in _ROW_REDUCTIONS and expr.func is getattr(M, name) and kwargs.get("axis") == 1
    require(
        is_reduction and len(expr.args) == 1 and ndim_of(expr.frame) == 2 and expr.ndim == 1, no_rule("MapPartitions")
    )
    return name, kwargs


def _call_of(expr: Expr) -> _Call:
    """What Dask's task calls."""
    operation = operation_of(expr)
    require(ndim_of(expr) and isinstance(expr._meta, (pd.Series, pd.DataFrame)), no_rule(operation))
    if operation == "Apply":
        function, args, kwargs = M.apply, [expr.frame, expr.function, *expr.operand("args")], expr.operand("kwargs")
        require(callable(expr.function) and expr.ndim == 1 and kwargs.get("by_row", True), no_rule(operation))
    elif operation == "MapPartitions":
        function, args, kwargs = expr.func, [expr.frame], row_reduction(expr)[1]
    elif operation == "UFuncElemwise":
        function, args, kwargs = expr.func, expr.args, expr.operand("kwargs") or {}
        require(isinstance(function, np.ufunc) and getattr(np, function.__name__, None) is function, no_rule(operation))
    else:
        function, args, kwargs = blockwise_call(expr)
    if operation == "ToDatetime" and kwargs.get("format") and has_plan(PlanVersion.V1):
        function = partial(call_shortcut, parse_times, function)
    args = [delayed_value(item) if operation_of(item) == "_DelayedExpr" else item for item in args]
    slots = [i for i, item in enumerate(args) if is_expr(item)]
    inputs, constants = [args[i] for i in slots], [None if is_expr(item) else item for item in args]
    require(inputs and all(ndim_of(item) and _has_rows_of(item, expr) for item in inputs), no_rule(operation))
    require(len(inputs) == 1 or operation not in _BY_VALUE, no_rule(operation))
    arguments = [*constants, *kwargs.values()]
    if operation in _ACCESSORS:
        arguments = _accessor_arguments(expr)
    has_function = operation == "Apply" or (operation != "AsType" and any(map(_may_run_user_code, arguments)))
    # A function in `where` or `case_when` gets whole partitions, with their labels.
    require(not has_function or operation in ("Apply", "Map", *_ACCESSORS), no_rule(operation))
    require(not any(_may_refer_to_rows(expr, item) for item in arguments), no_rule(operation))
    if operation == "Replace" and expr.operand("value") is expr._defaults["value"]:
        # Otherwise pandas 2 takes the value of the previous row.
        require(dict in (type(expr.operand("to_replace")), type(expr.operand("regex"))), no_rule(operation))
    require(not any(map(dask.is_dask_collection, arguments)) and not any(map(is_expr, arguments)), no_rule(operation))
    evaluation = Evaluation.DISTINCT_VALUES if operation in _BY_VALUE else Evaluation.ALL_ROWS
    function = partial(step_tasks.call_with_operands, function, constants, dict(kwargs), slots)
    if has_function:
        # If the engine failed after this step, tasks would call the function again.
        require(_calls_pure_function(expr), no_rule(operation))
        evaluation = Evaluation.DISTINCT_VALUES
    return _Call(function, inputs, evaluation)


def _calls_pure_function(expr: Expr) -> bool:
    """True for an `apply` or `map` of strings whose function has no effects."""
    if operation_of(expr) == "Apply" and not expr.operand("args") and not expr.operand("kwargs"):
        function = expr.function
    elif operation_of(expr) == "Map":
        function = expr.operand("arg")
    else:
        return False
    has_strings = expr.frame.ndim == 1 and type(expr.frame._meta.dtype) is pd.StringDtype
    return has_strings and is_pure_on_strings(function) and has_plan(PlanVersion.V1)


def _accessor_arguments(expr: Expr) -> list[Any]:
    require(expr.attr in _ROW_WISE_MEMBERS.get(expr.accessor, "").split(), f"{expr.accessor}.{expr.attr}")
    if operation_of(expr) == "PropertyMap":
        return []
    arguments = [*expr.operand("args"), *expr.operand("kwargs").values()]
    # pandas would look at neighbouring rows to infer a frequency, or daylight saving time.
    infers = any(isinstance(item, str) and item == "infer" for item in arguments)
    require(
        not infers and (expr.attr != "to_period" or any(it is not None for it in arguments)),
        "inference from other rows",
    )
    return arguments


def _may_refer_to_rows(expr: Expr, argument: Any) -> bool:
    """True for a collection that pandas may match with the positions or labels of a partition."""
    operation = operation_of(expr)
    if operation in ("Apply", "Isin", "Map", "Replace", "AsType"):
        return False
    if operation in _ACCESSORS and expr.attr in ("startswith", "endswith", "translate"):
        return False
    if type(argument) is dict and expr.ndim == 2 and operation in ("Fillna", "Round"):
        return any(map(pd.api.types.is_list_like, argument.values()))
    return bool(pd.api.types.is_list_like(argument))


def _may_run_user_code(argument: Any) -> bool:
    return callable(argument) or (isinstance(argument, Mapping) and type(argument) is not dict)


class _StepBuilder:
    """Makes the steps for the columns of one expression."""

    def __init__(self, translate: Translator, expr: Expr, call: _Call, frames: list[Frame]) -> None:
        self._translate, self._expr, self._call, self._frames = translate, expr, call, frames
        self._operation, self._frame = operation_of(expr), frames[0]
        self._whole_result: Value | None = None
        if call.evaluation is not Evaluation.DISTINCT_VALUES:
            origins = (item for item in walk([expr]) if item._name == self._frame.origin)
            # The task that hands a partition over can compute the step without another round trip.
            require(all(operation_of(item) != "FromGraph" for item in origins), "persisted rows")

    def column(self, position: int) -> Value:
        expr, function, source = self._expr, self._call.function, self._call.inputs[0]._meta
        if source.ndim == 2 and expr.ndim == 1:
            require(len(self._frames) == 1 and self._frame.columns, "a step on several frames")
            function = partial(step_tasks.call_on_frame, function, source.columns, list(source.index.names))
            return self._add(position, function, self._frame.columns)
        if source.ndim == 2:
            require(labels_of(source) == labels_of(expr._meta), "a step that changes the columns")
            label, dtypes = source.columns[position], expr.operand("dtypes") if self._operation == "AsType" else None
            if dtypes is not None and hasattr(dtypes, "keys"):
                require(label in dtypes, "an unchanged column")
                function = operator.methodcaller("astype", dtypes[label])
            else:
                function = partial(step_tasks.call_on_column, function, label)
            return self._add(position, function, [frame.columns[position] for frame in self._frames])
        operands = [self._reduced(frame.columns[0]) for frame in self._frames]
        if expr.ndim == 1:
            return self._add(position, function, operands)
        self._whole_result = self._whole_result or self._add(-1, function, operands)
        return self._add(position, partial(step_tasks.column_at, position), [self._whole_result])

    def _reduced(self, operand: Value) -> Value:
        """The operand with fewer distinct values, if the step cannot tell the difference."""
        expr = self._expr
        if self._operation not in _ACCESSORS or expr.accessor != "dt" or not isinstance(operand, Column):
            return operand
        if self._translate.python_steps.producer(self._frame, operand):
            return operand
        return accessors.day_if_enough(expr.attr, _accessor_arguments(expr), operand)

    def _add(self, position: int, function: Callable[..., Any], operands: Sequence[Value]) -> Value:
        translate, evaluation = self._translate, self._call.evaluation
        if evaluation is Evaluation.DISTINCT_VALUES and len(operands) > 1:
            # Such as `to_datetime` of a frame.
            evaluation = Evaluation.ALL_ROWS
        if is_pure := _calls_pure_function(self._expr):
            example, has_fixed_dtype = self._likely_result(position, operands[0]), False
        else:
            example, has_fixed_dtype = self._try(position, function, operands)
        makes_text = self._operation == "AsType" and kind_of(example.dtype) not in (*NUMBERS, Kind.TIMESTAMP)
        if makes_text:
            require(not self._may_be_integers(operands), "floats that may be integers in some partitions")
        # Without a format, pandas infers one from the first string. It prints times as precisely as any of them needs.
        needs_order = self._operation == "ToDatetime" and not self._expr.operand("kwargs").get("format")
        needs_order |= makes_text and self._example(operands[0]).dtype.kind in "mM"
        needs = needs_order or not has_fixed_dtype, needs_order
        step = PythonStep(
            self._expr, position, function, operands, evaluation, example, *needs, is_pure_function=is_pure
        )
        return translate.python_steps.add(self._frame, step, has_layout=translate.is_optimized)

    def _likely_result(self, position: int, operand: Value) -> Any:
        """For a pure function, which may run again if its dtype is another. `object` in a `meta` usually means text."""
        require(require_column(operand).kind is Kind.STRING, "a function of other values than its meta has")
        example = self._meta(position)
        if example.dtype != object:
            require(kind_of(example.dtype) in RESULT_KINDS, unsupported_dtype(example.dtype))
            return example
        text_dtype = pd.Series([_TEXT_EXAMPLE]).dtype
        dtype = self._translate.findings.dtypes.get((self._expr._name, position), text_dtype)
        # Dask hashes numbers in another way if its `meta` has objects.
        require(kind_of(dtype) is Kind.STRING, unsupported_dtype(example.dtype))
        return example.astype(text_dtype)

    def _may_be_integers(self, operands: Sequence[Value]) -> bool:
        """True if an operand has floats on the engine, but for Dask only in the partitions with missing values."""
        steps = self._translate.python_steps
        declared = [
            dtype
            for item, frame in zip(self._call.inputs, self._frames, strict=True)
            for dtype, value in zip(dtypes_of(item._meta), frame.columns, strict=True)
            if isinstance(value, Column) and value.kind is Kind.FLOAT and value in operands
            # The tasks of a stage pass such a result on as it is.
            if not steps.producer(self._frame, value)
        ]
        varying = {step.expr._name for step in steps.steps.values() if step.needs_layout}
        return any(kind_of(dtype) is not Kind.FLOAT for dtype in declared) or any(
            item._name in varying or (operation_of(item) == "Merge" and item.how != "inner")
            for item in walk(self._call.inputs if declared else [])
        )

    def _try(self, position: int, function: Callable[..., Any], operands: Sequence[Value]) -> tuple[Any, bool]:
        """A result of the function, and whether all results have its dtype."""
        examples = [self._example(operand) for operand in operands]
        if self._operation == "Map" and (keys := list(self._expr.operand("arg").keys())[:1]):
            examples = [try_on_examples(partial(pd.Series, dtype=examples[0].dtype), [keys])]
            require(examples[0] is not None, "map with keys of another dtype")
        if self._operation == "Replace" and (replaced := _replaced_values(self._expr, examples[0].dtype)) is not None:
            examples = [replaced]
        result = try_on_examples(function, examples)
        if not isinstance(result, (pd.Series, pd.DataFrame)) or not len(result):
            return self._meta(position), False
        variants = [[item.iloc[:0] for item in examples]]
        if any(not isinstance(item, Column) or item.may_be_missing for item in operands):
            variants.append([_with_missing(item) for item in examples])
        others = [try_on_examples(function, variant) for variant in variants]
        if self._operation == "Map" and others[1:] and others[1] is not None:
            # A value without a key would show that only after the stage has run.
            require(kind_of(others[1].dtype) in RESULT_KINDS, unsupported_dtype(others[1].dtype))
        if self._operation == "ToDatetime" and result.isna().all(axis=None):
            result = self._meta(position)
        has_fixed_dtype = self._operation in _FIXED_DTYPE and all(_has_same_dtypes(item, result) for item in others)
        return result, has_fixed_dtype and getattr(self._expr, "attr", "") not in ("partition", "rpartition")

    def _example(self, operand: Value) -> Any:
        if producer := self._translate.python_steps.producer(self._frame, operand):
            example = producer.example
            if not isinstance(operand, Column) or (len(example) and same_dtype(operand.dtype, example.dtype)):
                return example
        column = require_column(operand)
        require(column.kind in (*RESULT_KINDS, Kind.CATEGORY), unsupported_dtype(column.dtype))
        return (
            pd.Series([_TEXT_EXAMPLE], dtype=column.dtype)
            if column.kind is Kind.STRING
            else example_series(column.dtype)
        )

    def _meta(self, position: int) -> Any:
        meta = self._expr._meta
        return (meta.iloc[:, position] if meta.ndim == 2 and position >= 0 else meta).reset_index(drop=True)


def _replaced_values(expr: Expr, dtype: Dtype) -> Any:
    """A series of the values that a `replace` changes, which may give it another dtype. None if there are none."""
    old = expr.operand("to_replace")
    values = (
        try_on_examples(partial(pd.Series, dtype=dtype), [[item]])
        for item in (old if type(old) in (dict, list) else [old])
    )
    found = [item for item in itertools.islice(values, _EXAMPLES_MAX) if item is not None and len(item) == 1]
    return pd.concat(found, ignore_index=True) if found else None


def _with_missing(example: Any) -> Any:
    rows = [0, 1] if example.ndim == 2 or can_hold_missing(example.dtype) else [0, 0]
    return example.reindex(rows).reset_index(drop=True)


def _has_same_dtypes(result: Any, expected: Any) -> bool:
    return (
        isinstance(result, type(expected))
        and result.shape[1:] == expected.shape[1:]
        and all(map(same_dtype, dtypes_of(result), dtypes_of(expected)))
    )


@row_wise_rule(
    *("Apply", "ToDatetime", "ToNumeric", "ToTimedelta", "UFuncElemwise", "SplitMap", "CatBlockwise"),
    *("CaseWhen", "CombineFirst", "VarColumns"),
)
def _without_sql(translate: Translator, expr: Expr) -> Frame:
    raise Decline(no_rule(operation_of(expr)))
