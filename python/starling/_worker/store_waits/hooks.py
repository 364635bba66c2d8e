"""Wraps the known readers and writers of a worker process, once their modules are imported."""

from __future__ import annotations

import functools
from collections.abc import Callable

from starling._core import task_context
from starling._dask_compat import patching
from starling._dask_compat.known_functions import file_functions
from starling._dask_compat.patches.stores import STORE_CALLS
from starling._dask_compat.remote_access import RemoteFunction
from starling._protocol import main_thread
from starling._worker.store_waits import clients, raster_options, shared_stores


@functools.cache
def install() -> None:
    targets = {f"{target.module}:{target.path}": target for target in file_functions.STORE_CALLS}
    for key, row in STORE_CALLS.items():
        target = targets[row.target]
        patching.attach(key, functools.partial(_write_file if target.writes_file else _call, target))
    clients.install()
    shared_stores.install()
    raster_options.install()


def _write_file(target: RemoteFunction, original: Callable[..., object], /, *args: object, **kwargs: object) -> object:
    slot = task_context.process_slot
    if slot is None or slot.turns is None:
        # The task is alone in its process.
        return _call(target, original, *args, **kwargs)
    from starling._worker.store_waits.waiting import deferring_cancellation

    with deferring_cancellation():
        return _call(target, original, *args, **kwargs)


def _call(target: RemoteFunction, original: Callable[..., object], /, *args: object, **kwargs: object) -> object:
    access, failure = target.classify_call(args, kwargs)
    if access is None:
        holder = [main_thread.on_main(original)(*args, **kwargs)]
        if failure is not None:
            failure.report()
        position = target.source_position
        if main_thread.router is not None and position is not None:
            from starling._worker.store_waits.borrowed_results import protect_block

            protect_block(holder, args[position] if position < len(args) else None)
        return holder.pop()
    from starling._worker.store_waits.borrowed_results import final_write
    from starling._worker.store_waits.calls import call_without_slot

    if access.final_data is None or not any(argument is access.final_data for argument in args):
        return call_without_slot(functools.partial(original, *args, **kwargs), access)
    with final_write(access.final_data) as data:
        args = tuple(data if argument is access.final_data else argument for argument in args)
        # The task keeps its last access, which must not keep the data.
        return call_without_slot(functools.partial(original, *args, **kwargs), access._replace(final_data=None))
