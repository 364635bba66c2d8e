"""Exceptions and warnings, and the codes by which a cluster reports why a task has failed."""

from __future__ import annotations

import concurrent.futures
from typing import Final


class StarlingError(Exception):
    """An error of Starling itself, and not of a task's function."""


class ClusterLost(StarlingError, ConnectionError):
    """The cluster or the process that connects to it is gone. Make a new `Client`."""


class FutureCancelledError(concurrent.futures.CancelledError):
    """The task was cancelled, or one that it needs."""


class KilledWorker(StarlingError):
    """Every worker that ran the task was lost."""


class TaskTimeout(StarlingError, TimeoutError):
    """The task ran longer than its time limit."""


class TaskError(StarlingError):
    """The task failed, and its exception could not be sent: the text is that of the exception."""


class VersionMismatch(StarlingError):
    """The client and a worker run different versions of Python, `Client.get_versions` has found other packages, or the
    installed Dask or xarray lacks something that the operation needs."""


class VersionMismatchWarning(Warning):
    """A worker has other versions than the client, with which tasks may fail or give other results. Or the installed
    Dask or xarray lacks something that Starling needs."""


class StallWarning(RuntimeWarning):
    """A task or a wait cannot or may not end until somebody changes the cluster. The message says why. It goes on."""


class ProcessEnded(KilledWorker):
    """Every process that ran the task ended, as by `os._exit`, a crash in compiled code, or lack of memory."""


RAISED: Final = 1
CANCELLED: Final = 2
TIMED_OUT: Final = 3
WORKERS_LOST: Final = 4
PROCESS_ENDED: Final = 5
CLUSTER_LOST: Final = 6
OTHER: Final = 7


class NativeError(StarlingError):
    """With Dask's setting `starling.native` at `require`, a frame did not run on the engine. At `compare`, the engine's
    result differs from that of Python's tasks."""


class NativeWarning(RuntimeWarning):
    """Python tasks run a data frame computation that would have run on the SQL engine, because the engine is not
    available, does not know an expression of the installed Dask, or has failed. The result is the same."""
