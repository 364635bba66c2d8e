"""Gives Dask's tasks the functions of `tasks/shortcuts.py` and `tasks/time_parser.py`.

Each task keeps Dask's function, and calls it for any partition that its shortcut declines.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any, Final

import pandas as pd
from dask.utils import M, apply

from starling import _fallbacks
from starling._core.journal_hooks import PlanVersion, has_plan
from starling._dask_compat import frames
from starling._dask_compat.expressions import DecomposableAggregation, ToDatetime, is_missing
from starling._dask_compat.fused_tasks import replace_steps, with_call
from starling._dask_compat.graphs import Graph, Lowered, Task
from starling._frames.checks.self_checks import probing
from starling._frames.tasks import shortcuts
from starling._frames.tasks.time_parser import parse_times
from starling._settings.native import Mode, read_settings

_PARSE_TIMES: Final = None if is_missing(ToDatetime) else getattr(ToDatetime, "operation", None)
_AGGREGATE: Final = None if is_missing(DecomposableAggregation) else getattr(DecomposableAggregation, "aggregate", None)
_FINALIZERS: Final = ((frames.finalize_var, shortcuts.finalize_var), (frames.finalize_std, shortcuts.finalize_std))
_CANDIDATES: Final = frozenset(map(id, (_PARSE_TIMES, M.sort_index, frames.boundary_slice, apply)))
_VARIANCES_MIN: Final = 4
"""Fewer columns save less than the self-check costs."""


def take_shortcuts(lowered: Lowered) -> Graph:
    """A lowering pass. With `compare`, Dask's tasks stay the reference."""
    if lowered.expression is None or read_settings().mode not in (Mode.ON, Mode.REQUIRE):
        return lowered.graph
    if not has_plan(PlanVersion.V1):
        return lowered.graph
    return replace_steps(lowered.graph, lambda function: id(function) in _CANDIDATES, _replace_tasks)


def _replace_tasks(tasks: list[Task]) -> list[Task]:
    return list(map(_replace_task, tasks))


def _replace_task(task: Task) -> Task:
    if shortcut := _find_shortcut(task):
        return with_call(task, shortcuts.call_shortcut, shortcut, task.func, *task.args)
    if _has_many_variances(task) and _finalizers_agree():
        aggregate = functools.partial(shortcuts.aggregate_with_shortcuts, _FINALIZERS, task.args[0])
        return with_call(task, apply, aggregate, *task.args[1:])
    return task


def _find_shortcut(task: Task) -> Callable[..., Any] | None:
    """A shortcut takes only the arguments that Dask itself passes. A program may call these functions with others."""
    has_one_argument = len(task.args) == 1
    if task.func is _PARSE_TIMES and has_one_argument and task.kwargs.get("format"):
        return parse_times
    if task.func is M.sort_index and has_one_argument and task.kwargs == {"kind": "stable"}:
        return shortcuts.sort_by_index
    if task.func is frames.boundary_slice and len(task.args) == 4 and not task.kwargs and _slices_agree():
        return shortcuts.slice_sorted
    return None


def _has_many_variances(task: Task) -> bool:
    """True for the last task of a wide `groupby.agg`."""
    if task.func is not apply or len(task.args) != 3 or type(task.args[0]) is not type(_AGGREGATE):
        return False
    return task.args[0] == _AGGREGATE and _count_variances(task.args[2]) >= _VARIANCES_MIN


def _count_variances(options: Any) -> int:
    finalizers = options.get("finalize_funcs") if isinstance(options, Mapping) else None
    if type(finalizers) is not list:
        return 0
    return sum(function is frames.finalize_var or function is frames.finalize_std for _, function, _ in finalizers)


@functools.cache
def _slices_agree() -> bool:
    rows = pd.Series(range(6), [1, 2, 2, 4, 4, 5])
    return all(_agrees(shortcuts.slice_sorted, frames.boundary_slice, rows, 2, 4, flag) for flag in (False, True))


@functools.cache
def _finalizers_agree() -> bool:
    sums = pd.DataFrame({"n": [0, 1, 2, 3], "x": [0, 2, 0.3, 7], "x2": [0, 4, 0.05, 21]})
    columns = {"count_column": "n", "sum_column": "x", "sum2_column": "x2"}
    return all(_agrees(shortcut, original, sums, **columns) for original, shortcut in _FINALIZERS)


def _agrees(shortcut: Callable[..., Any], original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> bool:
    """The self-check: false if the installed Dask gives another result."""
    with _fallbacks.optional(f"the shortcut {shortcut.__name__}"), probing("shortcut"):
        result = shortcut(*args, **kwargs)
        return result is not None and bool(result.equals(original(*args, **kwargs)))
    return False
