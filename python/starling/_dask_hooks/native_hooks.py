"""Catches dask.dataframe's expressions before Dask optimizes them, so that `_frames` can translate them.

A scheduler gets them too late: they are lowered by then, and lowering a sort already runs tasks.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import types
import weakref
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling._dask_compat import import_hooks, patching, releases
from starling._dask_compat.private_members import frame_class
from starling._dask_hooks.scheduler import client_of, is_starling

if TYPE_CHECKING:
    from starling.client import Client

_is_decided: Final = ContextVar("is_decided", default=False)
"""True inside of a computation whose pieces are chosen. Dask's optimizer starts others, to sample for a sort."""
_TASK_HOOKS: Final = (
    ("lower_reduction", "task_order.lower_reduction"),
    ("lower_sort", "task_order.lower_sort"),
    ("lower_set_index", "task_order.lower_set_index"),
    ("lower_set_partition", "task_order.lower_set_index"),
    ("lower_reduction", "task_faults.lower_grouping"),
    ("simplify_reduction", "task_faults.simplify_reduction"),
    ("simplify_set_index", "task_faults.simplify_set_index"),
    ("simplify_sort", "task_faults.simplify_sort"),
)
"""Patches of Dask's expressions, each with the wrapper in `_frames` that makes tasks agree with the engine."""


class _Choice(NamedTuple):
    """A scheduler of Starling that Dask has chosen for data frames. It keeps no data on the cluster."""

    schedule: Any
    frames: list[weakref.ref[Any]]

    def is_for(self, roots: list[Any]) -> bool:
        return [id(getattr(frame(), "expr", None)) for frame in self.frames] == list(map(id, roots))


_last_choice: Final[ContextVar[_Choice | None]] = ContextVar("last_choice", default=None)
"""`dask.compute` chooses its scheduler and then optimizes, but does not tell the second step the result of the first.
Programs may have imported it by name, so these steps are wrapped instead."""

_has_clients = False


def enable(has_clients: bool) -> None:
    global _has_clients
    _has_clients = has_clients
    if has_clients:
        _install()


@functools.cache
def _install() -> None:
    import_hooks.after_import("dask.dataframe", _attach)


@functools.cache
def _attach(_: types.ModuleType) -> None:
    if releases.why_unsupported():
        return
    patching.attach("get_scheduler", _record_choice)
    patching.attach("optimize", _optimize_later)
    patching.attach("frame_persist", _persist)
    for key, wrapper in _TASK_HOOKS:
        patching.attach(key, functools.partial(_as_the_engine, wrapper))
    patching.attach("shuffle_layer", _shuffle_layer)
    patching.modify("quantile_seed", _fix_seed)


def _fix_seed(defaults: dict[str, Any]) -> None:
    """Dask seeds the sample for a sort by the name of its input, which changes if the engine computes that."""
    from starling._frames.settings import tasks_are_adjusted

    if tasks_are_adjusted():
        defaults["random_state"] = 0


def _shuffle_layer(layer: Callable[..., Any], expression: Any, /, *args: Any, **kwargs: Any) -> Any:
    from starling._frames.settings import tasks_are_adjusted

    if args or kwargs or not (_has_clients and tasks_are_adjusted() and _is_on()):
        return layer(expression, *args, **kwargs)
    from starling._frames.shuffle import shuffle_tasks

    return shuffle_tasks(expression) or layer(expression)


def _as_the_engine(wrapper: str, method: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Also while the engine is off, so that this setting changes no result."""
    from starling._frames.settings import tasks_are_adjusted

    if kwargs or not (_has_clients and tasks_are_adjusted()):
        return method(*args, **kwargs)
    module, function = wrapper.split(".")
    return getattr(importlib.import_module(f"starling._frames.{module}"), function)(method, *args)


def _record_choice(
    get_scheduler: Callable[..., Any],
    get: Any = None,
    scheduler: Any = None,
    collections: Any = None,
    *args: Any,
    **kwargs: Any,
) -> Any:
    schedule = get_scheduler(get, scheduler, collections, *args, **kwargs)
    _last_choice.set(None)
    if is_starling(schedule) and isinstance(collections, list) and _is_wanted(collections):
        if releases.schedules_expressions():
            _last_choice.set(_Choice(schedule, list(map(weakref.ref, collections))))
        else:
            _report_old_dask(collections)
    return schedule


def _report_old_dask(frames: list[Any]) -> None:
    """This Dask has no step at which the engine could take over, and report that it is off."""
    from starling._frames import compute
    from starling._frames.settings import engine_status

    if reason := engine_status():
        compute.report_unavailable([frame.expr for frame in frames], reason)


def _optimize_later(optimize: Callable[..., Any], finalize: Any, /, *args: Any, **kwargs: Any) -> Any:
    if (choice := _last_choice.get()) is not None:
        from starling._dask_compat.lowering import roots_of

        _last_choice.set(None)
        if choice.is_for(roots := roots_of(finalize)) and _can_wait(client_of(choice.schedule)):
            return Unoptimized(roots)
    return optimize(finalize, *args, **kwargs)


class Unoptimized:
    """What `dask.compute` hands to a client in place of the optimized expressions."""

    def __init__(self, roots: list[Any]) -> None:
        self.roots = roots

    def __dask_keys__(self) -> list[Any]:
        return []

    def compute(self, client: Client, sync: bool, options: Mapping[str, Any]) -> Any:
        from starling._dask_compat.lowering import optimize_results
        from starling._frames import compute

        def by_tasks(roots: list[Any]) -> Any:
            return client.get(*optimize_results(roots), sync=sync, **options)

        with _deciding():
            return compute.compute(client, self.roots, options, by_tasks) if sync else by_tasks(self.roots)


@contextlib.contextmanager
def rewritten(
    client: Client | None, collections: list[Any], options: Mapping[str, Any], is_persisted: bool
) -> Iterator[list[Any]]:
    """Equal collections whose native pieces have run. They are to be submitted inside of the block."""
    _last_choice.set(None)
    if client is None or not (_can_wait(client) and _is_wanted(collections)):
        yield collections
        return
    from starling._frames import compute

    with _deciding():
        yield compute.rewrite(client, collections, options, is_persisted)


def _persist(persist: Callable[..., Any], frame: Any, /, *args: Any, **options: Any) -> Any:
    from dask.base import get_scheduler

    client = client_of(get_scheduler(scheduler=options.get("scheduler")))
    with rewritten(client, [frame], options, is_persisted=True) as (rest,):
        return persist(rest, *args, **options)


def _can_wait(client: Client | None) -> bool:
    return client is not None and not client.asynchronous


def _is_wanted(collections: list[Any]) -> bool:
    frame = frame_class()
    if _is_decided.get() or not collections or not all(isinstance(each, frame) for each in collections):
        return False
    # The samples by which Dask finds divisions describe its own partitions.
    return not any(type(each.expr).__name__ == "RepartitionQuantiles" for each in collections) and _is_on()


def _is_on() -> bool:
    from starling._frames.settings import Mode, read_settings

    return read_settings().mode is not Mode.OFF


@contextlib.contextmanager
def _deciding() -> Iterator[None]:
    token = _is_decided.set(True)
    try:
        yield
    finally:
        _is_decided.reset(token)
