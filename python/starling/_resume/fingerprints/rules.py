"""What is known about the functions and objects of libraries: which read, which write, and which must always run.

All tables are keyed by `function_names.name_of`. `dask_io/tracker.py` adds the rules for readers and writers to them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling._dask_compat.function_names import WRITERS
from starling._resume.fingerprints.released_names import released_name
from starling._resume.journal.save_requests import Outputs

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

COMPUTED: Final = object()
"""Stands for an argument that is the result of another task or call."""


class NotResumableError(Exception):
    """Raised by a rule. The task and its dependents run in each run, and the summary gives this reason."""


class BoundCall(NamedTuple):
    """A call in a task, which may have several. A `functools.partial` is unwrapped."""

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
    """What it writes. The task and its dependents are skipped only while these are intact."""


CALL_RULES: Final[dict[str, Callable[[JournalRun, BoundCall], FileAccess | None]]] = {}
"""Called for each call of the function, each time that it is submitted. `None` declines."""
OBJECT_RULES: Final[dict[str, Callable[[JournalRun, Any], Any]]] = {}
"""Called for the instances of a class and its subclasses, at any depth. The result is hashed instead of the object."""

_WRITES: Final = "{} writes, and its output cannot be verified"
APPENDS_TO_CSV: Final = "to_csv appends to a file, as with single_file=True"
_COORDINATES: Final = "a task uses a client, a queue, a variable or an event"
OBSTACLES: Final[dict[str, str]] = {
    **{name: _WRITES.format(writer) for writer, names in WRITERS.items() for name in names},
    **dict.fromkeys(("starling:get_client", "starling:worker_client", "starling:_Shared"), _COORDINATES),
    **dict.fromkeys(("starling:Queue", "starling:Variable", "starling:Event"), _COORDINATES),
    "starling:Actor": "a task uses an actor",
    "dask:Expr": "a task takes a data frame of Dask as an argument",
}
"""A task that refers to one of these functions, classes or their instances always runs, unless a rule describes it."""


def is_writer_obstacle(reason: str | None) -> bool:
    """True for the reason of a known writer whose tasks always run."""
    return reason is not None and (reason.endswith(_WRITES.format("")) or reason == APPENDS_TO_CSV)


def _describe_lock(job: JournalRun, lock: Any) -> str:
    return "lock"


def _describe_file_manager(job: JournalRun, manager: Any) -> Any:
    """The last item of the state is a random id."""
    return manager.__getstate__()[:5]


def _describe_portable(job: JournalRun, function: Any) -> Any:
    """One of Starling's own functions, whose pickle depends on the hash seed."""
    return released_name(function.__name__, vars(function).get("__module__"))


_LOCKS: Final = ("dask:SerializableLock", "xarray:SerializableLock", "starling:_Leased", "starling:MultiLock")
OBJECT_RULES.update(dict.fromkeys(_LOCKS, _describe_lock))
OBJECT_RULES.update(dict.fromkeys(("starling:PortableFunction", "starling:PlanFunction"), _describe_portable))
OBJECT_RULES["xarray:CachingFileManager"] = _describe_file_manager
