"""Unsupported translations: `Decline` rejects an expression, and a `Hole` marks one untranslated column."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Hole:
    """A column without a translation. It declines a query only if the result needs it."""

    reason: str
    remedy: str | None = None
    """The name of an expression: if Python computes that one, the engine gets the column."""
    is_final: bool = False
    """True if the engine cannot take the column from Python either."""
    is_layout: bool = False
    """True if it stands for the order or the partitions that Python's tasks would give the rows."""


def layout_hole(reason: str) -> Hole:
    """Labels, order or partitions that the engine cannot reproduce, whichever executor computes its input."""
    return Hole(reason, is_final=True, is_layout=True)


class Decline(Exception):
    """The engine's semantics differ from pandas', or are unknown."""

    def __init__(self, cause: str | Hole) -> None:
        self.hole = Hole(cause) if isinstance(cause, str) else cause
        super().__init__(self.hole.reason)


def require(condition: object, reason: str) -> None:
    """Declines unless the condition holds. The reason names what has no translation."""
    if not condition:
        raise Decline(reason)
