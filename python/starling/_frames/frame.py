"""A translated frame, series or scalar: a set of rows, and expressions over it."""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import NamedTuple

from starling._frames.column import Column, Value, known
from starling._frames.decline import Hole
from starling._frames.dtypes import Kind


class SortKey(NamedTuple):
    value: Value
    is_ascending: bool = True
    nulls_first: bool = False

    @property
    def sql(self) -> str:
        direction = "ASC" if self.is_ascending else "DESC"
        column = known(self.value)
        # The engine sorts -0.0 before 0.0, and the sum is never -0.0.
        value = f"{column.without_nan} + 0" if column.kind is Kind.FLOAT else column.without_nan
        return f"{value} {direction} NULLS {'FIRST' if self.nulls_first else 'LAST'}"


class Layout(enum.Enum):
    """How Dask would spread the rows over partitions."""

    SINGLE = enum.auto()
    GROUPS = enum.auto()
    """By the hash of unique keys."""
    SHUFFLED = enum.auto()
    """By the hash of a join's keys."""
    FIXED = enum.auto()
    """By files or ranges, which the engine cannot reproduce."""


@dataclass(frozen=True, eq=False)
class Frame:
    """Index, order and partitioning are hidden columns, which cost nothing unless the result needs them."""

    step: str | None
    """None for a scalar."""
    columns: tuple[Value, ...]
    filters: tuple[str, ...] = ()
    index: tuple[Value, ...] = ()
    """Empty if Dask's labels are accidents of its partitions."""
    order: tuple[SortKey, ...] = ()
    """Unless it has a hole, no two rows are equal in all of these."""
    promised_keys: int = 0
    """The number of the first keys of `order` on which a program may rely."""
    layout: Layout = Layout.SINGLE
    partitions: int = 1
    hash_keys: tuple[Value, ...] = ()
    origin: str = ""
    """The name of the expression that made these rows. Dask pairs the partitions of frames of one origin."""

    @property
    def is_ordered(self) -> bool:
        return self.promised_keys == len(self.order)

    def from_clause(self, more_filters: Iterable[str] = ()) -> str:
        conditions = " AND ".join((*self.filters, *more_filters))
        return "" if self.step is None else f"FROM {self.step}" + (f" WHERE {conditions}" if conditions else "")

    def sort_keys(self) -> list[SortKey]:
        """The promised keys, and those of the others that are translated."""
        rest = [key for key in self.order[self.promised_keys :] if isinstance(key.value, Column)]
        return [*self.order[: self.promised_keys], *rest]

    @property
    def has_ties(self) -> bool:
        """True if only the values themselves tell some rows apart, as in CSV."""
        return any(isinstance(key.value, Hole) and not key.value.is_final for key in self.order)

    def total_order(self) -> list[SortKey]:
        """Keys that put the rows into the same order in every run."""
        values = (*self.index, *self.columns) if self.has_ties else ()
        return [*self.sort_keys(), *(SortKey(value) for value in values if isinstance(value, Column))]

    def order_clause(self) -> str:
        keys = ", ".join(key.sql for key in self.total_order())
        return f"ORDER BY {keys}" if keys else ""

    def values(self) -> list[Value]:
        """All columns, with the hidden ones."""
        return [*self.columns, *self.index, *(key.value for key in self.order), *self.hash_keys]

    def map_values(self, function: Callable[[Value], Value]) -> Frame:
        """Calls the function in the order of :meth:`values`."""
        return replace(
            self,
            columns=tuple(map(function, self.columns)),
            index=tuple(map(function, self.index)),
            order=tuple(key._replace(value=function(key.value)) for key in self.order),
            hash_keys=tuple(map(function, self.hash_keys)),
        )

    def includes(self, other: Frame) -> bool:
        """True if the other's rows are some of these, with the same labels and order."""
        is_alike = (self.step, self.origin, self.index) == (other.step, other.origin, other.index)
        return is_alike and other.filters[: len(self.filters)] == self.filters

    def is_aligned_with(self, other: Frame) -> bool:
        return self.includes(other) and other.includes(self)
