"""Keeps the bundles that a process has got as inputs, since the node then sends only their headers for a while.

The node does so for 2 s (`bundles.rs` in `crates/pyhost`). A task with such a header may wait much longer in the
prefetch buffer, but only while the process is busy, and behind a limited number of tasks.
"""

from __future__ import annotations

import dataclasses
import threading
import time
from typing import Final

from starling import errors
from starling._code import importer
from starling._core.task_context import functions_by_thread
from starling._protocol.bundle_format import DIGEST_BYTES, Bundle
from starling._protocol.wire import Buffer

_SWEEP_SECONDS: Final = 3.0
_PREFETCHED_MAX: Final = 256

tasks_started = 0
"""The slot counts its tasks here."""


@dataclasses.dataclass
class _Entry:
    bundle: Bundle
    sweeps: int = 0
    tasks_at_expiry: int = 0
    """The value of `tasks_started` at a time when the node had stopped sending the header."""


_entries: Final[dict[bytes, _Entry]] = {}
_lock: Final = threading.Lock()


def resolve(encoded: Buffer) -> Bundle:
    """Decodes a bundle, or looks it up by its header."""
    digest = bytes(encoded[:DIGEST_BYTES])
    entry = _entries.get(digest)
    if len(encoded) == DIGEST_BYTES:
        if entry is None:
            raise errors.StarlingError("the modules of this task have not reached its process: submit it again")
        return entry.bundle
    bundle = importer.decode(encoded) if entry is None else entry.bundle
    with _lock:
        if not _entries:
            threading.Thread(target=_drop_expired, name="starling-bundles", daemon=True).start()
        _entries[digest] = _Entry(bundle)
    return bundle


def _drop_expired() -> None:
    """Runs on a thread while there are entries."""
    idle_sweeps, tasks = 0, tasks_started
    while True:
        time.sleep(_SWEEP_SECONDS)
        # One idle sweep proves nothing, since the process may have been stopped during the sleep.
        idle_sweeps = idle_sweeps + 1 if tasks == tasks_started and not functions_by_thread else 0
        tasks = tasks_started
        with _lock:
            for digest in [digest for digest, entry in _entries.items() if _ages_out(entry, idle_sweeps >= 2)]:
                del _entries[digest]
            if not _entries:
                return


def _ages_out(entry: _Entry, is_idle: bool) -> bool:
    entry.sweeps += 1
    if entry.sweeps <= 2:
        entry.tasks_at_expiry = tasks_started
        return False
    return is_idle or tasks_started > entry.tasks_at_expiry + _PREFETCHED_MAX + 1
