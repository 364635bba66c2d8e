"""What is known about the functions and objects of libraries: which read, which write, and which must always run.

All tables are keyed by `function_names.name_of`. `dask_io/tracker.py` adds the rules for readers and writers to them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling._dask_compat.function_names import WRITERS
from starling._resume.journal.save_requests import Outputs
from starling._stored.fingerprint_names import released_name

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

COMPUTED: Final = object()
"""Stands for an argument that is the result of another task or call."""


class NotResumableError(Exception):
    """Raised by a rule. The task and its dependents run in each run, and the summary gives this reason."""


class BoundCall(NamedTuple):
    """A function with its arguments. A task may consist of several. A rule gets it with any `partial` unwrapped."""

    function: Any
    args: Sequence[Any]
    kwargs: Mapping[str, Any]


class FileAccess(NamedTuple):
    """What a call does with files."""

    identity: Any
    """Hashed instead of the function and all arguments that are not `COMPUTED`. It must be the same in each run."""
    stamps: Any = None
    """The present state of what the call will read. If this changes, so do the fingerprints of the task and of its
    dependents, and the summary counts a changed input."""
    outputs: Outputs | None = None
    """What the call writes. The task and its dependents are skipped only while these are intact."""


CALL_RULES: Final[dict[str, Callable[[JournalRun, BoundCall], FileAccess | None]]] = {}
"""A function's rule runs each time that a call of it is submitted. After `None`, the call is hashed as usual."""
OBJECT_RULES: Final[dict[str, Callable[[JournalRun, Any], Any]]] = {}
"""A class's rule runs for its instances and those of subclasses, at any depth. Its result is hashed in their place."""

_UNVERIFIED_WRITE_SUFFIX: Final = " writes, and its output cannot be verified"
APPENDS_TO_CSV: Final = "to_csv appends to a file, as with single_file=True"
_COORDINATES: Final = "a task uses a client, a queue, a variable or an event"


def _list_writer_obstacles() -> dict[str, str]:
    obstacles = {}
    for writer, function_names in WRITERS.items():
        for name in function_names:
            obstacles[name] = f"{writer}{_UNVERIFIED_WRITE_SUFFIX}"
    return obstacles


OBSTACLES: Final[dict[str, str]] = {
    **_list_writer_obstacles(),
    "starling:get_client": _COORDINATES,
    "starling:worker_client": _COORDINATES,
    "starling:_Shared": _COORDINATES,
    "starling:Queue": _COORDINATES,
    "starling:Variable": _COORDINATES,
    "starling:Event": _COORDINATES,
    "starling:Actor": "a task uses an actor",
    "dask:Expr": "a task takes a Dask DataFrame as an argument",
}
"""A task that refers to one of these functions, classes or their instances always runs, unless a rule describes it."""


def is_writer_obstacle(reason: str | None) -> bool:
    """True if this is the obstacle of a known writer whose tasks always run."""
    if reason is None:
        return False
    return reason.endswith(_UNVERIFIED_WRITE_SUFFIX) or reason == APPENDS_TO_CSV


def _describe_lock(job: JournalRun, lock: Any) -> str:
    """A lock has a random id, and does not affect a task's result."""
    return "lock"


def _describe_file_manager(job: JournalRun, manager: Any) -> Any:
    """Leaves out the last item of the pickled state of xarray's file manager, which is a random id."""
    return manager.__getstate__()[:5]


def _describe_portable(job: JournalRun, function: Any) -> Any:
    """Identifies one of Starling's own functions by its name, since its pickle depends on the hash seed."""
    return released_name(function.__name__, vars(function).get("__module__"))


_LOCKS: Final = ("dask:SerializableLock", "xarray:SerializableLock", "starling:_Leased", "starling:MultiLock")
OBJECT_RULES.update(dict.fromkeys(_LOCKS, _describe_lock))
OBJECT_RULES.update(dict.fromkeys(("starling:PortableFunction", "starling:PlanFunction"), _describe_portable))
OBJECT_RULES["xarray:CachingFileManager"] = _describe_file_manager
