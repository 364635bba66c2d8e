"""Lets an optimization fail at the cost of speed only, and reports that once.

Only code that has no effects may be optional, since the slow way repeats its work. It must not call a user's function,
write, or submit a task.

A fast path declines the inputs that it cannot handle by explicit checks. Any other error is a failure, and goes through
this module: by `Attempt` if the fallback may raise for the same input, and otherwise by `optional`. Tasks of other
releases use `DELIBERATE`, `Failure.of` and `Failure.report` through `_frames/tasks/fast_paths.py`, so those must stay.
"""

from __future__ import annotations

import contextlib
import logging
import os
import threading
import traceback
import warnings
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from starling.errors import FutureCancelledError, OptimizationWarning, StarlingError

STRICT_VARIABLE: Final = "STARLING_STRICT_OPTIMIZATIONS"
"""If it is 1, each failure is raised, and graphs are validated. Unlike a filter of warnings, that also fails the tasks
of local workers."""
DELIBERATE: Final = (FutureCancelledError, OptimizationWarning, StarlingError)
"""The errors that are raised on purpose: a refusal, a journal's check, a lost cluster, or a warning turned error."""
_CAUSE_CHARACTERS_MAX: Final = 500

send_to_clients: Callable[[str, str], bool] | None = None
"""Set by a worker. Takes the subject and the text of a warning, and returns false if this thread has no worker."""
warned_subjects: Final[set[str]] = set()
"""The subjects of the warnings that any process may give, and that the user has seen. Each is shown once."""
_logger: Final = logging.getLogger("starling.optimizations")
_lock: Final = threading.Lock()
_reported: Final[set[str]] = set()


class Failure(NamedTuple):
    """A failed optimization, as text only, since the frames of a traceback would keep a graph and its futures alive."""

    optimization: str
    error_class: str
    cause: str
    traceback: str

    @classmethod
    def of(cls, optimization: str, error: Exception) -> Failure:
        # Unlike `str`, this also works for an exception that cannot be printed.
        cause = "".join(traceback.format_exception_only(error)).strip()[:_CAUSE_CHARACTERS_MAX]
        printable = cause if cause.isprintable() else ascii(cause)
        return cls(optimization, type(error).__name__, printable, "".join(traceback.format_exception(error)))

    def report(self) -> None:
        """Warns once for each optimization and class of error."""
        message = f"Starling continues without {self.optimization}, which has failed: {self.cause}"
        if os.environ.get(STRICT_VARIABLE) == "1":
            raise OptimizationWarning(
                f"{STRICT_VARIABLE} is set, and {self.optimization} has failed:\n{self.traceback}"
            )
        subject = f"{self.optimization}: {self.error_class}"
        with _lock:
            if subject in _reported:
                return
            _reported.add(subject)
        _logger.debug("%s\n%s", message, self.traceback)
        message += f"\nResults are the same, but may take longer. To see the traceback, set {STRICT_VARIABLE}=1."
        if send_to_clients is None or not send_to_clients(subject, message):
            warnings.warn(message, OptimizationWarning, stacklevel=1)


class Attempt:
    """A context manager around a fast path. An error ends the block, and is kept until the fallback has succeeded.

    If the fallback raises too, the input is at fault, and the program gets that error without a warning::

        attempt = Attempt("the shortcut for sums")
        with attempt:
            return sum_quickly(values)
        total = sum(values)
        attempt.report_failure()
        return total
    """

    def __init__(self, optimization: str, raises: tuple[type[Exception], ...] = ()) -> None:
        """`raises` has further errors that pass through, since the fallback would only meet them again."""
        self._optimization = optimization
        self._raises = raises
        self._failure: Failure | None = None

    def __enter__(self) -> None:
        pass

    def __exit__(self, _class: object, error: BaseException | None, _traceback: object) -> bool:
        if not isinstance(error, Exception) or isinstance(error, DELIBERATE + self._raises):
            return False
        self._failure = Failure.of(self._optimization, error)
        return True

    def report_failure(self) -> None:
        """Reports the error that has ended the block, if there was one."""
        if self._failure is not None:
            self._failure.report()


@contextlib.contextmanager
def optional(optimization: str) -> Iterator[None]:
    """An error ends the block, and is reported. The code after it is the fallback."""
    try:
        yield
    except DELIBERATE:
        raise
    except Exception as error:
        Failure.of(optimization, error).report()
