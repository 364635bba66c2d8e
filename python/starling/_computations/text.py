"""Formats the text of the automatic progress bar, and the summary line that replaces it at the end.

Both are plain text without control characters, so that terminals and notebooks can share them.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Final, NamedTuple

from starling._computations.counts import Counts, TimeLeft
from starling._computations.live import LiveComputation
from starling._computations.records import Outcome

_FUNCTIONS_MAX: Final = 3
"""The number of functions whose times the summary lists."""
_NAME_CHARACTERS_MAX: Final = 32
_LOWER_BOUND_SECONDS_MIN: Final = 2.0
"""A lower bound that counts down to the last second would read as a promise."""
_MILLISECONDS_BELOW_SECONDS: Final = 0.095
"""Shorter durations are shown in milliseconds, since one decimal of a second says too little about them."""
_SEPARATOR: Final = " | "
_VERBS: Final[dict[Outcome, str]] = {
    "failed": "Failed after",
    "cancelled": "Stopped after",
    "released": "Stopped after",
    "finished": "Done in",
}
"""The start of the summary for each outcome. If computations have different outcomes, the first in this order wins."""


class Progress(NamedTuple):
    fraction: float | None
    """`None` while there are no counts."""
    text: str


def describe_progress(computations: Sequence[LiveComputation], earlier: Sequence[LiveComputation] = ()) -> Progress:
    """Describes computations that run at the same time, as in "3 of 8 tasks | 5 s, about 9 s left | load".

    The `earlier` computations produce their inputs. Their tasks count too, but their elapsed time does not.
    """
    counted = [*computations, *earlier]
    counts = _sum_counts(counted)
    seconds = max(computation.seconds for computation in computations)
    elapsed = format_seconds(seconds, decimals=0)
    if counts is None or not counts.total.tasks:
        return Progress(None, f"Running for {elapsed}")

    done = counts.total.finished + counts.total.failed
    running = [computation for computation in counted if computation.ended_at is None]
    estimates = [computation.estimate_time_left() for computation in running]
    parts = [
        _mark_lower_bound(f"{done:,} of {counts.total.tasks:,} tasks", counts.is_exact),
        elapsed + _describe_time_left(estimates),
    ]
    if counts.total.failed:
        parts.append(f"{counts.total.failed:,} failed")
    if function := counts.running_function():
        parts.append(_format_name(function))
    return Progress(done / counts.total.tasks, _SEPARATOR.join(parts))


def _describe_time_left(estimates: Sequence[TimeLeft | None]) -> str:
    """Returns the text that follows the elapsed time, which may be empty. Each running computation has one estimate."""
    known = [estimate for estimate in estimates if estimate is not None]
    if not known:
        return ""
    seconds = max(estimate.seconds for estimate in known)
    is_lower_bound = len(known) < len(estimates) or any(estimate.is_lower_bound for estimate in known)
    if not is_lower_bound:
        # Work that is still running never has "0 s left".
        return f", about {format_seconds(max(seconds, 1.0), decimals=0)} left"
    if seconds >= _LOWER_BOUND_SECONDS_MIN:
        return f", at least {format_seconds(seconds, decimals=0)} left"
    return ""


@dataclasses.dataclass(frozen=True)
class ComputationSummary:
    """The outcome, duration and task counts of computations that have ended."""

    count: int
    """The number of computations."""
    outcome: Outcome
    seconds: float
    counts: Counts | None

    @classmethod
    def of(cls, computations: Sequence[LiveComputation], earlier: Sequence[LiveComputation] = ()) -> ComputationSummary:
        """Summarizes computations that have run at the same time. `earlier` is as in :func:`describe_progress`."""
        outcomes = {computation.outcome for computation in computations}
        outcome = next(candidate for candidate in _VERBS if candidate in outcomes)
        counted = [*computations, *earlier]
        counts = _sum_counts(counted)
        if counts is not None:
            counts.is_exact &= all(computation.has_final_counts for computation in counted)
        seconds = max(computation.seconds for computation in computations)
        return cls(len(counted), outcome, seconds, counts)

    def followed_by(self, later: ComputationSummary) -> ComputationSummary:
        """Combines this summary with that of computations that ran afterwards."""
        counts = None
        if self.counts is not None and later.counts is not None:
            counts = Counts.of_all([self.counts, later.counts])
        return ComputationSummary(self.count + later.count, later.outcome, self.seconds + later.seconds, counts)

    def describe(self) -> str:
        """Returns the summary line, as in "Done in 3.0 s | 9 tasks | load 2.0 s"."""
        parts = [f"{_VERBS[self.outcome]} {format_seconds(self.seconds)}"]
        if self.count > 1:
            parts.append(f"{self.count:,} computations")
        if self.counts is not None and self.counts.total.tasks:
            parts.append(self._describe_tasks(self.counts))
            if function_times := _describe_function_times(self.counts):
                parts.append(function_times)
        return _SEPARATOR.join(parts)

    def _describe_tasks(self, counts: Counts) -> str:
        total = counts.total
        tasks = "1 task" if total.tasks == 1 else f"{total.tasks:,} tasks"
        if self.outcome == "finished":
            return tasks
        return _mark_lower_bound(f"{total.finished:,} of {tasks}", counts.is_exact)


def _describe_function_times(counts: Counts) -> str:
    """Lists the functions that took the most time. Returns an empty string if no time was measured."""
    times = []
    for function in counts.by_cost()[:_FUNCTIONS_MAX]:
        if function.seconds:
            times.append(f"{_format_name(function.name)} {format_seconds(function.seconds)}")
    if not times:
        return ""
    has_all_times = counts.is_exact and not counts.unnamed_tasks
    return _mark_lower_bound(", ".join(times), has_all_times)


def _mark_lower_bound(text: str, is_exact: bool) -> str:
    return text if is_exact else f"at least {text}"


def _sum_counts(computations: Sequence[LiveComputation]) -> Counts | None:
    """Returns None if none of the computations has counts yet."""
    all_counts = [computation.counts for computation in computations]
    known = [counts for counts in all_counts if counts is not None]
    return Counts.of_all(known) if known else None


def format_seconds(seconds: float, decimals: int = 1) -> str:
    """Formats a duration, as in "20 ms", "1.5 s", "2 min 5 s" or "1 h 30 min"."""
    if decimals and 0 < seconds < _MILLISECONDS_BELOW_SECONDS:
        milliseconds = max(1, round(seconds * 1000))
        return f"{milliseconds} ms"
    if round(seconds, decimals) < 60:
        return f"{seconds:.{decimals}f} s"
    minutes, remaining_seconds = divmod(round(seconds), 60)
    if minutes < 60:
        return f"{minutes} min {remaining_seconds} s"
    hours, remaining_minutes = divmod(minutes, 60)
    return f"{hours} h {remaining_minutes} min"


def _format_name(name: str) -> str:
    if len(name) > _NAME_CHARACTERS_MAX:
        name = name[: _NAME_CHARACTERS_MAX - len("...")] + "..."
    return printable(name)


def printable(text: str) -> str:
    """Replaces unprintable characters by question marks, since a terminal would interpret control characters."""
    return "".join(character if character.isprintable() else "?" for character in text)
