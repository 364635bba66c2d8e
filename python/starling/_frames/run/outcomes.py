"""How one run of a plan ends."""

from __future__ import annotations

import enum
from typing import NamedTuple

from starling._frames.expressions import Expr


class ReplanReason(enum.Enum):
    """What a run has found out. It is recorded before the next plan is made, so the same finding never recurs."""

    FULLY_MATCHED = "an outer join has no unmatched rows, or times have NaT"
    CATEGORIES = "unknown categories have been found"
    DTYPES = "a step or a source has other dtypes than assumed"
    MANY_VALUES = "an operand has too many distinct values for a lookup"
    SELF_CHECK = "a postponed self-check has failed"
    SHUFFLED_GROUPS = "Dask's optimizer shuffles groups that were assumed to have one partition"
    PARQUET_REFUSED = "the engine has refused a Parquet file"
    OTHER_CSV_READER = "the engine has refused CSV, which tasks can read"


class Done(NamedTuple):
    roots: list[Expr]
    """With each fragment replaced by its result. A write leaves None."""


class Replan(NamedTuple):
    reason: ReplanReason


class UseTasks(NamedTuple):
    """The plan leaves nothing to the engine."""

    reason: ReplanReason | None
    """The finding that has led to this plan, unless it is the first."""


class PlanOutdated(Exception):
    """Ends a run from within one of its steps, with the outcome :class:`Replan`."""

    def __init__(self, reason: ReplanReason) -> None:
        super().__init__(reason.value)
        self.reason = reason
