"""`print` and `warn` for tasks, whose output also appears in all clients."""

from __future__ import annotations

import builtins
import io
import sys
import warnings
from typing import Any, TextIO

from starling._protocol.event_format import TEXT_CHARACTERS_MAX, shorten
from starling._worker import events


def print(
    *args: object, sep: str | None = " ", end: str | None = "\n", file: TextIO | None = None, flush: bool = False
) -> None:
    """As the built-in `print`. On a worker, all connected clients print the text, too.

    Parameters
    ----------
    *args, sep, end, file, flush
        As for the built-in `print`.

    Raises
    ------
    TypeError
        On a worker, if `file` is neither `sys.stdout` nor `sys.stderr`.

    Examples
    --------
    >>> import starling
    >>> starling.print("loading", "Monday")
    loading Monday
    """
    if (to_node := events.current()).is_open:
        if file not in (None, sys.stdout, sys.stderr):
            raise TypeError(f"clients cannot print to {file!r}: pass sys.stdout or sys.stderr")
        builtins.print(*args, sep=sep, end=end, file=(printed := io.StringIO()))
        text, options = printed.getvalue(), {"end": "", "file": 2 if file is sys.stderr else 1, "flush": bool(flush)}
        for at in range(0, len(text), TEXT_CHARACTERS_MAX):
            to_node.log_event("print", {"args": (text[at : at + TEXT_CHARACTERS_MAX],), **options})
    builtins.print(*args, sep=sep, end=end, file=file, flush=flush)


def warn(
    message: str | Warning, category: type[Warning] | None = UserWarning, stacklevel: int = 1, source: Any = None
) -> None:
    """As `warnings.warn`. On a worker, all connected clients warn, too.

    Parameters
    ----------
    message, stacklevel, source
        As for `warnings.warn`.
    category
        The warning's class. A client that has not imported it uses the nearest base class that it has.

    Examples
    --------
    >>> client.submit(lambda: warn("Monday has gaps")).result()
    """
    if (to_node := events.current()).is_open:
        kind = type(message) if isinstance(message, Warning) else category or UserWarning
        categories = [(base.__module__, base.__name__) for base in kind.__mro__ if issubclass(base, Warning)]
        to_node.log_event("warn", {"message": shorten(str(message)), "categories": categories})
    warnings.warn(message, category, stacklevel + 1, source)
