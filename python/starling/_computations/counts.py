"""`Counts`: the task counts and run times of a computation, and the estimate of its remaining time.

The sidecar process reports raw counters by task label (see `crates/pyhost/src/session/tallies/`). This module turns the
labels into names that the user recognizes, and leaves out housekeeping tasks, so that the counts describe the work on
the user's data.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple

from starling._computations.records import FunctionTime
from starling._protocol.task_keys import HIDDEN, NATIVE_SUFFIX, TEMPLATE_LABEL
from starling._protocol.urls import without_credentials

_STAGE_LABEL: Final = re.compile(r"(?:.* :: )?\d+ (.+)")
"""The statement and the number of a query's stage precede its steps. The statement is source text, and is dropped."""
_RUST_FUNCTION: Final = re.compile(r"starling\w*(?:::\w+)*::(\w+)")
_GENERATED_COLUMNS: Final = re.compile(r" (?:on|by) col\d+(?:(?:, | = )col\d+)*(?![^,])")
"""Matches the column names that are generated for a DataFrame's query, which the user has never seen."""
_PLAIN_STAGE: Final = "compute"
"""The label of a stage that only selects rows and columns. It is renamed, since it looks like the user's call."""
_FINALIZE_SUFFIX: Final = "-hlgfinalizecompute"
_OTHER_FUNCTIONS: Final = "other functions"
_CHORE_FUNCTIONS: Final = frozenset(
    (
        *("find", "find_files", "fingerprint_file", "inspect_file", "sample_file", "look_at", "objects_below"),
        *("hold_plan", "gather_metrics", "measure_partition", "sample_output"),
        *("create_markers", "find_removed_markers", "publish", "finish", "remove", "remove_files", "remove_objects"),
    )
)
"""The SQL engine's housekeeping tasks, which inspect files, prepare a plan, or commit a write."""
_CHORE_LABELS: Final = ("list files", "read schemas of files", "read statistics of files", "measure outputs")
_FINAL_STEPS_MIN: Final = 3
_FINAL_STEPS_SHARE: Final = 0.25
"""This number of Dask's own tasks, or this share of all tasks, is assumed to take no time while their functions have
not been timed."""
_OVERDUE_FACTOR: Final = 2
_OVERDUE_SECONDS: Final = 2.0
"""The estimate is dropped if no task has ended for `_OVERDUE_FACTOR` times the longest mean run time plus this time,
since the means are then evidently wrong."""
_ROUND_SHARE_MIN: Final = 0.02
"""A task that is still running has at least this share of its time left."""


class TimeLeft(NamedTuple):
    seconds: float
    is_lower_bound: bool
    """True if one of the user's functions has not run yet, so that its run time is unknown."""


@dataclasses.dataclass
class FunctionCounts:
    tasks: int = 0
    finished: int = 0
    failed: int = 0
    assigned: int = 0
    """The number of tasks that are assigned to workers now, according to a sample."""
    seconds: float = 0.0
    timed: int = 0
    """The number of finished tasks whose run times `seconds` includes."""
    in_chain: int = 0
    """The number of remaining tasks on the longest chain of dependencies."""
    is_users: bool = False

    @property
    def mean_seconds(self) -> float:
        return self.seconds / self.timed

    @property
    def remaining(self) -> int:
        return self.tasks - self.finished - self.failed

    def add(self, other: FunctionCounts) -> None:
        self.tasks += other.tasks
        self.finished += other.finished
        self.failed += other.failed
        self.assigned += other.assigned
        self.seconds += other.seconds
        self.timed += other.timed
        self.in_chain += other.in_chain
        self.is_users |= other.is_users


@dataclasses.dataclass
class Counts:
    """The task counts of one or more computations. The object must not be changed once other threads can see it."""

    functions: dict[str, FunctionCounts] = dataclasses.field(default_factory=dict)
    total: FunctionCounts = dataclasses.field(default_factory=FunctionCounts)
    span_seconds: float = 0.0
    """The time from the start of the first counted task to the end of the last."""
    is_exact: bool = True
    end_ages: tuple[float, ...] = ()
    """The seconds since the latest tasks have ended, the earliest first."""
    unnamed_tasks: int = 0
    """The finished tasks in `total` whose functions are not known."""
    chore_seconds: float = 0.0
    cluster_threads: int = 0
    job: int | None = None

    @classmethod
    def of_report(cls, report: Mapping[str, Any] | None, users_labels: Collection[str] | None = ()) -> Counts:
        """Parses a report of the sidecar process.

        A computation without tasks has no report, and a report from an earlier release lacks some fields. If
        `users_labels` is `None`, all functions count as the user's.
        """
        if report is None:
            return cls()
        counts = cls(span_seconds=report["span_us"] / 1e6, is_exact=not report["has_gap"], job=report.get("job"))
        counts.end_ages = tuple(age_us / 1e6 for age_us in report.get("end_ages_us", ()))
        counts.cluster_threads = report.get("threads", 0)
        for row in report["functions"]:
            label, seconds = row["name"], row["run_us"] / 1e6
            if _is_chore(label):
                counts.chore_seconds += seconds
                continue
            function = FunctionCounts(row["tasks"], row["finished"], row["failed"], row["assigned"], seconds)
            function.timed, function.in_chain = row.get("timed", row["finished"]), row.get("in_chain", 0)
            function.is_users = users_labels is None or label in users_labels or label == _OTHER_FUNCTIONS
            counts._add(_display_name(label), function)
        return counts

    @classmethod
    def of_all(cls, parts: Iterable[Counts]) -> Counts:
        counts = cls()
        for part in parts:
            counts.is_exact &= part.is_exact
            counts.add_unnamed(part.unnamed_tasks)
            for name, function in part.functions.items():
                counts._add(name, function)
        return counts

    def add_unnamed(self, finished_tasks: int) -> None:
        self.unnamed_tasks += finished_tasks
        self.total.add(FunctionCounts(finished_tasks, finished_tasks))

    def _add(self, name: str, function: FunctionCounts) -> None:
        self.functions.setdefault(name, FunctionCounts()).add(function)
        self.total.add(function)

    def by_cost(self) -> tuple[FunctionTime, ...]:
        times = [FunctionTime(name, each.tasks, each.finished, each.seconds) for name, each in self.functions.items()]
        return tuple(sorted(times, key=lambda function: function.seconds, reverse=True))

    def running_function(self) -> str | None:
        """Returns the function with the most tasks that are assigned to workers."""
        assigned = {name: function.assigned for name, function in self.functions.items() if function.assigned}
        return max(assigned, key=assigned.__getitem__, default=None)

    def estimate_seconds_left(self, age_seconds: float = 0.0) -> float | None:
        """Returns the estimated time left, or `None` if it is unknown or only a lower bound is known."""
        left = self.estimate_time_left(age_seconds)
        return None if left is None or left.is_lower_bound else left.seconds

    def estimate_time_left(self, age_seconds: float = 0.0) -> TimeLeft | None:
        """Estimates the time left, assuming that each remaining task takes the mean run time of its function.

        The estimate is the time to run these tasks on the busy threads, or the time along the longest chain of
        dependencies if that is longer. `age_seconds` is the age of these counts.
        """
        measured = [function for function in self.functions.values() if function.remaining > 0 and function.timed]
        unmeasured = [function for function in self.functions.values() if function.remaining > 0 and not function.timed]
        if not (measured and self.is_exact and self.span_seconds and self.total.seconds):
            return None
        end_ages = [age + age_seconds for age in self.end_ages] or [0.0]
        silence, longest_task = end_ages[-1], max(function.mean_seconds for function in measured)
        if silence > _OVERDUE_FACTOR * longest_task + _OVERDUE_SECONDS:
            return None
        measured_tasks = sum(function.remaining for function in measured)
        is_lower_bound = any(function.is_users for function in unmeasured)
        free_tasks_max = max(measured_tasks, _FINAL_STEPS_MIN, _FINAL_STEPS_SHARE * self.total.tasks)
        if not is_lower_bound and sum(function.remaining for function in unmeasured) > free_tasks_max:
            return None
        mean = sum(function.remaining * function.mean_seconds for function in measured) / measured_tasks
        on_threads = self._seconds_on_threads(measured_tasks, mean, end_ages)
        chain = sum(function.in_chain * function.mean_seconds for function in measured)
        if len(measured) > 1:
            # An average over several functions hides that a task of the slowest function still needs its full time.
            chain = max(chain, longest_task)
        return TimeLeft(max(on_threads, chain - min(silence, longest_task)), is_lower_bound)

    def _seconds_on_threads(self, tasks: int, mean: float, end_ages: list[float]) -> float:
        """Estimates the time for the tasks if they run in rounds, and each thread starts a task when it ends one."""
        threads = self._count_busy_threads()
        slots = max(1, round(threads))
        round_seconds = mean * slots / threads
        # A thread that has ended no task has been busy from the start.
        is_first_round = self.total.timed < slots and bool(self.end_ages)
        earlier_age = self.span_seconds + end_ages[-1] if is_first_round else end_ages[0]
        start_ages = ([earlier_age] * slots + end_ages)[-slots:]
        full_rounds, last_slot = divmod(tasks - 1, slots)
        return max(
            (full_rounds + 1) * round_seconds - min(start_ages[last_slot], round_seconds), _ROUND_SHARE_MIN * mean
        )

    def _count_busy_threads(self) -> float:
        """Estimates how many threads work on the computation.

        The finished tasks alone give too low a number, since each thread may also be in the middle of a task. So all
        threads of the cluster are assumed to be busy, unless that many threads would have finished more work by now.
        """
        busy_seconds = self.total.seconds + self.chore_seconds
        proven = busy_seconds / self.span_seconds
        possible = min(self.cluster_threads, self.total.timed + self.total.assigned)
        mean = self.total.seconds / self.total.timed
        is_plausible = (possible + 0.5) * (self.span_seconds - mean) <= busy_seconds
        return max(proven, possible) if is_plausible else proven


def _is_chore(label: str) -> bool:
    function = _RUST_FUNCTION.fullmatch(label)
    return label in (HIDDEN, TEMPLATE_LABEL, *_CHORE_LABELS) or (
        function is not None and function[1] in _CHORE_FUNCTIONS
    )


def _display_name(label: str) -> str:
    if stage := _STAGE_LABEL.fullmatch(label):
        name = "select" if stage[1] == _PLAIN_STAGE else _GENERATED_COLUMNS.sub("", stage[1])
    elif function := _RUST_FUNCTION.fullmatch(label):
        name = function[1]
    else:
        name = label.removesuffix(NATIVE_SUFFIX).replace(_FINALIZE_SUFFIX, "")
    return without_credentials(name)
