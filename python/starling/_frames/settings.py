"""Whether the engine works with the installed Dask and pandas, and whether a journal limits its plans."""

from __future__ import annotations

import functools
from typing import Final

from starling._core import journal_hooks
from starling._dask_compat.releases import format_version, name_release, version_of

OLDEST_VERSIONS: Final = {"dask": (2025, 4), "pandas": (2, 2)}
"""There is no upper bound: `self_checks` verifies each expression class against the installed release."""


def has_journal() -> bool:
    """A job with a journal does without the optimizations whose tasks differ from run to run, since it would not find
    the finished ones. Any other optimization asks `journal_hooks.has_plan`."""
    return journal_hooks.of_program() is not journal_hooks.NO_JOURNAL


def find_outdated_package() -> str | None:
    """Advice if Dask or pandas is too old for the engine."""
    for name, oldest in OLDEST_VERSIONS.items():
        if version_of(name) < oldest:
            return f"the SQL engine needs {name} {format_version(oldest)} or later: upgrade {name_release(name)}"
    return None


@functools.cache
def engine_status() -> str | None:
    """Why the engine cannot run data frames with the installed packages, and what to do about it. None if it can."""
    if advice := find_outdated_package():
        return advice
    from starling._dask_compat.expressions import missing_essential

    if path := missing_essential():
        return f"{name_release('dask')} has no {path}: install a later Starling or an earlier Dask"
    return None
