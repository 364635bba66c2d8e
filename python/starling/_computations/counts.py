"""`Counts`: a report of the companion's tally, and what follows from it.

`crates/pyhost/src/session/tallies/` makes the reports.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from starling._computations.records import FunctionTime
from starling._protocol.task_keys import HIDDEN, NATIVE_SUFFIX, TEMPLATE_LABEL
from starling._protocol.urls import without_credentials

_STAGE_LABEL: Final = re.compile(r"(?:.* :: )?\d+ (.+)")
"""The statement and the number of a query's stage precede its steps. The statement is source text, and is dropped."""
_RUST_FUNCTION: Final = re.compile(r"starling\w*(?:::\w+)*::(\w+)")
_GENERATED_COLUMNS: Final = re.compile(r" (?:on|by) col\d+(?:(?:, | = )col\d+)*(?![^,])")
"""The names that a data frame's columns have in its query, and that its user has never seen."""
_PLAIN_STAGE: Final = "compute"
"""The label of a stage that only selects rows and columns. It would read as the name of the user's call."""
_FINALIZE_SUFFIX: Final = "-hlgfinalizecompute"


@dataclasses.dataclass
class FunctionCounts:
    tasks: int = 0
    finished: int = 0
    failed: int = 0
    assigned: int = 0
    """The tasks that workers have now, in a sample."""
    seconds: float = 0.0

    @property
    def remaining(self) -> int:
        return self.tasks - self.finished - self.failed

    def add(self, other: FunctionCounts) -> None:
        self.tasks += other.tasks
        self.finished += other.finished
        self.failed += other.failed
        self.assigned += other.assigned
        self.seconds += other.seconds


@dataclasses.dataclass
class Counts:
    """The tasks of one or more computations. A thread that has shared this object changes it no more."""

    functions: dict[str, FunctionCounts] = dataclasses.field(default_factory=dict)
    total: FunctionCounts = dataclasses.field(default_factory=FunctionCounts)
    span_seconds: float = 0.0
    """From the start of the first counted task to the end of the last."""
    is_exact: bool = True

    @classmethod
    def of_report(cls, report: Mapping[str, Any] | None) -> Counts:
        """A computation without tasks has no report."""
        if report is None:
            return cls()
        counts = cls(span_seconds=report["span_us"] / 1e6, is_exact=not report["has_gap"])
        for row in report["functions"]:
            if row["name"] not in (HIDDEN, TEMPLATE_LABEL):
                seconds = row["run_us"] / 1e6
                function = FunctionCounts(row["tasks"], row["finished"], row["failed"], row["assigned"], seconds)
                counts._add(_display_name(row["name"]), function)
        return counts

    @classmethod
    def of_all(cls, parts: Iterable[Counts]) -> Counts:
        counts = cls()
        for part in parts:
            counts.is_exact &= part.is_exact
            for name, function in part.functions.items():
                counts._add(name, function)
        return counts

    def _add(self, name: str, function: FunctionCounts) -> None:
        self.functions.setdefault(name, FunctionCounts()).add(function)
        self.total.add(function)

    def by_cost(self) -> tuple[FunctionTime, ...]:
        times = [FunctionTime(name, each.tasks, each.finished, each.seconds) for name, each in self.functions.items()]
        return tuple(sorted(times, key=lambda function: function.seconds, reverse=True))

    def running_function(self) -> str | None:
        """The one of which the workers have the most tasks."""
        assigned = {name: function.assigned for name, function in self.functions.items() if function.assigned}
        return max(assigned, key=assigned.__getitem__, default=None)

    def estimate_seconds_left(self) -> float | None:
        """The remaining tasks at their functions' mean run times, on as many threads as have been busy so far."""
        measured = [function for function in self.functions.values() if function.finished]
        measured_tasks = sum(function.remaining for function in measured)
        # The cost of the other tasks is unknown. A few, such as the last steps of a reduction, seldom matter.
        is_mostly_measured = measured_tasks > 0 and 2 * measured_tasks >= self.total.remaining
        if not (is_mostly_measured and self.is_exact and self.span_seconds and self.total.seconds):
            return None
        work = sum(function.remaining * function.seconds / function.finished for function in measured)
        busy_threads = min(self.total.seconds / self.span_seconds, measured_tasks)
        return work / busy_threads


def _display_name(label: str) -> str:
    if stage := _STAGE_LABEL.fullmatch(label):
        name = "select" if stage[1] == _PLAIN_STAGE else _GENERATED_COLUMNS.sub("", stage[1])
    elif function := _RUST_FUNCTION.fullmatch(label):
        name = function[1]
    else:
        name = label.removesuffix(NATIVE_SUFFIX).replace(_FINALIZE_SUFFIX, "")
    return without_credentials(name)
