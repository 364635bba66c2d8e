"""What the cache remembers of earlier runs: the last commit that has passed CI, and the state of each unit."""

from __future__ import annotations

import contextlib
import json
import os
from pathlib import Path
from typing import NamedTuple

BASE_FILE = "last-passed"


class UnitRecord(NamedTuple):
    passed_digest: str | None = None
    """The digest of the inputs of its last run, if that has passed."""
    wall_seconds: float = 0
    """The time of its last pass."""
    lacked_posts: bool = False
    """True if that pass has skipped the real posts. It then does not count for a run that has them."""
    due_since: float | None = None
    """The Unix time at which CI first found it due. None after a pass."""
    has_own_change: bool = False
    """True if CI has seen a change of its own files since its last pass."""


class Records:
    """Without a cache, or with one that cannot be used, nothing is remembered."""

    def __init__(self, cache: Path | None) -> None:
        self._cache = cache

    def read_base(self) -> str | None:
        return self._read(BASE_FILE)

    def write_base(self, commit: str) -> None:
        self._write(BASE_FILE, commit)

    def read_unit(self, name: str) -> UnitRecord:
        try:
            return UnitRecord(**json.loads(self._read(f"units/{name}.json") or "{}"))
        except (ValueError, TypeError):
            return UnitRecord()

    def write_unit(self, name: str, record: UnitRecord) -> None:
        self._write(f"units/{name}.json", json.dumps(record._asdict()))

    def has_dependencies(self) -> bool:
        """True if `.ci/cache` has an archive of the full program's compiled dependencies."""
        return self._cache is not None and any(self._cache.glob("entries/*-*-debug.zip"))

    def _read(self, name: str) -> str | None:
        if self._cache:
            with contextlib.suppress(OSError, ValueError):
                return (self._cache / name).read_text()
        return None

    def _write(self, name: str, text: str) -> None:
        if self._cache:
            path = self._cache / name
            partial = path.with_name(f"{path.name}.{os.getpid()}")
            with contextlib.suppress(OSError):
                path.parent.mkdir(exist_ok=True)
                partial.write_text(text)
                partial.replace(path)
