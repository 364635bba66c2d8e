"""Reduces an error to what may leave the client: no source text, no variables, and no credentials in URLs."""

from __future__ import annotations

import re
import traceback
from collections.abc import Sequence
from typing import Final

from starling import errors
from starling._computations.call_site import CallSite, cell_of
from starling._computations.records import ErrorSummary
from starling._core import origin_notes
from starling._protocol import error_format, exception_pickles, tracebacks
from starling._protocol.event_format import shorten
from starling._protocol.urls import without_credentials

_MESSAGE_CHARACTERS_MAX: Final = 1000
_CALLS_MAX: Final = 20
_TYPE_AND_MESSAGE: Final = re.compile(r"^(?:[\w<>]+\.)*(\w+)(?:: |$)((?s:.*))", re.MULTILINE)
"""The text of a `SyntaxError` begins with source text, which is indented."""


def summarize_exception(error: BaseException, site: CallSite) -> ErrorSummary:
    try:
        message = str(error)
    except Exception:
        message = "the exception cannot be printed"
    return _summarize(type(error).__name__, message, error, site)


def summarize_failure(
    reason: int, text: str, pickled: bytes, origins: Sequence[origin_notes.Origins], site: CallSite
) -> ErrorSummary:
    """For the fields of a task's `Failure`. It does not load the exception, which could import or run anything."""
    stand_in = error_format.unpack(reason, text, pickled, load=lambda _, text: errors.TaskError(text))
    match = _TYPE_AND_MESSAGE.search(text) if reason == errors.RAISED else None
    type_name, message = match.groups() if match else (type(stand_in).__name__, text)
    origin_notes.add_note(stand_in, error_format.key_of(pickled), origins)
    return _summarize(type_name, message, stand_in, site)


def _summarize(type_name: str, message: str, error: BaseException, site: CallSite) -> ErrorSummary:
    frames = [_frame(site.cell or site.file, site.line, site.function)]
    for entry in tracebacks.entries_of(error.__traceback__)[1 - _CALLS_MAX :]:
        frames.append(_frame(cell_of(entry.filename) or entry.filename, entry.line, entry.name))
    # Shortening first could cut a URL between its password and the `@` by which that is recognized.
    message = shorten(without_credentials(message), _MESSAGE_CHARACTERS_MAX)
    # Any other note may have the values of variables.
    notes = [str(note) for note in exception_pickles.notes_of(error) if isinstance(note, origin_notes.OriginNote)]
    return ErrorSummary(type_name, message, tuple(frames), notes[-1] if notes else None)


def _frame(file: str, line: int, function: str) -> traceback.FrameSummary:
    return traceback.FrameSummary(without_credentials(file), line, function, lookup_line=False, line="")
