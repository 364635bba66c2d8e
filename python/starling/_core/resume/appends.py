"""The notes that name the targets of appends, so that a run that starts over can say which rows it may repeat."""

from __future__ import annotations

import contextlib
from typing import Final

from starling._core.session import _show_warning
from starling._protocol.error_format import CONTROL_ESCAPES
from starling._protocol.journal import contents
from starling._protocol.journal.folder import Folder
from starling.errors import ResumeError

_PREFIX: Final = b"the job has appended to "
_NAMES_MAX: Final = 10


def encode(target: str) -> bytes:
    return _PREFIX + target.encode(errors="backslashreplace")


def warn_before_discarding(folder: Folder) -> None:
    # Starting over must also work for a journal that cannot be read.
    notes: list[bytes] = []
    with contextlib.suppress(ResumeError, OSError, ValueError):
        notes = [note for note in contents.read_job(folder).notes.values() if note.startswith(_PREFIX)]
    if names := sorted(note.removeprefix(_PREFIX).decode(errors="replace") for note in notes):
        more = len(names) - _NAMES_MAX
        targets = ", ".join(names[:_NAMES_MAX] + [f"and {more} more"] * (more > 0))
        text = f"the discarded job has appended to {targets}: unless its rows were removed, this run repeats them"
        _show_warning(text.translate(CONTROL_ESCAPES))
