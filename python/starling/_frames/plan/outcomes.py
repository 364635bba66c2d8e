"""How an attempt to plan and run a computation ends. `run/loop.py` acts on these outcomes."""

from __future__ import annotations

import enum
from typing import NamedTuple

from starling._frames.expressions import Expr
from starling._frames.plan.nodes import Plan


class ReplanReason(enum.Enum):
    """What an attempt has found out. It is recorded before the next plan is made, so the same finding never recurs."""

    NEEDS_OPTIMIZER = "the result depends on Dask's optimizer"
    WRITE_DECLINED = "a write of a join has been declined after it left inputs to Python"
    FULLY_MATCHED = "an outer join has no unmatched rows, or times have NaT"
    CATEGORIES = "unknown categories have been found"
    DTYPES = "a step or a source has other dtypes than assumed"
    MANY_VALUES = "an operand has too many distinct values for a lookup"
    SELF_CHECK = "a postponed self-check has failed"
    SHUFFLED_GROUPS = "Dask's optimizer shuffles groups that were assumed to have one partition"
    PARQUET_REFUSED = "the engine has refused a Parquet file"
    OTHER_CSV_READER = "the engine has refused CSV, which tasks can read"


class TasksReason(enum.Enum):
    """Why Python tasks run the whole computation."""

    DECLINED = enum.auto()
    """Each node of the plan is a task."""
    FINDING = enum.auto()
    """Likewise, but the engine had started an earlier plan."""
    OPTIONS = enum.auto()
    """The call has options that a query cannot honor."""
    FAILED = enum.auto()
    """Planning or a query has raised an exception."""


class FinishedPlan(NamedTuple):
    plan: Plan
    roots: list[Expr]
    """The plan's task nodes, with the results of its fragments as inputs. A write leaves None."""


class Replan(NamedTuple):
    plan: Plan
    reason: ReplanReason


class UseTasks(NamedTuple):
    plan: Plan
    reason: TasksReason
    detail: str | None = None
    """For people. A declined plan has its reasons in its nodes."""
    error: Exception | None = None
    """Set for `FAILED`."""


class PlanOutdated(Exception):
    """Ends an attempt from within one of its steps, with the outcome :class:`Replan`."""

    def __init__(self, reason: ReplanReason) -> None:
        super().__init__(reason.value)
        self.reason = reason
