"""Exceptions and warnings, and the codes by which a cluster reports why a task has failed."""

from __future__ import annotations

import concurrent.futures
from typing import TYPE_CHECKING, Any, Final, Literal


class StarlingError(Exception):
    """An error raised by Starling itself, rather than by a task's function."""


class ClusterLost(StarlingError, ConnectionError):
    """The connection to the cluster was lost. Create a new `Client`."""

    code: Literal["nobody_listens", "no_secret", "port_in_use", "refused", "program_ended", "other"] = "other"
    """Why a client or a worker could not join the cluster."""


class FutureCancelledError(concurrent.futures.CancelledError):
    """The task or one of its dependencies was cancelled."""


class KilledWorker(StarlingError):
    """Every worker that ran the task was lost."""

    task: Any = None
    """The key of that task. A future that depends on it has the same exception."""

    if not TYPE_CHECKING:

        def __getattr__(self, name):
            if name in ("allowed_failures", "last_worker"):
                raise AttributeError(f"Starling has no KilledWorker.{name}: the message describes the attempts")
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")


class Reschedule(Exception):
    """Raise this in a task to have it run again, on another worker if possible. That is not a failure or a retry."""


class TaskTimeout(StarlingError, TimeoutError):
    """The task ran longer than its time limit."""


class TaskError(StarlingError):
    """The task failed with an exception that could not be serialized. The message is that exception's text."""


class ResumeError(StarlingError):
    """A journal cannot be used: another run or program has it, other users can write to it, or its environment was
    another. Also raised if a resumed run cannot leave the files of an unbroken one."""


class VersionMismatch(StarlingError):
    """The client and a worker run different Python versions, `Client.get_versions` found mismatched packages, or the
    installed Dask or xarray lacks something that the operation needs."""


class VersionMismatchWarning(Warning):
    """A worker's package versions differ from the client's, so tasks may fail or give different results. Or the
    installed Dask or xarray lacks something that Starling needs."""


class StallWarning(RuntimeWarning):
    """A task or a wait may never finish unless the cluster changes. The message says why. The wait continues."""


class ProcessEnded(KilledWorker):
    """Every process that ran the task died, for example from `os._exit`, a crash in native code, or the OOM killer."""


class ActorRestarted(KilledWorker):
    """A named actor has restarted with empty state since this handle last reached it. The call has not run, and the
    handle's next call goes to the new instance."""


RAISED: Final = 1
CANCELLED: Final = 2
TIMED_OUT: Final = 3
WORKERS_LOST: Final = 4
PROCESS_ENDED: Final = 5
CLUSTER_LOST: Final = 6
OTHER: Final = 7


class NativeError(StarlingError):
    """With `starling.native` set to `require`, a DataFrame computation could not run on the SQL engine. With `compare`,
    the engine's result differs from the result of the Python tasks."""


class NativeWarning(RuntimeWarning):
    """A DataFrame computation fell back from the SQL engine to Python tasks, because the engine is unavailable, does
    not support an expression of the installed Dask, or failed. The result is the same."""


class QueryWarning(RuntimeWarning):
    """A SQL query has succeeded, but its result may not be what you expect, for example because it has left out files
    or rows. `Query.skipped` lists those as data."""


class OptimizationWarning(RuntimeWarning):
    """An optimization has raised an error, so the computation continues without it. The result is the same. The message
    names both."""
