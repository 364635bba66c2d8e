"""Translates Dask expressions with the rules in `rules/`, and collects the resulting CTEs and tables."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, TypeAlias, TypeVar

import numpy as np
import pandas as pd

from starling._dask_compat.expressions import InternalsChanged
from starling._frames.checks.self_checks import find_change
from starling._frames.convert import ROW_BITS, Field
from starling._frames.decline import (
    Code,
    Decline,
    Reason,
    UnsupportedColumn,
    no_rule,
    require,
    unsupported_layout,
)
from starling._frames.dtypes import INT64, dtypes_of, index_dtypes, labels_of
from starling._frames.expressions import Expr, divisions_of, is_expr, ndim_of, operation_of, partition_bound, walk
from starling._frames.tasks.file_inspection import FileInspector
from starling._frames.translate.column import Column, Value, literal, require_column, table_column
from starling._frames.translate.frame import Frame, SortKey
from starling._frames.translate.partitioning import FIRST_PARTITION, row_number
from starling._frames.translate.python_steps import Findings, PythonSteps
from starling._frames.translate.repetition import RepetitionLimit
from starling._frames.translate.sql import CteBuilder

_T = TypeVar("_T")
Rule: TypeAlias = Callable[["Translator", Expr], Frame]

RULES: Final[dict[str, Rule]] = {}
_SPECIAL_RULES: Final[dict[str, list[tuple[Callable[[Expr], bool], Rule]]]] = {}

NEEDS_OPTIMIZER: Final = UnsupportedColumn(
    Reason("labels, order or partitions that Dask's optimizer chooses", Code.NEEDS_OPTIMIZER), has_no_fallback=True
)
"""If a result needs this marker, the planner runs Dask's optimizer and translates again."""
DEPENDS_ON_SAMPLE: Final = unsupported_layout(
    Reason("labels, order or partitions that depend on the sample of a sort", Code.SORT_SAMPLE)
)
READER_PREFIX: Final = "reader of "
"""Before the name of a read: the `fallback_input` for which tasks read its files."""


def rule(*operations: str) -> Callable[[Rule], Rule]:
    """Registers the translation of these classes of expressions."""

    def register(function: Rule) -> Rule:
        RULES.update(dict.fromkeys(operations, function))
        return function

    return register


def special_rule(operation: str, applies: Callable[[Expr], bool]) -> Callable[[Rule], Rule]:
    """Registers the translation of some expressions of a class, which takes precedence over the class's rule."""

    def register(function: Rule) -> Rule:
        _SPECIAL_RULES.setdefault(operation, []).append((applies, function))
        return function

    return register


@dataclass(frozen=True)
class FileTable:
    """Files that the engine reads itself."""

    source: Any
    """The table in the form that `arrow_exchange` accepts."""
    paths: list[str]
    is_file_by_file: bool
    """True if each file is one of Dask's partitions."""


@dataclass(frozen=True)
class PythonTable:
    """Partitions that Python tasks compute."""

    expr: Expr
    fields: list[Field]
    reason: Reason


@dataclass(frozen=True)
class TaskSource:
    """A source that Python tasks read into Arrow, one for each of Dask's partitions, and only the needed columns."""

    fields: list[Field]
    calls: Callable[[list[Field]], list[tuple[Any, ...]]]
    """Given the needed fields: each task's function and arguments. It returns `as_partition` of `schema_of(fields)`."""
    description: str
    """For `explain`, so it must not contain credentials."""
    expr: Expr


class Translator:
    """Call it with an expression or a literal to get its :class:`Frame`."""

    def __init__(
        self,
        roots: list[Expr],
        is_optimized: bool,
        upstream_changes: set[str],
        inspector: FileInspector,
        findings: Findings,
    ) -> None:
        self.roots, self.inspector = roots, inspector
        self._upstream_changes = upstream_changes
        """Collects the changes in Dask or pandas that forced an operation to fall back to Python tasks."""
        self.is_optimized = is_optimized
        """True if the roots have been through Dask's logical optimizer."""
        self.assumed_tree_reduction: Expr | None = None
        """A grouping that is translated as if the optimizer had chosen one partition for it."""
        self.ctes = CteBuilder()
        self.python_steps = PythonSteps(self.ctes, findings)
        self.repetition = RepetitionLimit()
        self.tables: dict[str, FileTable | PythonTable | TaskSource] = {}
        self.unmatched_checks: dict[str, tuple[str, str]] = {}
        """For each outer join side assumed to have unmatched rows: its id, and a `SELECT` that returns one. Likewise
        for times that are assumed to have no NaT, with a `SELECT` that returns a row if that holds."""
        self.float_parts: dict[str, tuple[Expr, Frame, Column]] = {}
        """By the name of its check: each part of times that have NaT, with their frame and column."""
        self.category_checks: dict[str, Any] = {}
        """A `CategoryColumn` or `CategoryQuery` for each generated name that depends on unknown categories."""
        self.sources: dict[str, str] = {}
        """The name of the expression that each table stands for."""
        self.broadcast_joins: dict[str, tuple[str, str]] = {}
        """For each join that keeps the partitions of one input: the origin of that input, and the CTE of the other."""
        self.shuffled_joins: dict[str, dict[str, Value]] = {}
        """For each join whose inputs Dask shuffles: the CTE of each input, with the partition of its rows."""
        self.findings = findings
        filters = () if is_optimized else (expr for expr in walk(roots) if operation_of(expr) == "Filter")
        self._filtered = {expr._name for expr in walk(filters)}
        self._python_inputs: dict[str, Reason] = {}
        self._translations: dict[str, Frame | UnsupportedColumn] = {}
        self._python_frames: dict[str, Frame] = {}
        self._numbered: dict[str | None, Frame] = {}
        """The frames from :meth:`number_rows` whose labels do not restart, by their relations."""
        self.lacks_layout = False
        """True if an operation stays in Python because the engine cannot reproduce its order or partitioning."""

    def __call__(self, expr: Any) -> Frame:
        if not is_expr(expr):
            return Frame(None, (literal(expr),))
        if expr._name not in self._translations:
            try:
                self._translations[expr._name] = self._apply_rule(expr)
            except Decline as decline:
                self._translations[expr._name] = decline.unsupported
            except InternalsChanged as change:
                self._translations[expr._name] = UnsupportedColumn(self._record_change(str(change)))
        if isinstance(done := self._translations[expr._name], UnsupportedColumn):
            raise Decline(done)
        return done

    def _apply_rule(self, expr: Expr) -> Frame:
        operation = operation_of(expr)
        special = next((rule for applies, rule in _SPECIAL_RULES.get(operation, ()) if applies(expr)), None)
        require(special or operation in RULES, no_rule(operation))
        self.require_unchanged(operation)
        frame = (special or RULES[operation])(self, expr)
        if ndim_of(expr):
            _require_supported_meta(expr._meta)
            require(len(frame.columns) == len(labels_of(expr._meta)), no_rule(operation, " with these columns"))
            require(len(frame.index) == expr._meta.index.nlevels, no_rule(operation, " with this index"))
        return frame

    def find_change(self, *checks: str) -> Reason | None:
        """Runs these self-checks. Returns the reason for declining if one fails, and otherwise None."""
        change = next(filter(None, map(find_change, checks)), None)
        return self._record_change(change) if change else None

    def require_unchanged(self, *checks: str) -> None:
        if reason := self.find_change(*checks):
            raise Decline(reason)

    def _record_change(self, change: str) -> Reason:
        self._upstream_changes.add(change)
        return Reason(f"a change in Dask or pandas: {change}", Code.UPSTREAM_CHANGE)

    def input(self, expr: Expr) -> Frame:
        """Translates the input of a join, grouping, reduction or sort. If that is declined, Python tasks compute the
        input."""
        if expr._name in self._python_inputs:
            return self._from_python(expr, self._python_inputs[expr._name])
        try:
            frame = self(expr)
        except Decline as decline:
            if self._has_untried_fallback(decline.unsupported):
                raise
            return self._from_python(expr, decline.reason)

        def with_fallback(value: Value) -> Value:
            needs_fallback = (
                isinstance(value, UnsupportedColumn)
                and not value.has_no_fallback
                and not self._has_untried_fallback(value)
            )
            return (
                replace(value, fallback_input=expr._name)
                if needs_fallback and isinstance(value, UnsupportedColumn)
                else value
            )

        return frame.map_values(with_fallback)

    def with_fallbacks(self, plan: Callable[[], _T]) -> _T:
        """Calls `plan` until it succeeds, or needs an unsupported column that Python tasks cannot supply. After each
        decline, they compute one more input, and only what depends on that input is translated again."""
        while True:
            try:
                return plan()
            except Decline as decline:
                self.lacks_layout |= decline.unsupported.is_layout
                if not self._has_untried_fallback(decline.unsupported):
                    raise
                fallback = str(decline.unsupported.fallback_input)
                self._python_inputs[fallback] = decline.reason
                self._forget_dependents(fallback.removeprefix(READER_PREFIX))

    def _forget_dependents(self, name: str) -> None:
        """Also forgets the expressions that rules have built, whose inputs are not known."""
        independent: set[str] = set()
        exprs = list(walk(self.roots))
        for expr in exprs if any(expr._name == name for expr in exprs) else ():
            if expr._name != name and all(item._name in independent for item in expr.dependencies()):
                independent.add(expr._name)
        self._translations = {key: done for key, done in self._translations.items() if key in independent}

    def has_python_inputs(self) -> bool:
        return bool(self._python_inputs)

    def has_fallen_back(self, fallback_input: str) -> bool:
        return fallback_input in self._python_inputs

    def _has_untried_fallback(self, unsupported: UnsupportedColumn) -> bool:
        return unsupported.fallback_input is not None and unsupported.fallback_input not in self._python_inputs

    def _from_python(self, expr: Expr, reason: Reason) -> Frame:
        if expr._name not in self._python_frames:
            # If a shortcut failed, the program's functions would run again.
            self.ctes.uses_shortcuts = False
            found = self.findings.sources
            fields = [
                field._replace(dtype=found.get(dtype_key(expr._name, field), field.dtype))
                for field in self.fields_of(expr._meta)
            ]
            self._python_frames[expr._name] = self.scan_fields(expr, PythonTable(expr, fields, reason))
        return self._python_frames[expr._name]

    def fields_of(self, meta: Any) -> list[Field]:
        """New fields for partitions like `meta`: the columns, the levels of the index, and the position."""
        _require_supported_meta(meta)
        name = self.ctes.new_name
        columns = [Field(name("col"), "column", *item) for item in zip(labels_of(meta), dtypes_of(meta), strict=True)]
        levels = [
            Field(name("col"), "index", (level, list(meta.index.names)), dtype)
            for level, dtype in enumerate(index_dtypes(meta.index))
        ]
        return [*columns, *levels, Field(name("col"), "position", None, INT64)]

    def scan_fields(self, expr: Expr, table: PythonTable | TaskSource) -> Frame:
        """:meth:`scan` for a table whose fields are from :meth:`fields_of`."""
        position = table.fields[-1]
        return self.scan(
            expr,
            table,
            [table_column(field.name, field.dtype) for field in table.fields if field.source == "column"],
            [table_column(field.name, field.dtype) for field in table.fields if field.source == "index"],
            table_column(position.name, INT64),
            Column(f"({position.name} / {2**ROW_BITS})", INT64, may_be_null=False),
        )

    def scan(
        self,
        expr: Expr,
        table: FileTable | PythonTable | TaskSource,
        columns: Sequence[Value],
        index: Sequence[Value],
        position: Value,
        partition: Value,
        *,
        filters: tuple[str, ...] = (),
    ) -> Frame:
        """Registers a table, and returns a frame that scans it."""
        name = self.ctes.new_name("table")
        self.tables[name], self.sources[name] = table, expr._name
        frame = Frame(name, tuple(columns), filters, tuple(index), (SortKey(position),), origin=expr._name)
        frame = frame.partitioned(self.unknown_layout(expr) or partition, partition_bound(expr))
        return self.select(frame)

    def source_partition(self, frame: Frame) -> Value:
        """Each row's partition. For the rows of a scan it is that before Dask fuses any, which needs no optimizer."""
        tables = [self.tables[name] for name, source in self.sources.items() if source == frame.origin]
        if not tables or any(isinstance(table, FileTable) and not table.is_file_by_file for table in tables):
            return frame.partition or FIRST_PARTITION
        return Column(f"({require_column(frame.order[0].value).sql} / {2**ROW_BITS})", INT64, may_be_null=False)

    def unknown_layout(self, expr: Expr, *checks: str) -> UnsupportedColumn | None:
        """A marker if the expression's partitioning may still change or requires a computation, and otherwise
        None.

        `checks` names the self-checks for the caller's assumptions about that partitioning.
        """
        if not self.is_optimized:
            return NEEDS_OPTIMIZER
        if divisions_of(expr) is None:
            return DEPENDS_ON_SAMPLE
        return unsupported_layout(reason) if (reason := self.find_change(*checks)) else None

    def may_move_filter_before(self, expr: Expr) -> bool:
        """True if Dask's optimizer has yet to run, and could push a later filter below this expression."""
        return expr._name in self._filtered

    def number_rows(self, expr: Expr, frame: Frame, within: Sequence[Value | None]) -> Frame:
        """Resets the index to 0, 1, 2 and so on, restarting for each value of `within`."""
        labels = NEEDS_OPTIMIZER if self.may_move_filter_before(expr) else row_number(frame, within)
        if isinstance(labels, Column) and any(name is not None for name in expr._meta.index.names):
            # The partitions have no such name, as after a sort with `ignore_index`.
            labels = unsupported_layout("new labels, for which Dask's meta keeps the name of the old ones")
        frame = self.select(replace(frame, index=(labels,)))
        if isinstance(labels, Column) and not any(within):
            self._numbered[frame.relation] = frame
        return frame

    def has_default_labels(self, frame: Frame) -> bool:
        """True if the labels are 0, 1, 2 and so on, in the order of the rows."""
        numbered = self._numbered.get(frame.relation)
        return numbered is not None and numbered.is_aligned_with(frame) and numbered.order == frame.order

    def select(
        self,
        frame: Frame,
        tail: str | None = None,
        *,
        is_costly: bool = False,
        is_nondeterministic: bool = False,
        is_reduction: bool = False,
    ) -> Frame:
        """Wraps the frame in a new CTE, and returns a frame that selects from it. `tail` overrides the text from `FROM`
        on."""
        columns = [value for value in frame.values() if isinstance(value, Column)]
        texts = list(dict.fromkeys(text for item in columns for text in (item.sql, item.null_indicator) if text))
        cte = self.ctes.add([(texts, tail or frame.from_clause())], is_costly, is_nondeterministic, is_reduction)
        names = dict(zip(texts, cte.columns, strict=True))

        def rename(value: Value) -> Value:
            if isinstance(value, UnsupportedColumn):
                return value
            null_test_sql = value.null_indicator and names[value.null_indicator]
            return Column(
                names[value.sql], value.dtype, value.may_be_null, value.may_be_nan, null_indicator=null_test_sql
            )

        return replace(frame.map_values(rename), relation=cte.name, filters=())


def dtype_key(source: str, field: Field) -> str:
    """The key of a field's real dtype in `Findings.sources`."""
    return f"dtype of {field.source} {field.key!r} of {source}"


def _require_supported_meta(meta: Any) -> None:
    require(type(meta) in (pd.DataFrame, pd.Series), f"a collection of {type(meta).__name__}")
    require(meta.ndim == 1 or meta.columns.is_unique, "columns with equal names")
    require(not meta.attrs, "a frame with attrs")


def lookup(frame: Frame, meta: Any, label: Any) -> Value:
    """The column or the level of the index that has this name."""
    require(isinstance(label, (str, int, tuple)), "a key that is not a name")
    position = meta.columns.get_loc(label) if meta.ndim == 2 and label in meta.columns else None
    # pandas also finds the prefix of a tuple, and a time by its text.
    is_column = isinstance(position, (int, np.integer)) and meta.columns[position] == label
    found = list(frame.columns[position : position + 1]) if position is not None and is_column else []
    found += [value for name, value in zip(meta.index.names, frame.index, strict=False) if name == label]
    require(len(found) == 1, "a key that does not name one column")
    return found[0]
