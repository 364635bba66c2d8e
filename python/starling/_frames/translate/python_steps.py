"""Row-wise operations that have no SQL translation. Python tasks compute these *steps* in the middle of a query.

The engine stores the rows, a task appends the step's column to each partition, and the query continues. Only the step's
operands are converted to pandas. Steps on the same rows share one such round trip, which is called a *stage*. Within a
stage, a step may read the results of earlier ones. If an operand turns out to have few distinct values, a `CASE`
replaces the stage (see `step_execution`).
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
"""The kinds of results that the engine accepts from a step. Categories are not among them, since they may differ
between partitions."""
KEY_KINDS: Final = {Kind.STRING, Kind.INTEGER, Kind.TIMESTAMP, Kind.CATEGORY}
"""The kinds of operands whose values a `CASE` can look up."""


class Evaluation(enum.Enum):
    """Which values a step's function has to be called with."""

    DISTINCT_VALUES = enum.auto()
    """A built-in method of one column, which needs to see each value only once."""
    ALL_ROWS = enum.auto()
    """A built-in function that needs all rows."""


class PartitionLayout(NamedTuple):
    """The SQL expressions that divide rows into Dask's partitions, and that order them."""

    partition: str | None
    npartitions: int
    order: tuple[str, ...]


@dataclass(frozen=True, eq=False)
class PythonStep:
    """A call of pandas or of a user's function that computes one column, or a frame that other steps take apart."""

    expr: Expr
    position: int
    """The position of the column in the expression's result, or -1 for a step that returns a whole frame."""
    function: Callable[..., Any]
    """Takes a series for each operand."""
    operands: Sequence[Value]
    evaluation: Evaluation
    example: Any
    """A result with the dtype that the step probably has."""
    needs_layout: bool
    """True if the values or their dtype may depend on the other rows of a partition."""
    needs_order: bool
    """True if the values themselves, and not only their dtype, may depend on those rows."""
    is_pure_function: bool = False
    """True for a user's function that gets only the distinct values. Its results may have any types."""

    @property
    def key(self) -> tuple[str, int]:
        """Identifies the step in all plans of a computation."""
        return self.expr._name, self.position

    @property
    def title(self) -> str:
        return step_name(self.expr) or "a step"

    @property
    def is_cheap(self) -> bool:
        """True if pandas computes the step in less time than it takes to move the rows to Python and back."""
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
class PythonOnlyResult(UnsupportedColumn):
    """A step's result that the engine cannot hold, such as periods. Later steps of its stage can read it."""

    name: str


@dataclass
class Findings:
    """What the earlier plans and runs of a computation have found out. Each new plan of it starts from these."""

    declined_write: Reason | None = None
    """Why the engine does not run the computation's `to_parquet`."""
    fully_matched: set[str] = field(default_factory=set)
    """The ids of the checks in `Translator.unmatched_checks` whose queries returned no row. They stand for join sides
    without unmatched rows, sums that fit their narrow dtype, timestamps that have NaT, and parts of times that are
    floats in only some partitions."""
    dtypes: dict[tuple[str, int], Dtype] = field(default_factory=dict)
    """The real dtype of each step whose example had another one, by `PythonStep.key`."""
    sources: dict[str, Any] = field(default_factory=dict)
    """What `source_checks` has found out: categories, the partitions that have rows, and dtypes that `meta` lacks."""
    partitions: dict[Any, Any] = field(default_factory=dict)
    """The computed partitions of stages, and those of sources that no query has consumed yet."""


@dataclass(eq=False)
class Stage:
    """One round trip of rows from the engine to Python tasks and back."""

    extension: Extension
    layout: PartitionLayout | None = None
    """None if the stage's steps accept any partitioning."""
    inputs: dict[str, str] = field(default_factory=dict)
    """For each SQL expression that the tasks read, the name of its column."""

    def has_rows_of(self, frame: Frame) -> bool:
        return self.extension.relation == frame.relation and self.extension.filters == frame.filters


class PythonSteps:
    """The steps of a translation. A step is known by the generated name of its result column."""

    def __init__(self, ctes: CteBuilder, results: Findings) -> None:
        self._ctes = ctes
        self.results = results
        self.steps: dict[str, PythonStep] = {}
        self.stages: dict[str, Stage] = {}
        """The stage of each step."""
        self.operand_names: dict[str, list[str]] = {}
        """For each step, its operands as names of inputs or of other steps."""
        self.needs_lookup: set[PythonStep] = set()
        """The steps that make the query slower than Python tasks, unless a `CASE` replaces their stage."""
        self._name_by_column: dict[Column, str] = {}

    def add(self, frame: Frame, step: PythonStep, has_layout: bool) -> Value:
        """Adds a step on the frame's rows. Returns its column, which is also valid for any subset of those rows.

        `has_layout` is False while Dask's optimizer may still change the frame's partitions.
        """
        layout = _layout_of(frame) if step.needs_layout and has_layout else None
        stage = self._choose_stage(frame, step, layout)
        name = self._ctes.new_name("col")
        # The SQL expressions that the engine must store for this step, by their names.
        needed_inputs: dict[str, str] = {}
        self.operand_names[name] = []
        for operand in step.operands:
            operand_name = self._add_operand(stage, operand, needed_inputs)
            self.operand_names[name].append(operand_name)
        if layout:
            stage.layout = layout
            if layout.partition:
                self._add_input(stage, layout.partition, needed_inputs)
            for sort_key in layout.order:
                self._add_input(stage, sort_key, needed_inputs)
        self.steps[name] = step
        self.stages[name] = stage
        self._ctes.add_column(stage.extension, name, needed_inputs)

        dtype = self.dtype_of(name)
        if dtype is None or kind_of(dtype) not in RESULT_KINDS:
            return PythonOnlyResult(unsupported_dtype(dtype, f" of {step.title}"), name=name)
        column = require_column(table_column(name, dtype))
        self._name_by_column[column] = name
        return column

    def dtype_of(self, name: str) -> Dtype:
        """The dtype that a run has found for the step, or else that of its example. None for a whole frame."""
        step = self.steps[name]
        example_dtype = step.example.dtype if step.example.ndim == 1 else None
        return self.results.dtypes.get(step.key, example_dtype)

    def producer(self, frame: Frame, value: Value) -> PythonStep | None:
        """The step whose result this value is, if that step runs on exactly the frame's rows."""
        name = self._producer_name(value)
        if name is None or not self.stages[name].has_rows_of(frame):
            return None
        return self.steps[name]

    def needed_for(self, names: Collection[str]) -> list[str]:
        """The names of the steps that a query with these generated names has to run, in the order of execution."""
        needed = {name for name in self.steps if name in names}
        # A step reads only earlier ones, so one pass backwards finds all indirect operands.
        for name in reversed(self.steps):
            if name in needed:
                needed.update(self.operand_names[name])
        return [name for name in self.steps if name in needed]

    def steps_for(self, names: Collection[str], *evaluations: Evaluation) -> list[PythonStep]:
        """The steps of :meth:`needed_for`. If any evaluations are given, only the steps that have one of them."""
        steps = [self.steps[name] for name in self.needed_for(names)]
        if not evaluations:
            return steps
        return [step for step in steps if step.evaluation in evaluations]

    def _producer_name(self, value: Value) -> str | None:
        """The name of the step whose result this value is, or None."""
        if isinstance(value, Column):
            return self._name_by_column.get(value)
        if isinstance(value, PythonOnlyResult):
            return value.name
        return None

    def _add_operand(self, stage: Stage, operand: Value, needed_inputs: dict[str, str]) -> str:
        """Returns the name under which the stage's tasks find the operand, and adds what it needs to the inputs."""
        producer_name = self._producer_name(operand)
        if producer_name is not None and self.stages[producer_name] is stage:
            needed_inputs.update(stage.extension.columns[producer_name])
            return producer_name
        return self._add_input(stage, require_column(operand).sql, needed_inputs)

    def _add_input(self, stage: Stage, sql: str, needed_inputs: dict[str, str]) -> str:
        """Returns the name of an SQL expression among the stage's inputs. Steps share equal expressions."""
        if sql not in stage.inputs:
            stage.inputs[sql] = self._ctes.new_name("col")
        name = stage.inputs[sql]
        needed_inputs[name] = sql
        return name

    def _choose_stage(self, frame: Frame, step: PythonStep, layout: PartitionLayout | None) -> Stage:
        """Returns the last stage on the frame's rows if the step can join it, and otherwise a new one."""
        stage = self._find_last_stage(frame)
        if stage is not None and self._can_join(stage, step, layout):
            return stage
        # A new stage gets all operands from the engine.
        for operand in step.operands:
            require_column(operand)
        return Stage(self._ctes.add_extension(str(frame.relation), frame.filters))

    def _find_last_stage(self, frame: Frame) -> Stage | None:
        for stage in reversed(self.stages.values()):
            if stage.has_rows_of(frame):
                return stage
        return None

    def _can_join(self, stage: Stage, step: PythonStep, layout: PartitionLayout | None) -> bool:
        """True if the layouts agree, and each operand is a result of the stage or can be computed before it."""
        if layout is not None and stage.layout not in (None, layout):
            return False
        operands_from_engine = []
        for operand in step.operands:
            producer_name = self._producer_name(operand)
            if producer_name is None or self.stages[producer_name] is not stage:
                operands_from_engine.append(require_column(operand).sql)
        return self._ctes.can_read(stage.extension, generated_names(operands_from_engine))


def _layout_of(frame: Frame) -> PartitionLayout:
    """Declines unless the rows are in ascending order of keys without missing values."""
    sort_columns = [require_column(key.value) for key in frame.order]
    is_ascending = all(key.is_ascending for key in frame.order)
    may_be_missing = any(column.may_be_missing for column in sort_columns)
    require(sort_columns and is_ascending and not may_be_missing, "a step in Python on rows in this order")
    partition = require_column(frame.partition).sql if frame.partition else None
    distinct_keys = dict.fromkeys(column.sql for column in sort_columns)
    return PartitionLayout(partition, frame.npartitions, tuple(distinct_keys))


def try_on_examples(function: Callable[..., Any], examples: Iterable[Any]) -> Any:
    """The result of a built-in function, or None if it raises."""
    try:
        with probing("example"):
            return function(*examples)
    except Exception:
        return None
