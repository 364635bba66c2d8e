"""How translation to SQL fails: `Decline` rejects a whole expression, and `UnsupportedColumn` marks a single column."""

from __future__ import annotations

import enum
from dataclasses import dataclass
from typing import Final, NamedTuple


class Code(enum.Enum):
    """The kinds of reasons that have advice, or on which the planner acts."""

    OTHER = enum.auto()
    NO_RULE = enum.auto()
    SMALL_INPUTS = enum.auto()
    UNSORTED_GROUPS = enum.auto()
    UNOBSERVED_GROUPS = enum.auto()
    AGGREGATION_BY_FUNCTION = enum.auto()
    MERGE_INDICATOR = enum.auto()
    KEY_DTYPES = enum.auto()
    MERGE_ON_INDEX = enum.auto()
    OBJECT_DTYPE = enum.auto()
    CUSTOM_SORT = enum.auto()
    TIES = enum.auto()
    SORT_SAMPLE = enum.auto()
    REGULAR_EXPRESSION = enum.auto()
    UNKNOWN_CATEGORIES = enum.auto()
    EXTREME_BY_GROUP = enum.auto()
    STEPS_AFTER_REDUCTION = enum.auto()
    CSV_FUNCTIONS = enum.auto()
    STEPS_BEFORE_RESAMPLE = enum.auto()
    BESIDE_MEDIAN = enum.auto()
    META_MISMATCH = enum.auto()
    MANY_COLUMNS = enum.auto()
    SHARED_INPUT = enum.auto()
    FUTURES_OF_FUNCTIONS = enum.auto()
    MANY_SCANS = enum.auto()
    WRITE_OPTIONS = enum.auto()
    WRITE_SCHEMA = enum.auto()
    OLD_PANDAS = enum.auto()
    UPSTREAM_CHANGE = enum.auto()
    NO_HEAVY_WORK = enum.auto()
    NEEDS_OPTIMIZER = enum.auto()


class Reason(NamedTuple):
    """Why the engine does not compute something. Only people read the text."""

    text: str
    code: Code = Code.OTHER
    operation: str = ""
    """For `NO_RULE`: the class of Dask's expression. The text follows its name."""


UNKNOWN_CATEGORIES: Final = Reason("unknown categories", Code.UNKNOWN_CATEGORIES)


def no_rule(operation: str, detail: str = "") -> Reason:
    return Reason(detail, Code.NO_RULE, operation)


def unsupported_dtype(dtype: object, detail: str = "") -> Reason:
    return Reason(f"the dtype {dtype}{detail}", Code.OBJECT_DTYPE if str(dtype) == "object" else Code.OTHER)


@dataclass(frozen=True)
class UnsupportedColumn:
    """Stands for a column that has no SQL translation. The query is declined only if its result needs the column."""

    cause: Reason | str
    """A plain string has the code `OTHER`."""
    fallback_input: str | None = None
    """The name of an input expression that Python tasks can compute instead, to supply this column to the engine."""
    has_no_fallback: bool = False
    """True if Python tasks cannot supply the column either."""
    is_layout: bool = False
    """True if the column is the row order or partition number that Python tasks would produce."""

    @property
    def reason(self) -> Reason:
        return Reason(self.cause) if isinstance(self.cause, str) else self.cause


def unsupported_layout(reason: Reason | str) -> UnsupportedColumn:
    """An index, row order or partitioning that the engine cannot reproduce, whoever computes its input."""
    return UnsupportedColumn(reason, has_no_fallback=True, is_layout=True)


class Decline(Exception):
    """Raised when an expression cannot run on the engine, because the SQL semantics differ from pandas' or are
    unknown."""

    def __init__(self, cause: Reason | str | UnsupportedColumn) -> None:
        if not isinstance(cause, UnsupportedColumn):
            cause = UnsupportedColumn(cause)
        elif type(cause) is not UnsupportedColumn:
            # A subclass describes an operand's values, which the result of the declined operation does not have.
            cause = UnsupportedColumn(cause.cause, cause.fallback_input, cause.has_no_fallback, cause.is_layout)
        self.unsupported: UnsupportedColumn = cause
        self.reason = cause.reason
        super().__init__(self.reason.operation + self.reason.text)


def require(condition: object, reason: Reason | str | UnsupportedColumn) -> None:
    """Raises `Decline` unless the condition holds. `reason` names the unsupported feature."""
    if not condition:
        raise Decline(reason)
