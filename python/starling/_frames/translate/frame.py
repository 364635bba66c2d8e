"""The SQL translation of a DataFrame, Series or scalar: a relation, with filters and column expressions over it."""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import NamedTuple

from starling._frames.dtypes import Kind
from starling._frames.translate.column import Value, require_column


class SortKey(NamedTuple):
    value: Value
    is_ascending: bool = True
    nulls_first: bool = False

    @property
    def sql(self) -> str:
        direction = "ASC" if self.is_ascending else "DESC"
        column = require_column(self.value)
        # The engine sorts -0.0 before 0.0, and the sum is never -0.0.
        value = f"{column.without_nan} + 0" if column.kind is Kind.FLOAT else column.without_nan
        return f"{value} {direction} NULLS {'FIRST' if self.nulls_first else 'LAST'}"


class Shuffle(enum.Enum):
    """The kind of operation for which Python tasks would have shuffled the rows."""

    GROUPS = enum.auto()
    JOIN = enum.auto()


@dataclass(frozen=True, eq=False)
class Frame:
    """A translated collection. Its index, row order and partition number are hidden columns, pruned unless the result
    needs them.

    Each is either exactly what Python tasks would produce, or an `UnsupportedColumn`.
    """

    relation: str | None
    """The name of the table or CTE to select from. None for a scalar."""
    columns: tuple[Value, ...]
    filters: tuple[str, ...] = ()
    index: tuple[Value, ...] = ()
    order: tuple[SortKey, ...] = ()
    """A total order of the rows across all partitions."""
    partition: Value | None = None
    """The number of each row's partition. None if there is only one."""
    npartitions: int = 1
    """Only an upper bound if `partition` is unsupported."""
    shuffle: Shuffle | None = None
    origin: str = ""
    """The name of the expression that produced this set of rows."""

    def from_clause(self, more_filters: Iterable[str] = ()) -> str:
        conditions = " AND ".join((*self.filters, *more_filters))
        return "" if self.relation is None else f"FROM {self.relation}" + (f" WHERE {conditions}" if conditions else "")

    def order_clause(self) -> str:
        keys = ", ".join(dict.fromkeys(key.sql for key in self.order))
        return f"ORDER BY {keys}" if keys else ""

    def partitioned(self, partition: Value | None, npartitions: int, shuffle: Shuffle | None = None) -> Frame:
        """Returns a copy with a different partitioning."""
        if npartitions == 1:
            return replace(self, partition=None, npartitions=1, shuffle=None)
        return replace(self, partition=partition, npartitions=npartitions, shuffle=shuffle)

    def values(self) -> list[Value]:
        """All columns, with the hidden ones."""
        partition = [self.partition] if self.partition else []
        return [*self.columns, *self.index, *(key.value for key in self.order), *partition]

    def map_values(self, function: Callable[[Value], Value]) -> Frame:
        """Applies the function to all columns, in the order of :meth:`values`."""
        return replace(
            self,
            columns=tuple(map(function, self.columns)),
            index=tuple(map(function, self.index)),
            order=tuple(key._replace(value=function(key.value)) for key in self.order),
            partition=self.partition and function(self.partition),
        )

    def includes(self, other: Frame) -> bool:
        """True if the other frame's rows are a subset of this frame's, with the same labels and order."""
        is_compatible = (self.relation, self.origin, self.index) == (other.relation, other.origin, other.index)
        return is_compatible and other.filters[: len(self.filters)] == self.filters

    def is_aligned_with(self, other: Frame) -> bool:
        return self.includes(other) and other.includes(self)
