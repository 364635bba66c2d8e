"""Row-wise steps without SQL, which Python tasks compute in the middle of a query.

The engine stores the rows, a task appends the step's column to each partition, and the query goes on. Only the operands
become pandas. Steps on the same rows share one such *stage*, where each may read the results of those before it. If an
operand turns out to have few distinct values, a `CASE` replaces the stage (`step_execution`).
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from starling._frames.checks.self_checks import probing
from starling._frames.decline import (
    Reason,
    UnsupportedColumn,
    require,
    unsupported_dtype,
)
from starling._frames.dtypes import NUMBERS, Dtype, Kind, kind_of
from starling._frames.expressions import Expr, operation_of
from starling._frames.translate.column import Column, Value, require_column, table_column
from starling._frames.translate.frame import Frame
from starling._frames.translate.sql import CteBuilder, Extension, generated_names
from starling._frames.translate.step_names import step_name

RESULT_KINDS: Final = {*NUMBERS, Kind.BOOLEAN, Kind.UNSIGNED, Kind.STRING, Kind.TIMESTAMP, Kind.DATE}
"""A step's categories may depend on the partition."""
KEY_KINDS: Final = {Kind.STRING, Kind.INTEGER, Kind.TIMESTAMP, Kind.CATEGORY}
"""A `CASE` can look values of these kinds up."""


class Evaluation(enum.Enum):
    DISTINCT_VALUES = enum.auto()
    """A built-in method of one column, which needs to see each value only once."""
    ALL_ROWS = enum.auto()
    USER_FUNCTION = enum.auto()
    """It gets all rows, exactly once."""


class Layout(NamedTuple):
    """Dask's partitions, as SQL."""

    partition: str | None
    npartitions: int
    order: tuple[str, ...]


@dataclass(frozen=True, eq=False)
class Step:
    expr: Expr
    position: int
    """Of the column in the expression's result. A step that returns a whole frame has -1."""
    function: Callable[..., Any]
    """Takes a series for each operand."""
    operands: Sequence[Value]
    evaluation: Evaluation
    example: Any
    """A result with the dtype that the step probably has."""
    needs_layout: bool
    """True if the values or their dtype may depend on the other rows of a partition."""
    needs_order: bool
    """True if the values do."""
    is_pure_function: bool = False
    """True for a user's function that gets only the distinct values. Its results may have any types."""

    @property
    def key(self) -> tuple[str, int]:
        return self.expr._name, self.position

    @property
    def title(self) -> str:
        return step_name(self.expr) or "a step"

    @property
    def is_cheap(self) -> bool:
        """True if pandas computes it for all rows in less time than their round trip takes."""
        operation = operation_of(self.expr)
        if operation == "FunctionMap":
            return self.expr.accessor == "str" and self.expr.attr not in ("extract", "split", "rsplit")
        if operation == "AsType":
            return kind_of(self.example.dtype) is not Kind.STRING
        return operation in ("Isin", "Replace", "Map")

    @property
    def reason(self) -> str:
        rows = "the distinct values" if self.evaluation is Evaluation.DISTINCT_VALUES else "all rows"
        return f"the engine lacks this step, so pandas computes it within the query, on {rows}"


@dataclass(frozen=True, kw_only=True)
class Intermediate(UnsupportedColumn):
    """A step's result that the engine cannot hold, such as periods. Later steps of its stage can read it."""

    name: str


@dataclass
class Findings:
    """What the plans and runs of a computation have shown. It keeps them when it is planned again."""

    declined_write: Reason | None = None
    """Why the engine does not run the computation's `to_parquet`."""
    fully_matched: set[str] = field(default_factory=set)
    """The ids of the join sides that have no unmatched rows, and of the times that have NaT."""
    dtypes: dict[tuple[str, int], Dtype] = field(default_factory=dict)
    """For the steps whose example had another dtype."""
    sources: dict[str, Any] = field(default_factory=dict)
    """What `source_checks` has found out: categories, the partitions that have rows, and dtypes that `meta` lacks."""
    partitions: dict[Any, Any] = field(default_factory=dict)
    """Those of stages, and of sources that no query has consumed yet."""


@dataclass(eq=False)
class Stage:
    extension: Extension
    layout: Layout | None = None
    inputs: dict[str, str] = field(default_factory=dict)
    """The name under which the tasks find each SQL expression."""


class PythonSteps:
    """The steps of a translation, by the names of their columns."""

    def __init__(self, ctes: CteBuilder, results: Findings) -> None:
        self._ctes, self.results = ctes, results
        self.steps: dict[str, Step] = {}
        self.stages: dict[str, Stage] = {}
        self.operand_names: dict[str, list[str]] = {}
        """For each step, its operands as names of inputs or of other steps."""
        self.needs_lookup: set[Step] = set()
        """The steps for which tasks are faster than the query, unless a `CASE` replaces their stage."""
        self._outputs: dict[Column, str] = {}

    def add(self, frame: Frame, step: Step, has_layout: bool) -> Value:
        """Returns the step's column, which is valid for the frame's rows and for any subset of them."""
        layout = _layout_of(frame) if step.needs_layout and has_layout else None
        stage = self._stage_for(frame, step, layout)
        name, needed = self._ctes.new_name("col"), dict[str, str]()
        self.operand_names[name] = []
        for operand in step.operands:
            source = self._name_of(operand)
            if source is not None and self.stages[source] is stage:
                needed |= stage.extension.columns[source]
            else:
                source = self._input(stage, require_column(operand).sql, needed)
            self.operand_names[name].append(source)
        if layout:
            stage.layout = layout
            for text in filter(None, (layout.partition, *layout.order)):
                self._input(stage, text, needed)
        self.steps[name], self.stages[name] = step, stage
        self._ctes.add_column(stage.extension, name, needed)
        dtype = self.dtype_of(name)
        if dtype is None or kind_of(dtype) not in RESULT_KINDS:
            return Intermediate(unsupported_dtype(dtype, f" of {step.title}"), name=name)
        column = require_column(table_column(name, dtype))
        self._outputs[column] = name
        return column

    def dtype_of(self, name: str) -> Dtype:
        step = self.steps[name]
        return self.results.dtypes.get(step.key, step.example.dtype if step.example.ndim == 1 else None)

    def producer(self, frame: Frame, value: Value) -> Step | None:
        """The step whose result this is, if it runs on exactly the frame's rows."""
        name = self._name_of(value)
        return self.steps[name] if name is not None and _has_rows(self.stages[name], frame) else None

    def needed_for(self, names: Collection[str]) -> list[str]:
        """The steps that a query with these generated names runs, in their order."""
        needed = {name for name in self.steps if name in names}
        for name in reversed(self.steps):
            if name in needed:
                needed.update(self.operand_names[name])
        return [name for name in self.steps if name in needed]

    def steps_for(self, names: Collection[str], *evaluations: Evaluation) -> list[Step]:
        steps = (self.steps[name] for name in self.needed_for(names))
        return [step for step in steps if not evaluations or step.evaluation in evaluations]

    def _name_of(self, value: Value) -> str | None:
        if isinstance(value, Column):
            return self._outputs.get(value)
        return value.name if isinstance(value, Intermediate) else None

    def _input(self, stage: Stage, text: str, needed: dict[str, str]) -> str:
        if text not in stage.inputs:
            stage.inputs[text] = self._ctes.new_name("col")
        needed[stage.inputs[text]] = text
        return stage.inputs[text]

    def _stage_for(self, frame: Frame, step: Step, layout: Layout | None) -> Stage:
        """The last stage on these rows, if its query can compute the operands, and otherwise a new one."""
        stage = next((stage for stage in reversed(self.stages.values()) if _has_rows(stage, frame)), None)
        if stage and (layout is None or stage.layout in (None, layout)):
            outside = (value for value in step.operands if self.stages.get(self._name_of(value) or "") is not stage)
            if self._ctes.can_read(stage.extension, generated_names(require_column(it).sql for it in outside)):
                return stage
        for operand in step.operands:
            require_column(operand)
        return Stage(self._ctes.add_extension(str(frame.relation), frame.filters))


def _has_rows(stage: Stage, frame: Frame) -> bool:
    return (stage.extension.relation, stage.extension.filters) == (frame.relation, frame.filters)


def _layout_of(frame: Frame) -> Layout:
    keys = [require_column(key.value) for key in frame.order]
    is_plain = all(key.is_ascending for key in frame.order) and not any(key.may_be_missing for key in keys)
    require(keys and is_plain, "a step in Python on rows in this order")
    partition = require_column(frame.partition).sql if frame.partition else None
    return Layout(partition, frame.npartitions, tuple(dict.fromkeys(key.sql for key in keys)))


def try_on_examples(function: Callable[..., Any], examples: Iterable[Any]) -> Any:
    """The result of a built-in function, or None if it raises."""
    try:
        with probing("example"):
            return function(*examples)
    except Exception:
        return None
