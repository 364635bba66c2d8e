"""In a takeover, follows the environment variables of Dask's worker, in which platforms renew credentials.

`_clusters/takeover/agents/variables.py` writes the file with their changes.
"""

from __future__ import annotations

import contextlib
import json
import os
import threading
import time
from typing import Final

PATH: Final = os.environ.get("STARLING_HOST_VARIABLES")
_POLL_SECONDS: Final = 1.0

_lock: Final = threading.Lock()
_applied: dict[str, str | None] = {}
_is_polling = False


def have_changed() -> bool:
    """True if a variable has changed since the node started."""
    return PATH is not None and os.path.exists(PATH)


def refresh() -> None:
    """Applies the changes now, and from then on every second, for the sake of long tasks and actors."""
    global _is_polling
    assert PATH is not None
    # The file is missing until the first change.
    with _lock, contextlib.suppress(OSError):
        if not _is_polling:
            _is_polling = True
            threading.Thread(target=_poll, name="starling-variables", daemon=True).start()
        with open(PATH, "rb", buffering=0) as file:
            _apply(json.load(file))


def _apply(changes: dict[str, str | None]) -> None:
    # Each change is applied once, so that a task may set the same variable later.
    for name, value in changes.items() - _applied.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
    _applied.update(changes)


def _poll() -> None:
    while True:
        time.sleep(_POLL_SECONDS)
        refresh()
