"""Starling runs Python functions, and Dask collections, on a cluster.

>>> from starling import Client
>>> with Client(n_workers=2) as client:
...     client.submit(sum, client.map(lambda x: x * x, range(100))).result()
328350

The public API is what this package exports, and the modules `starling.batch`, `starling.spec` and `starling.joblib`.
All other submodules are private, even if their names have no underscore: they keep those names because pickles refer
to them.
"""

import importlib
from typing import TYPE_CHECKING

from starling import _distributed
from starling._computations.records import Computation, ErrorSummary, FunctionTime
from starling._core.task_context import get_worker
from starling._diagnostics.task_stream import get_task_stream
from starling._distributed import as_distributed
from starling._notebook import performance_report, progress
from starling._protocol.read_only import read_only
from starling._stored import pickle_names as _pickle_names
from starling._worker.output import print as print
from starling._worker.output import warn
from starling._worker.task_api import fire_and_forget, get_devices, rejoin, secede, worker_client
from starling._worker.worker_info import Worker
from starling.actor import Actor, ActorFuture, BaseActorFuture
from starling.asynchronous import AsyncClient
from starling.client import Client, default_client, get_client
from starling.cluster import Adaptive, Cluster
from starling.datasets import Datasets
from starling.errors import (
    ActorRestarted,
    ClusterLost,
    FutureCancelledError,
    KilledWorker,
    NativeError,
    NativeWarning,
    OptimizationWarning,
    ProcessEnded,
    QueryWarning,
    Reschedule,
    ResumeError,
    StallWarning,
    StarlingError,
    TaskError,
    TaskTimeout,
    VersionMismatch,
    VersionMismatchWarning,
)
from starling.executor import ClientExecutor
from starling.future import DoneAndNotDoneFutures, Future, as_completed, futures_of, wait
from starling.local_cluster import LocalCluster
from starling.lock import Lock, Semaphore
from starling.multi_lock import MultiLock
from starling.native import explain, native_calls
from starling.plugins import (
    CondaInstall,
    Environ,
    InstallPlugin,
    NannyPlugin,
    PipInstall,
    UploadDirectory,
    UploadFile,
    WorkerPlugin,
)
from starling.query import Query, Skipped, SkippedFile, SkippedRow, Table
from starling.scheduler import Scheduler
from starling.scheduler_plugin import SchedulerPlugin
from starling.shared import Event, Queue, Variable

__version__ = "0.6.0"

_pickle_names.install()

# Workers import this package, and need none of these.
_IMPORTED_ON_USE = {
    **{f"{name}Cluster": "starling.batch" for name in ("HTCondor", "LSF", "Moab", "OAR", "PBS", "SGE", "SLURM")},
    "Nanny": "starling._clusters.servers.nanny",
    "SSHCluster": "starling.ssh_cluster",
    **dict.fromkeys(("SpecCluster", "SubprocessCluster"), "starling.spec"),
}

if TYPE_CHECKING:
    from starling._clusters.servers.nanny import Nanny
    from starling.batch import (
        HTCondorCluster,
        LSFCluster,
        MoabCluster,
        OARCluster,
        PBSCluster,
        SGECluster,
        SLURMCluster,
    )
    from starling.spec import SpecCluster, SubprocessCluster
    from starling.ssh_cluster import SSHCluster
else:
    # Hidden from type checkers, which would otherwise accept any attribute of this package.
    def __getattr__(name):
        if name not in _IMPORTED_ON_USE:
            _distributed.missing(__name__, name)
        return getattr(importlib.import_module(_IMPORTED_ON_USE[name]), name)


__all__ = [
    "Actor",
    "ActorFuture",
    "ActorRestarted",
    "Adaptive",
    "AsyncClient",
    "BaseActorFuture",
    "Client",
    "ClientExecutor",
    "Cluster",
    "ClusterLost",
    "Computation",
    "CondaInstall",
    "Datasets",
    "DoneAndNotDoneFutures",
    "Environ",
    "ErrorSummary",
    "Event",
    "FunctionTime",
    "Future",
    "FutureCancelledError",
    "HTCondorCluster",
    "InstallPlugin",
    "KilledWorker",
    "LSFCluster",
    "LocalCluster",
    "Lock",
    "MoabCluster",
    "MultiLock",
    "Nanny",
    "NannyPlugin",
    "NativeError",
    "NativeWarning",
    "OARCluster",
    "OptimizationWarning",
    "PBSCluster",
    "PipInstall",
    "ProcessEnded",
    "Query",
    "QueryWarning",
    "Queue",
    "Reschedule",
    "ResumeError",
    "SGECluster",
    "SLURMCluster",
    "SSHCluster",
    "Scheduler",
    "SchedulerPlugin",
    "Semaphore",
    "Skipped",
    "SkippedFile",
    "SkippedRow",
    "SpecCluster",
    "StallWarning",
    "StarlingError",
    "SubprocessCluster",
    "Table",
    "TaskError",
    "TaskTimeout",
    "UploadDirectory",
    "UploadFile",
    "Variable",
    "VersionMismatch",
    "VersionMismatchWarning",
    "Worker",
    "WorkerPlugin",
    "as_completed",
    "as_distributed",
    "default_client",
    "explain",
    "fire_and_forget",
    "futures_of",
    "get_client",
    "get_devices",
    "get_task_stream",
    "get_worker",
    "native_calls",
    "performance_report",
    "progress",
    "read_only",
    "rejoin",
    "secede",
    "wait",
    "warn",
    "worker_client",
]
