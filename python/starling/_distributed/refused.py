"""The deliberately unsupported parts of `distributed`, each with an alternative. The manual lists them."""

from typing import Final

_NO_COMMS: Final = "nodes do not speak Dask's protocol: use a Client, and its `run` or `run_on_scheduler`"
_NO_NANNY: Final = "each node supervises its own Python processes: use Nanny, or start `starling worker`"
_PICKLES: Final = "all values are pickled: give the class a `__reduce_ex__`, or use `dask_serialize`"
_RECORD: Final = "use `starling explain`, or start the scheduler with `--record` and use `starling replay`"

REFUSED: Final = {
    "distributed.connect": _NO_COMMS,
    "distributed.get_task_metadata": "use `get_task_stream`",
    "distributed.rpc": _NO_COMMS,
    "distributed.utils_test.*": "this helper depends on the internals of Dask's scheduler, workers or connections",
    "distributed.widgets": "notebooks display clients, clusters and futures without widgets",
    "distributed.client.AsCompleted": "use `as_completed`",
    "distributed.comm.*": _NO_COMMS,
    "distributed.comm.tcp.*": _NO_COMMS,
    "distributed.core.*": _NO_COMMS,
    "distributed.nanny.*": _NO_NANNY,
    "distributed.protocol.*": _PICKLES,
}
"""By dotted name. A `*` stands for all names of a module that `names.py` does not have."""

_BY_MODULE: Final = {
    _NO_COMMS: "batched comm utils_comm",
    _PICKLES: "protocol sizeof",
    "the dashboard is not a Bokeh application: use it, or its `/metrics`": "bokeh dashboard http",
    "the scheduler is not a Python program: use a Client or a SchedulerPlugin": "active_memory_manager broker chaos "
    "event multi_lock publish queues recreate_tasks scheduler semaphore shuffle spans stealing variable",
    "only a worker's subprocesses run Python: use `get_worker`, `Client.run` or a WorkerPlugin": "diskutils gc node "
    "preloading process proctitle spill system system_monitor threadpoolexecutor worker worker_memory "
    "worker_state_machine",
    "use the dashboard, `Client.profile`, `get_task_stream` or a plugin": "diagnostics profile versions",
    _RECORD: "cluster_dump",
    "use the cluster classes, or subclass SpecCluster": "cli deploy exceptions",
    "this helper is internal to Dask, so copy the code that you need": "_signals actor client collections "
    "compatibility config counter itertools metrics objects pytest_resourceleaks security utils",
}
INTERNAL_MODULES: Final = {
    f"distributed.{module}": advice for advice, modules in _BY_MODULE.items() for module in modules.split()
}
"""The advice for the remaining names of these modules and their submodules, whether or not the shim has the module."""

_NODE: Final = "the worker's state is not held in Python, so ask the client"
MEMBERS: Final = {
    "Client": {
        "amm": "use `replicate` and `rebalance`",
        "story": _RECORD,
    },
    "Adaptive": dict.fromkeys(
        ("adapt", "recommendations", "scale_down", "scale_up", "workers_to_close"),
        "the scheduler selects the workers that leave: override `target`, or call the cluster's `scale`",
    ),
    "Cluster": {
        "from_name": "connect a Client to the scheduler's address",
        "new_worker_spec": "subclass SpecCluster",
        "scale_down": "use `scale`, or the client's `retire_workers`",
        "start_worker": "use `scale`",
    },
    "Nanny": {"*": _NODE},
    "Scheduler": {"*": "this object only emulates Dask's scheduler, so use the client to inspect tasks and workers"},
    "Worker": {"data": "the node holds the results: pass futures as arguments, or keep state in an actor", "*": _NODE},
}
"""The unsupported members of Dask's classes. A `*` stands for all public ones that the class does not have."""


def advice_for(module: str, member: str) -> str | None:
    """The advice for a name that the shim's module does not have, if there is some."""
    if advice := REFUSED.get(f"{module}.{member}") or REFUSED.get(f"distributed.{member}"):
        return advice
    if member.startswith("__"):
        return None
    return REFUSED.get(f"{module}.*") or INTERNAL_MODULES.get(".".join(module.split(".")[:2]))


def no_attribute(owner: str, name: str, instance: object) -> AttributeError:
    """The error for an attribute that an instance of one of the classes in :data:`MEMBERS` does not have."""
    is_public = not name.startswith("_") and not hasattr(type(instance), name)
    if is_public and (advice := MEMBERS[owner].get(name) or MEMBERS[owner].get("*")):
        return AttributeError(f"Starling has no {owner}.{name}: {advice}")
    return AttributeError(f"{type(instance).__name__!r} object has no attribute {name!r}")
