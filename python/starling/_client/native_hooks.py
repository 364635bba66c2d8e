"""Catches dask.dataframe's expressions before Dask optimizes them, so that `_frames` can translate them.

A scheduler gets them too late: they are lowered by then, and lowering a sort already runs tasks.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import sys
import types
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, cast

from starling._client import import_hooks
from starling._core.client_base import ClientBase
from starling._core.open_clients import _Scheduler

if TYPE_CHECKING:
    from starling.client import Client

_FRAMES: Final = "dask.dataframe"
_is_decided: Final = ContextVar("is_decided", default=False)
"""True inside of a computation whose pieces are chosen. Dask's optimizer starts others, to sample for a sort."""
_TASK_HOOKS: Final = (
    ("_reductions", "ApplyConcatApply", "_lower", "task_order.lower_reduction"),
    ("_shuffle", "SortValues", "_lower", "task_order.lower_sort"),
    ("_shuffle", "SetIndex", "_lower", "task_order.lower_set_index"),
    ("_shuffle", "SetPartition", "_lower", "task_order.lower_set_index"),
    ("_reductions", "ApplyConcatApply", "_lower", "task_faults.lower_grouping"),
    ("_reductions", "Reduction", "_simplify_up", "task_faults.simplify_reduction"),
    ("_shuffle", "SetIndex", "_simplify_up", "task_faults.simplify_set_index"),
    ("_shuffle", "SortValues", "_simplify_up", "task_faults.simplify_sort"),
)
"""Methods of Dask's expressions, each with the wrapper in `_frames` that makes tasks agree with the engine."""

_has_clients = False


def enable(has_clients: bool) -> None:
    global _has_clients
    _has_clients = has_clients
    if has_clients:
        _install()


@functools.cache
def _install() -> None:
    import_hooks.after_import(_FRAMES, _wrap)


def _class(module: str, name: str) -> Any:
    """An empty tuple, of which nothing is an instance, if the module is not imported or lacks the class."""
    return getattr(sys.modules.get(f"{_FRAMES}.dask_expr.{module}"), name, ())


def _wrap(_: types.ModuleType) -> None:
    if finalize := getattr(sys.modules.get("dask._expr"), "FinalizeCompute", None):
        finalize.optimize = _optimize_later(finalize)
        import_hooks.wrap(_class("_collection", "FrameBase"), "persist", _persist)
        for module, kind, method, wrapper in _TASK_HOOKS:
            import_hooks.wrap(_class(module, kind), method, functools.partial(_as_the_engine, wrapper))
        import_hooks.wrap(_class("_shuffle", "TaskShuffle"), "_layer", _shuffle_layer)
        # Dask seeds the sample for a sort by the name of its input, which changes if the engine computes that.
        getattr(_class("_quantiles", "RepartitionQuantiles"), "_defaults", {})["random_state"] = 0


def _shuffle_layer(layer: Callable[[Any], Any], expression: Any) -> Any:
    from starling._frames.settings import untested_package

    if not _has_clients or not _is_on() or untested_package():
        return layer(expression)
    from starling._frames.shuffle import shuffle_tasks

    return shuffle_tasks(expression) or layer(expression)


def _as_the_engine(wrapper: str, method: Callable[..., Any], *args: Any) -> Any:
    """Also while the engine is off, so that this setting changes no result."""
    from starling._frames.settings import untested_package

    if not _has_clients or (untested_package() and not _is_on()):
        return method(*args)
    module, function = wrapper.split(".")
    return getattr(importlib.import_module(f"starling._frames.{module}"), function)(method, *args)


def _optimize_later(kind: Any) -> Callable[..., Any]:
    """Programs may have imported `dask.compute` by name, so this method of its first step is wrapped instead."""

    def optimize(expression: Any, *args: Any, **kwargs: Any) -> Any:
        caller = sys._getframe(1)
        is_compute = (caller.f_globals.get("__name__"), caller.f_code.co_name) == ("dask.base", "compute")
        if is_compute and _client_of(caller.f_locals.get("schedule")) and _is_wanted(expression.expr.operands):
            return Unoptimized(expression.expr.operands)
        return super(kind, expression).optimize(*args, **kwargs)

    return optimize


class Unoptimized:
    """What `dask.compute` hands to a client in place of the optimized expressions."""

    def __init__(self, roots: list[Any]) -> None:
        self.roots = roots

    def __dask_keys__(self) -> list[Any]:
        return []

    def compute(self, client: Client, sync: bool, options: Mapping[str, Any]) -> Any:
        from dask._expr import FinalizeCompute, _ExprSequence
        from dask.core import flatten

        from starling._frames import compute

        def by_tasks(roots: list[Any]) -> Any:
            optimized = FinalizeCompute(_ExprSequence(*roots)).optimize()
            return client.get(optimized, list(flatten(optimized.__dask_keys__())), sync=sync, **options)

        with _deciding():
            return compute.compute(client, self.roots, options, by_tasks) if sync else by_tasks(self.roots)


@contextlib.contextmanager
def rewritten(
    client: Client | None, collections: list[Any], options: Mapping[str, Any], is_persisted: bool
) -> Iterator[list[Any]]:
    """Equal collections whose native pieces have run. They are to be submitted inside of the block."""
    frame = _class("_collection", "FrameBase")
    roots = [each.expr if isinstance(each, frame) else None for each in collections]
    if client is None or client.asynchronous or not _is_wanted(roots):
        yield collections
        return
    from starling._frames import compute

    with _deciding():
        yield compute.rewrite(client, collections, options, is_persisted)


def _persist(persist: Callable[..., Any], frame: Any, /, *args: Any, **options: Any) -> Any:
    from dask.base import get_scheduler

    client = _client_of(get_scheduler(scheduler=options.get("scheduler"), collections=[frame]))
    with rewritten(client, [frame], options, is_persisted=True) as (rest,):
        return persist(rest, *args, **options)


def _client_of(scheduler: Any) -> Client | None:
    client = scheduler._choose_client() if isinstance(scheduler, _Scheduler) else getattr(scheduler, "__self__", None)
    return cast("Client", client) if isinstance(client, ClientBase) and not client.asynchronous else None


def _is_wanted(roots: list[Any]) -> bool:
    kind = _class("_expr", "Expr")
    if _is_decided.get() or not roots or not all(isinstance(root, kind) for root in roots):
        return False
    # The samples by which Dask finds divisions describe its own partitions.
    return not any(type(root).__name__ == "RepartitionQuantiles" for root in roots) and _is_on()


def _is_on() -> bool:
    """Nothing of the translation is imported while it is off, since another release of Dask may lack what it needs."""
    from starling._frames.settings import Mode, read_settings

    return read_settings().mode is not Mode.OFF


@contextlib.contextmanager
def _deciding() -> Iterator[None]:
    token = _is_decided.set(True)
    try:
        yield
    finally:
        _is_decided.reset(token)
