"""Bounds the work that SQL repeats.

Dask computes a shared operand once, but SQL has a copy for each use. So a loop such as `x = x.where(x > 0, 0)` doubles
the engine's work in each iteration.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from starling._frames.decline import UnsupportedColumn
from starling._frames.translate.column import Column, Value

_FACTOR_MAX: Final = 2
_EXTRA_EVALUATIONS_MAX: Final = 12


class _Work(NamedTuple):
    evaluations: int
    """The number of operations with all their copies."""
    operations: frozenset[int]


class RepetitionLimit:
    def __init__(self) -> None:
        self._work: dict[str, _Work] = {}

    def check(self, result: Value, operands: Iterable[Value]) -> Value:
        """Returns the result of one operation, or a marker if its SQL has too many copies of earlier ones."""
        if not isinstance(result, Column) or result.sql in self._work or result.sql.isidentifier():
            return result
        texts = {item.sql for item in operands if isinstance(item, Column) and item.sql in self._work}
        rest, evaluations, operations = result.sql, 1, frozenset([len(self._work)])
        # One operand may be a part of another.
        for text in sorted(texts, key=len, reverse=True):
            evaluations += rest.count(text) * self._work[text].evaluations
            rest, operations = rest.replace(text, ""), operations | self._work[text].operations
        if evaluations > _FACTOR_MAX * len(operations) + _EXTRA_EVALUATIONS_MAX:
            return UnsupportedColumn("a column that is used again and again in its own formula")
        self._work[result.sql] = _Work(evaluations, operations)
        return result
