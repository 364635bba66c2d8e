"""Translates Dask's expressions by the rules in `rules/`, and keeps the steps and tables that these make."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, TypeAlias

import pandas as pd

from starling._frames.column import Column, Value, literal, stored
from starling._frames.convert import Field
from starling._frames.decline import Decline, Hole, require
from starling._frames.dtypes import INT64, dtypes_of, index_dtypes, labels_of
from starling._frames.expressions import Expr, is_expr, ndim_of, operation_of, partition_count
from starling._frames.frame import Frame, Layout, SortKey
from starling._frames.sql import Steps

Rule: TypeAlias = Callable[["Translator", Expr], Frame]

RULES: Final[dict[str, Rule]] = {}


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

    def __init__(self, without_gaps: Collection[str] = ()) -> None:
        self.steps = Steps()
        self.tables: dict[str, FileTable | PythonTable] = {}
        self.gap_checks: dict[str, tuple[str, str]] = {}
        """For a side of an outer join that is assumed to have gaps: its id, and a `SELECT` that has a row if so."""
        self.without_gaps = without_gaps
        """The ids of the sides for which that was wrong."""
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
        if isinstance(done := self._done[expr._name], Hole):
            raise Decline(done)
        return done

    def _apply_rule(self, expr: Expr) -> Frame:
        operation = operation_of(expr)
        require(operation in RULES, operation)
        frame = RULES[operation](self, expr)
        if ndim_of(expr):
            _require_plain(expr._meta)
            require(len(frame.columns) == len(labels_of(expr._meta)), f"{operation} with these columns")
            require((len(frame.index) or 1) == expr._meta.index.nlevels, f"{operation} with this index")
        return frame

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
            return Hole(value.reason, expr._name) if lacks_one and isinstance(value, Hole) else value

        return frame.map_values(with_remedy)

    def try_remedy(self, hole: Hole) -> bool:
        """Leaves the cause of a hole to Python. False if another translation would end in the same way."""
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
        _require_plain(meta)
        columns = [Field(name("col"), "column", *each) for each in zip(labels_of(meta), dtypes_of(meta), strict=True)]
        levels = [
            Field(name("col"), "index", (level, list(meta.index.names)), dtype)
            for level, dtype in enumerate(index_dtypes(meta.index))
        ]
        position = Field(name("col"), "position", None, INT64)
        self._python_frames[expr._name] = self.scan(
            expr,
            PythonTable(expr, [*columns, *levels, position], reason),
            *([stored(field.name, field.dtype) for field in fields] for fields in (columns, levels, [position])),
        )
        return self._python_frames[expr._name]

    def scan(
        self,
        expr: Expr,
        table: FileTable | PythonTable,
        columns: Sequence[Value],
        index: Sequence[Value],
        order: Sequence[Value],
        *,
        filters: tuple[str, ...] = (),
        is_costly: bool = False,
    ) -> Frame:
        """The rows of a new table."""
        name, count = self.steps.new_name("table"), partition_count(expr)
        self.tables[name] = table
        keys, layout = tuple(map(SortKey, order)), Layout.SINGLE if count == 1 else Layout.FIXED
        frame = Frame(name, tuple(columns), filters, tuple(index), keys, len(keys), layout, count, origin=expr._name)
        return self.select(frame, is_costly=is_costly)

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


def _require_plain(meta: Any) -> None:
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
