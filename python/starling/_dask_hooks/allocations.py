"""Keeps the annotations that request cores or devices, which Dask drops when it fuses the tasks of arrays and bags.

A task that lost its request would see no device. Starling fuses the other tasks of such a graph itself.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from typing import Any, Final

from starling._core import open_clients
from starling._dask_compat import patching


def _optimize(optimize: Callable[..., Any], /, dsk: Any, keys: Any, *args: Any, **kwargs: Any) -> Any:
    from dask.blockwise import optimize_blockwise
    from dask.core import flatten

    if not _has_requests(dsk):
        return optimize(dsk, keys, *args, **kwargs)
    wanted = list(flatten(keys if isinstance(keys, (list, set)) else [keys]))
    # This step merges annotations, or does not fuse their layers.
    return optimize_blockwise(dsk, keys=wanted).cull(set(wanted))


def _has_requests(graph: Any) -> bool:
    """True if a layer requests cores, or devices from a cluster that has some, or has advice for a journal or
    for speculation."""
    annotations = [layer.annotations for layer in getattr(graph, "layers", {}).values() if layer.annotations]
    if any("speculative" in each for each in annotations):
        return True
    if not annotations or (client := open_clients.find()) is None:
        return False
    if any("cores" in each or "task_cores" in each for each in annotations):
        return True
    if any(name in each for name in client._journal().annotations for each in annotations):
        return True
    resources = (each.get("resources") or () for each in annotations)
    if not any(callable(each) or "GPU" in each for each in resources):
        return False
    # Elsewhere the request is dropped as in Dask, since a program may depend on that to run at all.
    declares_devices = None if client.cluster is None else client.cluster._declares_devices()
    if declares_devices:
        return True
    workers = client._session.rpc_in_slot("workers")
    if not workers and declares_devices is None:
        warnings.warn(
            "no worker has joined yet, so Dask may drop the annotation that requests a GPU: if the workers declare "
            "devices, call client.wait_for_workers(1) first",
            stacklevel=2,
        )
    return any(worker["devices"] for worker in workers)


WRAPPERS: Final[dict[str, patching.Wrapper]] = {"optimize_array": _optimize, "optimize_bag": _optimize}
