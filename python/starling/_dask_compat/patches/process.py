"""The changes of the interpreter, of `distributed`, and of the packages that start Dask clusters."""

from __future__ import annotations

from typing import Final

from starling._dask_compat.patches.row import Patch
from starling._dask_compat.switches import Switch

FORWARDED_FUNCTIONS: Final = {
    "default_client": "default_client",
    "fire_and_forget": "fire_and_forget",
    "futures_of": "futures_of",
    "get_client": "get_client",
    "get_worker": "get_worker",
    "progress": "progress",
    "rejoin": "rejoin",
    "secede": "secede",
    "wait": "wait",
    # A context manager has a closure, so its code cannot be replaced. That of its generator can.
    "worker_client": "worker_client.__wrapped__",
}
"""The functions of `distributed` that lead to Starling's after a second import, each with its target."""
FORWARDED_CLASSES: Final = (
    *("as_completed", "get_task_stream", "performance_report"),
    *("Event", "Lock", "MultiLock", "Queue", "Semaphore", "Variable"),
)


def _forwarded(name: str, member: str) -> Patch:
    return Patch(
        f"distributed:{member}",
        "forwards the calls that concern Starling",
        f"Dask's `{name}` does not work with Starling, and you must import it from `starling`",
        "address, ..." if name == "get_client" else None,
        in_place=name in FORWARDED_FUNCTIONS,
    )


def _get_client(cluster: str) -> Patch:
    return Patch(
        f"{cluster}.get_client",
        "returns a client of Starling after `as_distributed()`",
        "`get_client` returns a client of Dask, so use `starling.Client(cluster)`",
    )


def _finder(reason: str, applied_by: str) -> Patch:
    return Patch("sys:meta_path", f"has a finder that {reason}", applied_by=applied_by)


def _in_takeover(target: str, reason: str) -> Patch:
    """An agent runs in a process of Dask, which may lack Starling's package. It wraps the method of one instance."""
    return Patch(
        target, reason, "Starling does not notice this request inside a Dask cluster", applied_by="_clusters.takeover"
    )


ROWS: Final[dict[str, Patch]] = {
    # Beside the real `distributed`.
    **{f"forward_{name}": _forwarded(name, member) for name, member in FORWARDED_FUNCTIONS.items()},
    **{f"forward_{name}": _forwarded(name, f"{name}.__new__") for name in FORWARDED_CLASSES},
    "as_completed_arguments": _forwarded("as_completed", "as_completed.__init__"),
    "killed_worker": Patch(
        "distributed:KilledWorker",
        "becomes a base of Starling's `KilledWorker`",
        "Dask's `KilledWorker` does not catch Starling's, and you must import it from `starling`",
    ),
    "closing_dask_clients": Patch(
        "distributed.client:_del_global_client",
        "keeps a closing client of `distributed` from resetting the scheduler",
        "`compute` may leave the cluster when a client of `distributed` closes",
        "c",
        uses=("distributed.client:_global_clients",),
        only_here=True,
    ),
    "cluster_client": _get_client("distributed.deploy.cluster:Cluster"),
    "gateway_client": _get_client("dask_gateway:GatewayCluster"),
    "coiled_client": _get_client("coiled:Cluster"),
    "joblib_backend": Patch(
        "joblib.parallel:BACKENDS",
        'has a backend "dask" that uses the client of Starling',
        'you must import `starling.joblib`, and choose `backend="starling"`',
        after="joblib",
    ),
    "mpi_close_signal": Patch(
        "dask_mpi:send_close_signal",
        "repeats the request to close the cluster",
        "the ranks of dask-mpi may not exit with the program",
    ),
    "platform_imports": Patch(
        "builtins:__import__",
        "gives the real `distributed` only to packages such as `dask_gateway`, once one is imported after "
        "`as_distributed()`",
        "the program gets the real `distributed` too",
        only_here=True,
    ),
    "takeover_close": _in_takeover("distributed:Scheduler.close", "notes why the scheduler closes"),
    "takeover_idle_workers": _in_takeover("distributed:Scheduler.workers_to_close", "chooses the workers to retire"),
    "takeover_retire": _in_takeover("distributed:Scheduler.retire_workers", "moves Starling's results off a worker"),
    "takeover_target": _in_takeover("distributed:Scheduler.adaptive_target", "scales by Starling's load"),
    "takeover_add_plugin": _in_takeover("distributed:Worker.plugin_add", "passes on changed variables"),
    "takeover_remove_plugin": _in_takeover("distributed:Worker.plugin_remove", "passes on changed variables"),
    "takeover_run": _in_takeover("distributed:Worker.run", "passes on changed variables"),
    # The standard library.
    "exit_handlers": Patch(
        "atexit:register",
        "omits the script's own handlers while a worker imports it",
        "the script's exit handlers run when a worker's process exits",
    ),
    "set_up_files": Patch(
        "builtins:open",
        "is guarded while a worker runs a set-up, like `io.FileIO`, `Thread.start`, `shutil.rmtree`, and the functions "
        "of `os` that open, create, remove and rename",
        applied_by="plugins._file_hooks",
    ),
    "pool_pickler": Patch(
        "multiprocessing.reduction:ForkingPickler.reducer_override",
        "sends the program's functions to a task's pool by value",
        "a task cannot pass the program's functions to a `multiprocessing.Pool`",
        is_new=True,
    ),
    "thread_start": Patch(
        "threading:Thread.start",
        "tracks the threads that tasks start, while a cluster with `processes=False` is open",
        "a thread that a task starts does not belong to that task",
    ),
    "plain_warnings": Patch(
        "warnings:formatwarning",
        "prints the warnings of Starling's commands as a node does",
        "these warnings name a line of source",
        only_here=True,
    ),
    # These replace no member.
    "settings": Patch(
        "dask.config:config",
        "sets the scheduler, the methods of shuffles and rechunks, and the hidden frames",
        "collections use Dask's own schedulers",
        applied_by="dask_config",
    ),
    "task_ref": Patch(
        "dask._task_spec:TaskRef",
        "is the `__class__` of a future, so that Dask finds futures in graphs",
        "collections use Dask's own schedulers",
        applied_by="Future",
    ),
    "property_locks": Patch(
        "functools:cached_property",
        "has no lock in Dask's expressions, so that a thread can submit what another waits for",
        before=(3, 12),
        applied_by="property_locks",
    ),
    "numpy_allocator": Patch(
        "numpy:ndarray",
        "allocates large arrays in shared memory in workers",
        applied_by="_worker",
        switch=Switch.SHARE_ARRAYS,
    ),
    "import_finder": _finder("applies patches when a package is imported", "import_hooks"),
    "source_recorder": _finder("records the user's modules as they are imported", "_code"),
    "bundle_finder": _finder("imports the user's modules in workers", "_code"),
    "stand_in_finder": _finder("imports the submodules of Starling's `distributed`", "_distributed"),
    "platform_finder": _finder("notices the import of packages such as `dask_gateway`", "_distributed"),
    "missing_modules": _finder("reports to a journal the modules that a program has not found", "_resume"),
    "stand_in": Patch(
        "sys:modules",
        "has `distributed` and `dask_jobqueue` after `as_distributed()` and in workers; a missing name of these reads "
        "its caller's bytecode to choose the exception",
        applied_by="_distributed",
    ),
    "pickle_names": Patch("sys:modules", "has the module names that pickles use", applied_by="_stored.pickle_names"),
    "main_module": Patch("sys:modules", "has the program's script as `__main__` in workers", applied_by="_worker"),
}
