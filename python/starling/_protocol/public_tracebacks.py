"""The traceback that the dashboard shows to all its users: without source text, notes, and credentials in URLs."""

from __future__ import annotations

from typing import Final

from starling._protocol import tracebacks
from starling._protocol.exception_pickles import cut_middle
from starling._protocol.urls import without_credentials

_CAUSES_MAX: Final = 3
_CALLS_MAX: Final = 12
_MESSAGE_CHARACTERS_MAX: Final = 500
_SEPARATOR: Final = "\n\nThe above exception led to the following exception:\n\n"


def format_traceback(error: BaseException) -> str:
    """In Python's order: the earliest cause first, and the exception itself last."""
    return _SEPARATOR.join(_format_exception(each) for each in [*reversed(causes_of(error)), error])


def causes_of(error: BaseException) -> list[BaseException]:
    """The exceptions that Python would print before this one, the nearest first. Of a long chain, the middle is cut."""
    causes: list[BaseException] = []
    seen = {id(error)}
    while (cause := error.__cause__ if error.__suppress_context__ else error.__context__) is not None:
        if id(cause) in seen:
            break
        seen.add(id(cause))
        causes.append(cause)
        error = cause
    del causes[_CAUSES_MAX - 1 : -1]
    return causes


def message_of(error: BaseException) -> str:
    """Like `str`, but it does not raise."""
    try:
        return str(error)
    except Exception:
        return "the exception cannot be printed"


def _format_exception(error: BaseException) -> str:
    entries = tracebacks.entries_of(error.__traceback__)
    lines = ["Traceback (most recent call last):"] if entries else []
    if len(entries) > _CALLS_MAX:
        lines.append(f"  [... {len(entries) - _CALLS_MAX:,} calls cut ...]")
    for entry in entries[-_CALLS_MAX:]:
        lines.append(f'  File "{without_credentials(entry.filename)}", line {entry.line}, in {entry.name}')
    message = cut_middle(without_credentials(message_of(error)), _MESSAGE_CHARACTERS_MAX)
    lines.append(f"{type(error).__name__}: {message}" if message else type(error).__name__)
    return "\n".join(lines)
