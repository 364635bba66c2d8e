"""Reduces the error of a failed computation to an `ErrorSummary`.

Summaries are published to the dashboard, where other people may see them. So a summary contains no source text, no
variables, and no credentials in URLs.
"""

from __future__ import annotations

import re
import traceback
from collections.abc import Callable, Sequence
from typing import Final

from starling import errors
from starling._computations.call_site import CallSite, cell_of
from starling._computations.records import ErrorSummary
from starling._core import origin_notes
from starling._protocol import error_format, exception_pickles, public_tracebacks, tracebacks
from starling._protocol.event_format import shorten
from starling._protocol.urls import without_credentials

_MESSAGE_CHARACTERS_MAX: Final = 1000
_CALLS_MAX: Final = 20
_CALLS_OF_CAUSE_MAX: Final = 6
_TYPE_AND_MESSAGE: Final = re.compile(r"^(?:[\w<>]+\.)*(\w+)(?:: |$)((?s:.*))", re.MULTILINE)
"""The text of a `SyntaxError` begins with source text, which is indented."""


def summarize_exception(error: BaseException, site: CallSite) -> ErrorSummary:
    return _summarize_chain(error, site, lambda each: (type(each).__name__, public_tracebacks.message_of(each)))


def summarize_failure(
    reason: int, text: str, pickled: bytes, origins: Sequence[origin_notes.Origins], site: CallSite
) -> ErrorSummary:
    """Summarizes the fields of a task's `Failure`, without unpickling the exception, which could run any code."""
    stand_in = error_format.unpack(reason, text, pickled, load=lambda _, text: errors.TaskError(text))
    origin_notes.add_note(stand_in, error_format.key_of(pickled), origins)

    def describe(error: BaseException) -> tuple[str, str]:
        # The text of a cause ends with its notes, which may have the values of variables.
        own_text = text if error is stand_in else str(error).partition("\n")[0]
        match = _TYPE_AND_MESSAGE.search(own_text) if reason == errors.RAISED else None
        return (match[1], match[2]) if match else (type(error).__name__, own_text)

    return _summarize_chain(stand_in, site, describe)


def _summarize_chain(
    error: BaseException, site: CallSite, describe: Callable[[BaseException], tuple[str, str]]
) -> ErrorSummary:
    """`describe` gives the type's name and the message of each exception."""
    cause = None
    for earlier in reversed(public_tracebacks.causes_of(error)):
        cause = _summarize(*describe(earlier), earlier, _last_calls(earlier, _CALLS_OF_CAUSE_MAX), cause)
    frames = [_frame(site.cell or site.file, site.line, site.function), *_last_calls(error, _CALLS_MAX - 1)]
    return _summarize(*describe(error), error, frames, cause)


def _summarize(
    type_name: str, message: str, error: BaseException, frames: list[traceback.FrameSummary], cause: ErrorSummary | None
) -> ErrorSummary:
    # Shortening first could cut a URL between its password and the `@` by which that is recognized.
    message = shorten(without_credentials(message), _MESSAGE_CHARACTERS_MAX)
    # Any other note may have the values of variables.
    notes = [str(note) for note in exception_pickles.notes_of(error) if isinstance(note, origin_notes.OriginNote)]
    return ErrorSummary(type_name, message, tuple(frames), notes[-1] if notes else None, cause)


def _last_calls(error: BaseException, count: int) -> list[traceback.FrameSummary]:
    entries = tracebacks.entries_of(error.__traceback__)[-count:]
    return [_frame(cell_of(entry.filename) or entry.filename, entry.line, entry.name) for entry in entries]


def _frame(file: str, line: int, function: str) -> traceback.FrameSummary:
    return traceback.FrameSummary(without_credentials(file), line, function, lookup_line=False, line="")
