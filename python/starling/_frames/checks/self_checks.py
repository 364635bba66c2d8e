"""Compatibility checks: verifies that the installed Dask and pandas behave as the SQL translation rules assume.

A check compares an expression class's signature with the known one, and runs its probe from `probes`. Each runs lazily,
at most once per process, and uses neither the cluster nor Dask's scheduler setting.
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

from starling._core.context_values import setting
from starling._dask_compat.expressions import PACKAGE
from starling._dask_compat.expressions_known import SIGNATURES, installed_class, operation_name, signature_change
from starling._frames.checks.probes import PROBES, WRAPPER_PROBES, Probe, render

_results: Final[dict[str, str | None]] = {}
_running: Final = ContextVar[frozenset[str]]("running_probes", default=frozenset())
"""The probes in progress. This prevents recursion: a probe runs patched Dask methods, which consult the same probe."""
_assumes_wrappers: Final = ContextVar("assumes_wrappers", default=False)
_postponed: Final = ContextVar[list[str] | None]("postponed_probes", default=None)


def find_change(name: str) -> str | None:
    """Describes how an expression class or probed behaviour differs from the engine's assumptions. None if it does
    not."""
    probe = PROBES.get(name)
    if name in SIGNATURES and (change := find_signature_change(name)):
        return change
    if probe is None:
        return None
    if change := next(filter(None, map(find_signature_change, probe.classes)), None):
        return change
    is_assumed = name in _running.get() or (name in WRAPPER_PROBES and _assumes_wrappers.get())
    if name not in _results and not is_assumed:
        # Dask's optimizer calls the wrappers, so their probes affect the expressions themselves.
        if (postponed := _postponed.get()) is None or name in WRAPPER_PROBES or is_probing():
            _results[name] = _run_probe(name, probe)
        elif name not in postponed:
            postponed.append(name)
    return _results.get(name) or next(filter(None, map(find_change, probe.wrappers)), None)


@functools.cache
def find_signature_change(operation: str) -> str | None:
    """Describes how the class's signature has changed. None if it has not, or the class is unknown."""
    try:
        return signature_change(operation) if operation in SIGNATURES else None
    except (MemoryError, RecursionError):
        raise
    except Exception as error:
        return f"the self-check of {operation} raises {type(error).__name__}: {_first_line(error)}"


def is_probing() -> bool:
    return bool(_running.get())


def assuming_wrappers() -> contextlib.AbstractContextManager[None]:
    """Skips the probes of patched methods, for planning without a client. The patches are active only while one is
    open."""
    return setting(_assumes_wrappers, True)


def postponing(names: list[str]) -> contextlib.AbstractContextManager[None]:
    """Assumes that the probes which have not run yet will pass, and appends them to `names`. The caller must run them
    before it relies on a translation."""
    return setting(_postponed, names)


class _MatchesWhileProbing(type):
    def __subclasscheck__(cls, subclass: type) -> bool:
        return is_probing()


class _ProbeWarning(Warning, metaclass=_MatchesWhileProbing):
    """As the category of a filter, it matches every warning of a thread that runs a probe, and no other."""


@contextlib.contextmanager
def probing(name: str) -> Iterator[None]:
    # `catch_warnings` would silence all threads, and permanently if two of them overlap.
    filters: Any = warnings.filters
    ignore = ("ignore", None, _ProbeWarning, None, 0)
    filters.insert(0, ignore)
    try:
        with setting(_running, _running.get() | {name}), np.errstate(all="ignore"):
            yield
    finally:
        # Another thread may have reset the filters.
        with contextlib.suppress(ValueError):
            filters.remove(ignore)


def _run_probe(name: str, probe: Probe) -> str | None:
    try:
        with probing(name), probe.build() as expr:
            if name in SIGNATURES and installed_class(name) not in map(type, expr.walk()):
                return f"Dask no longer uses {name} for the same operation"
            lowered = expr.lower_completely()
            actual = render(dask.core.get(lowered.__dask_graph__(), lowered.__dask_keys__()))
    except (MemoryError, RecursionError):
        # These say nothing about Dask, so the result must not be cached.
        raise
    except Exception as error:
        return f"the self-check of {name} raises {type(error).__name__}: {_first_line(error)}"
    return None if actual == probe.expected else f"the self-check of {name} gives {actual!r} and not {probe.expected!r}"


def _first_line(error: Exception) -> str:
    return str(error).partition("\n")[0]


def operation_of_class(cls: type) -> str:
    """The operation name of a class. A replacement of a known class gets the old name, so that a sort is still seen as
    a sort."""
    name, is_new = _declared_operation(cls)
    if is_new and _missing_operations() and "successors" not in _running.get():
        return _successors().get(cls, name)
    return name


@functools.lru_cache(maxsize=1024)
def _declared_operation(cls: type) -> tuple[str, bool]:
    """The name, and whether this is a class of Dask that the engine does not know."""
    module, name = cls.__module__, operation_name(cls.__module__, cls.__name__)
    if module.startswith("starling._frames.") or (name in SIGNATURES and installed_class(name) is cls):
        return name, False
    is_of_dask = module.startswith(f"{PACKAGE}.")
    return (name if is_of_dask and name not in SIGNATURES else f"{module}.{cls.__name__}"), is_of_dask


@functools.cache
def _missing_operations() -> list[str]:
    return [name for name in SIGNATURES if name in PROBES and installed_class(name) is None]


@functools.cache
def _successors() -> dict[Any, str]:
    """Maps the classes that Dask now builds for the probes of removed classes to the removed names."""
    successors = {}
    for name in _missing_operations():
        # A changed Dask may fail in any way. The class then has no successor, and `find_change` reports it as missing.
        with contextlib.suppress(Exception), probing("successors"), PROBES[name].build() as expr:
            new = (cls for cls in map(type, expr.walk()) if _declared_operation(cls)[1])
            successors[next(cls for cls in new if cls.__name__ != "FromPandas")] = name
    return successors
