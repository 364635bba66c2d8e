"""The immutable records that `Client.computations` returns.

The records hold only text and numbers, so keeping them does not keep any task or result alive.
"""

from __future__ import annotations

import dataclasses
import traceback
from typing import Literal, TypeAlias

Kind: TypeAlias = Literal["compute", "persist", "sql", "map"]
Outcome: TypeAlias = Literal["running", "finished", "failed", "cancelled", "released"]


@dataclasses.dataclass(frozen=True)
class FunctionTime:
    """The tasks of a :class:`Computation` that have the same name.

    Parameters
    ----------
    name
        The function, or the steps of a query's stage.
    tasks
        The number of submitted tasks.
    finished_tasks
        The number of tasks that have finished.
    seconds
        The total run time of the finished tasks, on all workers, without imports and the start of processes.

    Examples
    --------
    >>> import time
    >>> _ = wait(client.map(time.sleep, [1.1]))
    >>> client.computations()[-1].functions
    (FunctionTime(name='sleep', tasks=1, finished_tasks=1, seconds=1...),)
    """

    name: str
    tasks: int
    finished_tasks: int
    seconds: float


@dataclasses.dataclass(frozen=True)
class ErrorSummary:
    """Why a :class:`Computation` has failed. It has no source text, no variables, and no credentials in URLs.

    Parameters
    ----------
    type
        The name of the exception's class.
    message
        The exception's message, shortened if it is long.
    traceback
        The `filename`, `lineno` and `name` of each call, with the innermost last.
    note
        Starling's note on the function, its block or partition, and its file, or `None`. It names no arguments.
    cause
        The exception that caused this one, as after `raise ... from`, or `None`. The middle of a long chain is omitted.

    Examples
    --------
    >>> _ = wait(client.map(int, ["seven"]))
    >>> client.computations()[-1].error.type
    'ValueError'
    """

    type: str
    message: str
    traceback: tuple[traceback.FrameSummary, ...]
    note: str | None = None
    cause: ErrorSummary | None = None


@dataclasses.dataclass(frozen=True, repr=False)
class Computation:
    """One outermost call of `compute`, `persist`, `sql` or `map`, or one write, with all its stages.

    Parameters
    ----------
    number
        Identifies the computation within its client. Later computations have higher numbers.
    name
        The file or cell, and the line, of the program's call: `analysis.py:12` or `In[3]:2`.
    kind
        `compute`, `persist`, `sql` or `map`. A write is a `compute`.
    started
        The time of the call, as `time.time` gives it.
    seconds
        The time from the call until the last result, or until now.
    outcome
        `running`, `finished`, `failed`, `cancelled`, or `released` if the program has dropped unfinished futures.
    tasks
        The number of its tasks that work on data. This and the other counts are `None` during the first second.
    finished_tasks
        The number of tasks that have finished.
    failed_tasks
        The number of tasks that have raised an error themselves.
    is_exact
        False if more tasks may have finished than were counted, as after a change of the leader.
    seconds_left
        An estimate of the remaining time, or `None` if it is unknown, as when one of your functions has not run yet.
    functions
        The time by function, with the costliest first.
    error
        The error of a failed computation, and otherwise `None`.

    Examples
    --------
    >>> _ = wait(client.map(abs, [-1, -2]))
    >>> client.computations()[-1]
    <Computation: map at ..., finished, ...>
    """

    number: int
    name: str
    kind: Kind
    started: float
    seconds: float
    outcome: Outcome
    tasks: int | None = None
    finished_tasks: int | None = None
    failed_tasks: int | None = None
    is_exact: bool = True
    seconds_left: float | None = None
    functions: tuple[FunctionTime, ...] = ()
    error: ErrorSummary | None = None

    def __repr__(self) -> str:
        parts = [f"{self.kind} at {self.name}", self.outcome, f"{self.seconds:.2f} s"]
        if self.tasks is not None:
            parts.append(f"{'' if self.is_exact else 'at least '}{self.finished_tasks:,} of {self.tasks:,} tasks")
        if self.error is not None:
            parts.append(self.error.type)
        return f"<Computation: {', '.join(parts)}>"
