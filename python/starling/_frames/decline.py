"""How translation to SQL fails: `Decline` rejects a whole expression, and `UnsupportedColumn` marks a single column."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class UnsupportedColumn:
    """A placeholder for a column that has no SQL translation. The query is declined only if its result needs the
    column."""

    reason: str
    fallback_input: str | None = None
    """The name of an input expression that Python tasks can compute instead, to supply this column to the engine."""
    has_no_fallback: bool = False
    """True if Python tasks cannot supply the column either."""
    is_layout: bool = False
    """True if the column is the row order or partition number that Python tasks would produce."""


def unsupported_layout(reason: str) -> UnsupportedColumn:
    """A placeholder for an index, row order or partitioning that the engine cannot reproduce, whoever computes its
    input."""
    return UnsupportedColumn(reason, has_no_fallback=True, is_layout=True)


class Decline(Exception):
    """Raised when an expression cannot run on the engine, because the SQL semantics differ from pandas' or are
    unknown."""

    def __init__(self, cause: str | UnsupportedColumn) -> None:
        if isinstance(cause, str):
            cause = UnsupportedColumn(cause)
        elif type(cause) is not UnsupportedColumn:
            # A subclass describes an operand's values, which the result of the declined operation does not have.
            cause = UnsupportedColumn(cause.reason, cause.fallback_input, cause.has_no_fallback, cause.is_layout)
        self.unsupported: UnsupportedColumn = cause
        super().__init__(cause.reason)


def require(condition: object, reason: str) -> None:
    """Raises `Decline` unless the condition holds. `reason` names the unsupported feature."""
    if not condition:
        raise Decline(reason)
