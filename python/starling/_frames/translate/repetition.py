"""Bounds the work that SQL repeats.

Dask computes a shared operand once, but SQL has a copy for each use. So a loop such as `x = x.where(x > 0, 0)` doubles
the engine's work in each iteration.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from starling._frames.decline import UnsupportedColumn
from starling._frames.translate.column import Column, Value

_EVALUATIONS_PER_OPERATION_MAX: Final = 2
"""How many operations the SQL of a column may evaluate for each one that Dask would run."""
_EXTRA_EVALUATIONS_MAX: Final = 12
"""A fixed allowance on top of that, so that a short formula may repeat its operands more often."""


class _Work(NamedTuple):
    """The cost of one SQL expression."""

    evaluations: int
    """The number of operations that the engine evaluates. A repeated operation counts each time."""
    operation_ids: frozenset[int]
    """The distinct operations, each of which Dask would run once."""


class RepetitionLimit:
    def __init__(self) -> None:
        self._work_by_sql: dict[str, _Work] = {}

    def check(self, result: Value, operands: Iterable[Value]) -> Value:
        """Returns an operation's `result`, or an `UnsupportedColumn` if its SQL repeats operands too often."""
        if not isinstance(result, Column) or result.sql in self._work_by_sql or result.sql.isidentifier():
            return result
        operand_sqls = {item.sql for item in operands if isinstance(item, Column) and item.sql in self._work_by_sql}

        # Start with the new operation itself, and add the work of its operands.
        new_operation_id = len(self._work_by_sql)
        operation_ids = frozenset([new_operation_id])
        evaluations = 1
        # One operand's SQL may contain another's. To count nothing twice, count the longest first, and then remove it.
        uncounted_sql = result.sql
        for operand_sql in sorted(operand_sqls, key=len, reverse=True):
            operand_work = self._work_by_sql[operand_sql]
            evaluations += uncounted_sql.count(operand_sql) * operand_work.evaluations
            uncounted_sql = uncounted_sql.replace(operand_sql, "")
            operation_ids |= operand_work.operation_ids

        if evaluations > _EVALUATIONS_PER_OPERATION_MAX * len(operation_ids) + _EXTRA_EVALUATIONS_MAX:
            return UnsupportedColumn("a column that is used again and again in its own formula")
        self._work_by_sql[result.sql] = _Work(evaluations, operation_ids)
        return result
