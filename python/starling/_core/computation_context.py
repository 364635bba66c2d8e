"""The context variables that hold the current computation and its progress bar.

The session reads them to attribute each task to a computation, and to draw the bar while it waits. They are defined
here because `_core` cannot import `_computations`, which sets them.
"""

from __future__ import annotations

import contextvars
import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeVar

if TYPE_CHECKING:
    from starling._computations.bar import Bar
    from starling._computations.live import LiveComputation
    from starling._core.session import Session

_T = TypeVar("_T")

computation: Final[contextvars.ContextVar[LiveComputation | None]] = contextvars.ContextVar("computation", default=None)
"""Set by the outermost `compute`, `persist`, `sql` or `map`. The threads of its deferrals inherit it."""
bar: Final[contextvars.ContextVar[Bar | None]] = contextvars.ContextVar("bar", default=None)
"""Set by the outermost call that blocks for computations."""


def with_computation(session: Session, fields: bytes) -> bytes:
    """Adds the number of the current computation to the JSON object of a task's options or of a query.

    Empty `fields` stand for an empty object.
    """
    current = computation.get()
    if current is None or not (field := current.number_field) or current.log is not session.computations:
        return fields
    return b"%b,%b}" % (fields[:-1], field) if len(fields) > len(b"{}") else b"{%b}" % field


def in_this_computation(function: Callable[[], _T]) -> Callable[[], _T]:
    """Binds a function to the current computation, or to none, whichever thread calls it."""
    return functools.partial(_call_in, computation.get(), function)


def as_chore(function: Callable[[], _T]) -> _T:
    """Calls a function whose tasks do no work on the user's data, so that no computation counts them."""
    return _call_in(None, function)


def _call_in(owner: LiveComputation | None, function: Callable[[], _T]) -> _T:
    context = contextvars.copy_context()
    context.run(computation.set, owner)
    return context.run(function)
