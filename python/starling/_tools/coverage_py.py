"""Measures tasks for coverage.py, if its settings have `concurrency = multiprocessing`."""

from __future__ import annotations

import atexit
import os
import sys
import threading
import time
from typing import Any, Final, NamedTuple

from starling._core import task_context
from starling._tools.imports import import_from

_QUIET_WARNINGS: Final = ("already-imported", "module-not-imported", "module-not-measured", "no-data-collected")
"""A process may get no task that runs the measured code."""
_SAVE_SHARE_MAX: Final = 0.2
"""The share of its time that a process may spend on saving after tasks."""


class CoverageSettings(NamedTuple):
    package_folder: str
    config_file: str | None
    data_file: str


def find_settings() -> CoverageSettings | None:
    """`None` unless this program is being measured with that setting."""
    coverage: Any = sys.modules.get("coverage")
    current = getattr(getattr(coverage, "Coverage", None), "current", None)
    if current is None or (measurement := current()) is None:
        return None
    if "multiprocessing" not in (measurement.get_option("run:concurrency") or ()):
        return None
    data_file = os.path.abspath(measurement.get_option("run:data_file"))
    # coverage.py sets this variable for the children of `multiprocessing`.
    return CoverageSettings(os.path.dirname(coverage.__path__[0]), os.environ.get("COVERAGE_RCFILE"), data_file)


def start(settings: CoverageSettings) -> None:
    """Measures this process into a data file of its own, for `coverage combine`."""
    coverage = import_from(settings.package_folder, "coverage")
    # With `patch = subprocess`, it has started by itself.
    if coverage.Coverage.current() is not None:
        return
    suffix = _data_suffix(tuple(coverage.version_info[:2]))
    measurement = coverage.Coverage(settings.data_file, data_suffix=suffix, config_file=settings.config_file or True)
    disabled = measurement.get_option("run:disable_warnings") or ()
    measurement.set_option("run:disable_warnings", [*disabled, *_QUIET_WARNINGS])
    measurement.start()
    saver = _Saver(measurement)
    task_context.after_each_task.append(saver.save_if_due)
    atexit.register(saver.save)


def _data_suffix(version: tuple[int, ...]) -> str | bool:
    """True lets coverage.py name the file. Releases 7.13 to 7.16 then add a hash of the first save to the name, and
    `combine` drops files with the same hash unread, although they have got other lines since."""
    if (7, 13) <= version < (7, 17):
        return f"starling.{os.getpid()}.{os.urandom(8).hex()}"
    return True


class _Saver:
    """A cancellation or a timeout kills the process, which must not lose the lines of its earlier tasks."""

    def __init__(self, measurement: Any) -> None:
        self._measurement = measurement
        self._lock = threading.Lock()
        self._due_at = 0.0
        self._process = os.getpid()

    def save_if_due(self) -> None:
        if (started_at := time.monotonic()) >= self._due_at:
            self.save()
            self._due_at = started_at + (time.monotonic() - started_at) / _SAVE_SHARE_MAX

    def save(self) -> None:
        # In a child that a task has forked, coverage.py would erase a file whose name it has not chosen.
        if os.getpid() != self._process:
            return
        with self._lock:
            try:
                self._measurement.save()
            except Exception as error:
                print(f"starling: coverage.py cannot save the lines of tasks: {error}", file=sys.stderr)
