"""The deliberately unsupported parts of `distributed`, each with an alternative. See `docs/dask-differences.md`."""

from collections.abc import Mapping
from typing import Final

_NO_COMMS: Final = "nodes do not speak Dask's protocol: use a Client, and its `run` or `run_on_scheduler`"
_NO_NANNY: Final = "each node watches its own Python processes: use Nanny, or start `starling worker`"
_NO_TLS: Final = "connections are always encrypted: give nodes and clients the cluster's secret file"
_PICKLES: Final = "all values are pickled: give the class a `__reduce_ex__`, or use `dask_serialize`"
_RECORD: Final = "use `starling explain`, or start the scheduler with `--record` and use `starling replay`"

REFUSED: Final = {
    "distributed.Security": _NO_TLS,
    "distributed.connect": _NO_COMMS,
    "distributed.get_task_metadata": "use `get_task_stream`",
    "distributed.rpc": _NO_COMMS,
    "distributed.utils_test.*": "this helper depends on the internals of Dask's scheduler, workers or connections",
    "distributed.widgets": "clients, clusters and futures show themselves in a notebook",
    "distributed.comm.*": _NO_COMMS,
    "distributed.comm.tcp.*": _NO_COMMS,
    "distributed.core.*": _NO_COMMS,
    "distributed.nanny.*": _NO_NANNY,
    "distributed.protocol.*": _PICKLES,
    "distributed.security.*": _NO_TLS,
}
"""By dotted name. A `*` stands for all names of a module that `names.py` does not have."""

UNSUPPORTED_CLIENT_ATTRIBUTES: Final = {
    "amm": "use `replicate` and `rebalance`",
    "benchmark_hardware": "use `starling doctor` to check a cluster",
    "dump_cluster_state": _RECORD,
    "story": _RECORD,
}
"""Unsupported attributes of Dask's `Client`, with advice."""

UNSUPPORTED_WORKER_ATTRIBUTES: Final = {
    "data": "the node holds the results: pass futures as arguments, or keep state in an actor",
}
"""Unsupported attributes of Dask's `Worker`, with advice."""


def no_attribute(owner: str, name: str, refused: Mapping[str, str]) -> AttributeError:
    """The error for an attribute that a class does not have."""
    if name in refused:
        return AttributeError(f"Starling has no {owner}.{name}: {refused[name]}")
    return AttributeError(f"{owner!r} object has no attribute {name!r}")
