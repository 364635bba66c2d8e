"""Decides whether an expression of the installed Dask and pandas is the one that the engine's rules know.

A check compares the signature of a class with the known one, and runs its probe from `probes`. It runs at most once in
a process, when its result is first needed. It uses neither the cluster nor Dask's scheduler setting.
"""

from __future__ import annotations

import contextlib
import functools
import warnings
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any, Final

import dask.core
import numpy as np

from starling._dask_compat.expressions import PACKAGE
from starling._dask_compat.expressions_known import SIGNATURES, installed_class, operation_name, signature_change
from starling._frames.probes import PROBES, WRAPPER_PROBES, Probe, render

_results: Final[dict[str, str | None]] = {}
_running: Final = ContextVar[frozenset[str]]("running_probes", default=frozenset())
"""The probes in progress. Each goes through the wrappers of Dask's methods, which ask for its result."""
_assumes_wrappers: Final = ContextVar("assumes_wrappers", default=False)


def find_change(name: str) -> str | None:
    """What differs from the engine's assumptions about a class of expressions, or about the subject of a probe."""
    probe = PROBES.get(name)
    if name in SIGNATURES and (change := find_signature_change(name)):
        return change
    if probe is None:
        return None
    if change := next(filter(None, map(find_signature_change, probe.classes)), None):
        return change
    is_assumed = name in _running.get() or (name in WRAPPER_PROBES and _assumes_wrappers.get())
    if name not in _results and not is_assumed:
        _results[name] = _run_probe(name, probe)
    return _results.get(name) or next(filter(None, map(find_change, probe.wrappers)), None)


@functools.cache
def find_signature_change(operation: str) -> str | None:
    """None also for a class that the engine does not know."""
    return signature_change(operation) if operation in SIGNATURES else None


def is_probing() -> bool:
    return bool(_running.get())


@contextlib.contextmanager
def assuming_wrappers() -> Iterator[None]:
    """For plans without a client. Dask's methods are wrapped only while there is one, so their probes would fail."""
    token = _assumes_wrappers.set(True)
    try:
        yield
    finally:
        _assumes_wrappers.reset(token)


class _MatchesWhileProbing(type):
    def __subclasscheck__(cls, subclass: type) -> bool:
        return is_probing()


class _ProbeWarning(Warning, metaclass=_MatchesWhileProbing):
    """As the category of a filter, it matches every warning of a thread that runs a probe, and no other."""


@contextlib.contextmanager
def probing(name: str) -> Iterator[None]:
    token = _running.set(_running.get() | {name})
    # `catch_warnings` would silence all threads, and permanently if two of them overlap.
    filters: Any = warnings.filters
    ignore = ("ignore", None, _ProbeWarning, None, 0)
    filters.insert(0, ignore)
    try:
        with np.errstate(all="ignore"):
            yield
    finally:
        # Another thread may have reset the filters.
        with contextlib.suppress(ValueError):
            filters.remove(ignore)
        _running.reset(token)


def _run_probe(name: str, probe: Probe) -> str | None:
    try:
        with probing(name), probe.build() as expr:
            if name in SIGNATURES and installed_class(name) not in map(type, expr.walk()):
                return f"Dask no longer uses {name} for the same operation"
            lowered = expr.lower_completely()
            found = render(dask.core.get(lowered.__dask_graph__(), lowered.__dask_keys__()))
    except (MemoryError, RecursionError):
        # These say nothing about Dask, so the result must not be cached.
        raise
    except Exception as error:
        return f"the self-check of {name} raises {type(error).__name__}: {_first_line(error)}"
    return None if found == probe.expected else f"the self-check of {name} gives {found!r} and not {probe.expected!r}"


def _first_line(error: Exception) -> str:
    return str(error).partition("\n")[0]


def operation_of_class(kind: type) -> str:
    """A class that has replaced a known one gets the known name, so that the planner still treats a sort as a sort."""
    name, is_new = _declared_operation(kind)
    if is_new and _missing_operations() and "successors" not in _running.get():
        return _successors().get(kind, name)
    return name


@functools.lru_cache(maxsize=1024)
def _declared_operation(kind: type) -> tuple[str, bool]:
    """The name, and whether this is a class of Dask that the engine does not know."""
    module, name = kind.__module__, operation_name(kind.__module__, kind.__name__)
    if module.startswith("starling._frames.") or (name in SIGNATURES and installed_class(name) is kind):
        return name, False
    is_of_dask = module.startswith(f"{PACKAGE}.")
    return (name if is_of_dask and name not in SIGNATURES else f"{module}.{kind.__name__}"), is_of_dask


@functools.cache
def _missing_operations() -> list[str]:
    return [name for name in SIGNATURES if name in PROBES and installed_class(name) is None]


@functools.cache
def _successors() -> dict[Any, str]:
    """The class that Dask now builds for the probe of each missing one."""
    successors = {}
    for name in _missing_operations():
        with contextlib.suppress(Exception), probing("successors"), PROBES[name].build() as expr:
            new = (kind for kind in map(type, expr.walk()) if _declared_operation(kind)[1])
            successors[next(kind for kind in new if kind.__name__ != "FromPandas")] = name
    return successors
