"""The words of the automatic bar, and of the line that stays. They are plain text without control characters."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Final, NamedTuple

from starling._computations.counts import Counts, TimeLeft
from starling._computations.live import LiveComputation
from starling._computations.records import Outcome

_FUNCTIONS_MAX: Final = 3
_NAME_CHARACTERS_MAX: Final = 32
_LOWER_BOUND_SECONDS_MIN: Final = 2.0
"""A lower bound that counts down to the last second would read as a promise."""
_SEPARATOR: Final = " | "
_VERBS: Final[dict[Outcome, str]] = {
    "failed": "Failed after",
    "cancelled": "Stopped after",
    "released": "Stopped after",
    "finished": "Done in",
}
"""Among several outcomes, the first of these is shown."""


class Progress(NamedTuple):
    fraction: float | None
    """`None` while there are no counts."""
    text: str


def describe_progress(computations: Sequence[LiveComputation], earlier: Sequence[LiveComputation] = ()) -> Progress:
    """The `earlier` ones produce their inputs. They add their tasks, but not the time before."""
    counts = _counts_of([*computations, *earlier])
    parts = [format_seconds(max(computation.seconds for computation in computations), decimals=0)]
    if counts is None or not counts.total.tasks:
        return Progress(None, f"Running for {parts[0]}")
    done = counts.total.finished + counts.total.failed
    parts.insert(0, f"{'' if counts.is_exact else 'at least '}{done:,} of {counts.total.tasks:,} tasks")
    estimates = [each.estimate_time_left() for each in (*computations, *earlier) if each.ended_at is None]
    parts[-1] += _describe_time_left(estimates)
    if counts.total.failed:
        parts.append(f"{counts.total.failed:,} failed")
    if function := counts.running_function():
        parts.append(_format_name(function))
    return Progress(done / counts.total.tasks, _SEPARATOR.join(parts))


def _describe_time_left(estimates: Sequence[TimeLeft | None]) -> str:
    known = [estimate for estimate in estimates if estimate is not None]
    if not known:
        return ""
    seconds = max(estimate.seconds for estimate in known)
    if len(known) == len(estimates) and not any(estimate.is_lower_bound for estimate in known):
        return f", about {format_seconds(max(seconds, 1.0), decimals=0)} left"
    return f", at least {format_seconds(seconds, decimals=0)} left" if seconds >= _LOWER_BOUND_SECONDS_MIN else ""


@dataclasses.dataclass(frozen=True)
class Summary:
    """What some computations have cost."""

    count: int
    outcome: Outcome
    seconds: float
    counts: Counts | None

    @classmethod
    def of(cls, computations: Sequence[LiveComputation], earlier: Sequence[LiveComputation] = ()) -> Summary:
        """For computations that have ended, and have run at the same time. See :func:`describe_progress`."""
        outcomes = {computation.outcome for computation in computations}
        outcome = next(outcome for outcome in _VERBS if outcome in outcomes)
        counted = [*computations, *earlier]
        if (counts := _counts_of(counted)) is not None:
            counts.is_exact &= all(computation.has_final_counts for computation in counted)
        return cls(len(counted), outcome, max(computation.seconds for computation in computations), counts)

    def followed_by(self, later: Summary) -> Summary:
        counts = self.counts and later.counts and Counts.of_all([self.counts, later.counts])
        return Summary(self.count + later.count, later.outcome, self.seconds + later.seconds, counts)

    def describe(self) -> str:
        parts = [f"{_VERBS[self.outcome]} {format_seconds(self.seconds)}"]
        if self.count > 1:
            parts.append(f"{self.count:,} computations")
        if self.counts is not None and self.counts.total.tasks:
            parts.append(self._describe_tasks(self.counts))
            costliest = [function for function in self.counts.by_cost()[:_FUNCTIONS_MAX] if function.seconds]
            times = [f"{_format_name(function.name)} {format_seconds(function.seconds)}" for function in costliest]
            if times:
                has_all_times = self.counts.is_exact and not self.counts.unnamed_tasks
                parts.append(("" if has_all_times else "at least ") + ", ".join(times))
        return _SEPARATOR.join(parts)

    def _describe_tasks(self, counts: Counts) -> str:
        total = counts.total
        tasks = "1 task" if total.tasks == 1 else f"{total.tasks:,} tasks"
        if self.outcome != "finished":
            return f"{'' if counts.is_exact else 'at least '}{total.finished:,} of {tasks}"
        return tasks


def _counts_of(computations: Sequence[LiveComputation]) -> Counts | None:
    parts = [counts for computation in computations if (counts := computation.counts) is not None]
    return Counts.of_all(parts) if parts else None


def format_seconds(seconds: float, decimals: int = 1) -> str:
    if 0 < seconds < 0.095 and decimals:
        return f"{max(1, round(seconds * 1000))} ms"
    if round(seconds, decimals) < 60:
        return f"{seconds:.{decimals}f} s"
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes} min {rest} s" if minutes < 60 else f"{minutes // 60} h {minutes % 60} min"


def _format_name(name: str) -> str:
    return printable(name if len(name) <= _NAME_CHARACTERS_MAX else f"{name[: _NAME_CHARACTERS_MAX - 3]}...")


def printable(text: str) -> str:
    """A terminal would interpret control characters."""
    return "".join(character if character.isprintable() else "?" for character in text)
