"""Translates Dask's expressions by the rules in `rules/`, and collects the resulting SQL steps and tables."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, TypeAlias

import pandas as pd

from starling._dask_compat.expressions import InternalsChanged
from starling._frames.column import Column, Value, literal, table_column
from starling._frames.convert import ROW_BITS, Field
from starling._frames.decline import Decline, Hole, layout_hole, require
from starling._frames.dtypes import INT64, dtypes_of, index_dtypes, labels_of
from starling._frames.expressions import Expr, divisions_of, is_expr, ndim_of, operation_of, partition_bound, walk
from starling._frames.frame import Frame, SortKey
from starling._frames.partitioning import row_number
from starling._frames.self_checks import find_change
from starling._frames.sql import SqlSteps

Rule: TypeAlias = Callable[["Translator", Expr], Frame]

RULES: Final[dict[str, Rule]] = {}

UNTUNED: Final = Hole("labels, order or partitions that Dask's optimizer chooses", is_final=True)
"""If a result needs this hole, the planner translates the optimized expression."""
SAMPLED: Final = layout_hole("labels, order or partitions that depend on the sample of a sort")


def rule(*operations: str) -> Callable[[Rule], Rule]:
    """Registers the translation of these classes of expressions."""

    def register(function: Rule) -> Rule:
        RULES.update(dict.fromkeys(operations, function))
        return function

    return register


@dataclass(frozen=True)
class FileTable:
    """Files that the engine reads itself."""

    source: Any
    """As `arrow_exchange` takes it."""
    paths: list[str]
    is_file_by_file: bool
    """True if each file is one of Dask's partitions."""


@dataclass(frozen=True)
class PythonTable:
    """Partitions that Python tasks compute."""

    expr: Expr
    fields: list[Field]
    reason: str


class Translator:
    """Call it with an expression or a literal to get its :class:`Frame`."""

    def __init__(
        self, roots: list[Expr], is_tuned: bool, changes: set[str], fully_matched: Collection[str] = ()
    ) -> None:
        self._changes = changes
        """Collects the changes in Dask or pandas that have kept a step off the engine."""
        self.is_tuned = is_tuned
        """True if the roots have been through Dask's logical optimizer."""
        self.steps = SqlSteps()
        self.tables: dict[str, FileTable | PythonTable] = {}
        self.unmatched_checks: dict[str, tuple[str, str]] = {}
        """For each outer join side assumed to have unmatched rows: its id, and a `SELECT` that returns one."""
        self.fully_matched = fully_matched
        """The ids of the join sides that turned out to have no unmatched rows."""
        filters = () if is_tuned else (expr for expr in walk(roots) if operation_of(expr) == "Filter")
        self._filtered = {expr._name for expr in walk(filters)}
        self._left_to_python: dict[str, str] = {}
        self._done: dict[str, Frame | Hole] = {}
        self._python_frames: dict[str, Frame] = {}

    def __call__(self, expr: Any) -> Frame:
        if not is_expr(expr):
            return Frame(None, (literal(expr),))
        if expr._name not in self._done:
            try:
                self._done[expr._name] = self._apply_rule(expr)
            except Decline as decline:
                self._done[expr._name] = decline.hole
            except InternalsChanged as change:
                self._done[expr._name] = Hole(self._record_change(str(change)))
        if isinstance(done := self._done[expr._name], Hole):
            raise Decline(done)
        return done

    def _apply_rule(self, expr: Expr) -> Frame:
        operation = operation_of(expr)
        require(operation in RULES, operation)
        self.require_unchanged(operation)
        frame = RULES[operation](self, expr)
        if ndim_of(expr):
            _require_supported_meta(expr._meta)
            require(len(frame.columns) == len(labels_of(expr._meta)), f"{operation} with these columns")
            require(len(frame.index) == expr._meta.index.nlevels, f"{operation} with this index")
        return frame

    def find_change(self, *checks: str) -> str | None:
        """The reason for declining if one of these self-checks fails."""
        change = next(filter(None, map(find_change, checks)), None)
        return change and self._record_change(change)

    def require_unchanged(self, *checks: str) -> None:
        if reason := self.find_change(*checks):
            raise Decline(reason)

    def _record_change(self, change: str) -> str:
        self._changes.add(change)
        return f"a change in Dask or pandas: {change}"

    def input(self, expr: Expr) -> Frame:
        """The input of a join, grouping, reduction or sort. Python computes it if the engine cannot."""
        if expr._name in self._left_to_python:
            return self._from_python(expr, self._left_to_python[expr._name])
        try:
            frame = self(expr)
        except Decline as decline:
            if self._is_new_remedy(decline.hole):
                raise
            return self._from_python(expr, decline.hole.reason)

        def with_remedy(value: Value) -> Value:
            lacks_one = isinstance(value, Hole) and not value.is_final and not self._is_new_remedy(value)
            return replace(value, remedy=expr._name) if lacks_one and isinstance(value, Hole) else value

        return frame.map_values(with_remedy)

    def try_remedy(self, hole: Hole) -> bool:
        """Has Python compute the input that causes a hole. False if translating again would not help."""
        if hole.remedy is None or not self._is_new_remedy(hole):
            return False
        self._left_to_python[hole.remedy] = hole.reason
        self._done.clear()
        return True

    def _is_new_remedy(self, hole: Hole) -> bool:
        return hole.remedy is not None and hole.remedy not in self._left_to_python

    def _from_python(self, expr: Expr, reason: str) -> Frame:
        if expr._name in self._python_frames:
            return self._python_frames[expr._name]
        meta, name = expr._meta, self.steps.new_name
        _require_supported_meta(meta)
        columns = [Field(name("col"), "column", *each) for each in zip(labels_of(meta), dtypes_of(meta), strict=True)]
        levels = [
            Field(name("col"), "index", (level, list(meta.index.names)), dtype)
            for level, dtype in enumerate(index_dtypes(meta.index))
        ]
        position = Field(name("col"), "position", None, INT64)
        self._python_frames[expr._name] = self.scan(
            expr,
            PythonTable(expr, [*columns, *levels, position], reason),
            [table_column(field.name, field.dtype) for field in columns],
            [table_column(field.name, field.dtype) for field in levels],
            table_column(position.name, INT64),
            Column(f"({position.name} / {2**ROW_BITS})", INT64, may_be_null=False),
        )
        return self._python_frames[expr._name]

    def scan(
        self,
        expr: Expr,
        table: FileTable | PythonTable,
        columns: Sequence[Value],
        index: Sequence[Value],
        position: Value,
        partition: Value,
        *,
        filters: tuple[str, ...] = (),
        is_costly: bool = False,
    ) -> Frame:
        """The rows of a new table."""
        name = self.steps.new_name("table")
        self.tables[name] = table
        frame = Frame(name, tuple(columns), filters, tuple(index), (SortKey(position),), origin=expr._name)
        frame = frame.partitioned(self.unknown_layout(expr) or partition, partition_bound(expr))
        return self.select(frame, is_costly=is_costly)

    def unknown_layout(self, expr: Expr, *checks: str) -> Hole | None:
        """None if the expression's partitions are final, and Dask can be asked about them without a computation.

        `checks` name the self-checks of what the caller assumes about these partitions.
        """
        if not self.is_tuned:
            return UNTUNED
        if divisions_of(expr) is None:
            return SAMPLED
        return layout_hole(reason) if (reason := self.find_change(*checks)) else None

    def may_move_filter_before(self, expr: Expr) -> bool:
        """True if Dask's optimizer has yet to run, and could push a later filter below this expression."""
        return expr._name in self._filtered

    def number_rows(self, expr: Expr, frame: Frame, within: Sequence[Value | None]) -> Frame:
        """Gives the rows the labels 0, 1, 2 and so on, restarting for each value of `within`."""
        labels = UNTUNED if self.may_move_filter_before(expr) else row_number(frame, within)
        return self.select(replace(frame, index=(labels,)))

    def select(
        self, frame: Frame, tail: str | None = None, *, is_costly: bool = False, is_unstable: bool = False
    ) -> Frame:
        """Makes the frame's values the columns of a new step. `tail` is the rest of the `SELECT`, from `FROM` on."""
        columns = [value for value in frame.values() if isinstance(value, Column)]
        texts = list(dict.fromkeys(text for it in columns for text in (it.sql, it.null_marker) if text))
        step = self.steps.add([(texts, tail or frame.from_clause())], is_costly, is_unstable)
        names = dict(zip(texts, step.columns, strict=True))

        def rename(value: Value) -> Value:
            if isinstance(value, Hole):
                return value
            marker = value.null_marker and names[value.null_marker]
            return Column(names[value.sql], value.dtype, value.may_be_null, value.may_be_nan, null_marker=marker)

        return replace(frame.map_values(rename), step=step.name, filters=())


def _require_supported_meta(meta: Any) -> None:
    require(type(meta) in (pd.DataFrame, pd.Series), f"a collection of {type(meta).__name__}")
    require(meta.ndim == 1 or meta.columns.is_unique, "columns with equal names")
    require(not meta.attrs, "a frame with attrs")


def lookup(frame: Frame, meta: Any, label: Any) -> Value:
    """The column or the level of the index that has this name."""
    require(isinstance(label, (str, int, tuple)), "a key that is not a name")
    names = list(meta.columns) if meta.ndim == 2 else []
    found = [value for name, value in zip(names, frame.columns, strict=False) if name == label]
    found += [value for name, value in zip(meta.index.names, frame.index, strict=False) if name == label]
    require(len(found) == 1, "a key that does not name one column")
    return found[0]
