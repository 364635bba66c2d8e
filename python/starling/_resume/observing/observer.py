"""Routes each access of this process to the task that makes it, or else to the script or the process's `Memory`.

A hook calls `observing` with a handler, and the handler calls `report` with the name of an action of `Accesses`.
These functions run for each audit event, so they avoid needless calls.
"""

from __future__ import annotations

import collections
import contextlib
import os
import stat
import sys
import threading
from collections.abc import Callable, Iterable
from types import FrameType
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias

from starling._core import task_context
from starling._core.thread_frames import current_frames
from starling._protocol import main_thread
from starling._resume.observing import stamps
from starling._resume.observing.accesses import CONNECTION, Accesses
from starling._resume.observing.callers import Caller, CodeOrigin, find_caller
from starling.errors import ResumeError

if TYPE_CHECKING:
    from starling._resume.task_recorder import TaskRecorder

StampedInput: TypeAlias = tuple[str, str]
"""The key of an input, and its stamp."""

_KEPT_INPUTS_MAX: Final = 200_000
_NEVER_HOLDS: Final = stamps.STATUS + "/", stamps.MISSING
"""An input that has changed in every later run, since the root folder is never missing."""
_READ_ONLY_ACTIONS: Final = (
    "read",
    "escape",
    "open_database",
    "open_shared_database",
    "change_table",
    "stamp",
    "end_native_appends",
)
"""The actions that can safely be reported to all running tasks, if it is unknown which of them a thread works for."""
_PYTHON_FOLDERS: Final = ("bin", "lib", "share", "ssl")
_SYSTEM_FOLDERS: Final = (
    *("/proc/", "/sys/", "/dev/", "/run/secrets/", "/var/run/", "/bin/", "/lib/", "/lib64/"),
    *(f"/usr/{name}/" for name in ("bin", "lib", "lib64", "share")),
    *(f"/etc/{name}" for name in ("fonts/", "group", "hosts", "localtime", "mime.types", "os-release", "passwd")),
    *(f"/etc/{name}" for name in ("pki/", "resolv.conf", "ssl/", "timezone")),
    *(f"{sys.prefix}/{name}/" for name in _PYTHON_FOLDERS),
    *(f"{sys.base_prefix}/{name}/" for name in _PYTHON_FOLDERS),
)
_PACKAGE_FOLDERS: Final = ("/site-packages/", "/dist-packages/", "/__pycache__/")


class ObservedTask(Protocol):
    """A running task that has a save request."""

    def accesses(self) -> Accesses: ...

    def recorder(self) -> TaskRecorder: ...

    def stamp_open_files(self) -> None:
        """Called every few seconds, by another thread."""


class Memory:
    """The inputs that this process may have kept: in a module, a cache or a plugin."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.inputs: dict[StampedInput, None] = {}
        """An ordered set."""
        self.subscribers: dict[bytes, collections.deque[StampedInput]] = {}
        """For each run, the inputs that its journal does not have yet."""

    def add(self, inputs: Iterable[StampedInput]) -> None:
        with self.lock:
            for item in inputs:
                if item in self.inputs:
                    continue
                if len(self.inputs) >= _KEPT_INPUTS_MAX:
                    self.inputs.clear()
                self.inputs[item] = None
                for pending in self.subscribers.values():
                    # The queue of a run that has ended is never emptied. If a live run's queue fills up, inputs get
                    # lost, so its later tasks must not be skipped.
                    has_room = len(pending) < _KEPT_INPUTS_MAX - 1
                    pending.append(item if has_room else _NEVER_HOLDS)

    def subscribe(self, run: bytes) -> collections.deque[StampedInput]:
        """Returns a queue with the present inputs, to which later ones are added.

        The inputs that have changed are forgotten first. Otherwise no task of a process that outlives a run could ever
        be skipped again.
        """
        outdated = [item for item in list(self.inputs) if not _is_unchanged(*item)]
        with self.lock:
            for item in outdated:
                self.inputs.pop(item, None)
            # Of a module that was imported again, only the last version is in use.
            last_stamp_by_key = dict(list(self.inputs))
            pending = collections.deque(last_stamp_by_key.items(), maxlen=_KEPT_INPUTS_MAX)
            self.subscribers[run] = pending
            return pending

    def unsubscribe(self, run: bytes) -> None:
        with self.lock:
            del self.subscribers[run]


def _is_unchanged(key: str, stamp: str) -> bool:
    now = stamps.take(key, stamp)
    if stamps.are_equal(now, stamp):
        return True
    # A module that the client has sent may have no file here.
    return key.startswith(stamps.CODE) and now == stamps.MISSING


class _ThreadState(threading.local):
    is_busy = False
    """True while the observer itself works. The thread's accesses are then not reported."""
    before_access: Callable[[], object] | None = None
    """The function that syncs the journal, if a handler's record must be durable before the access.

    `observing` calls it after the handler has released its locks, since the upload happens on other threads.
    """


class Unobserved:
    """A context in which this thread's accesses are not reported."""

    def __enter__(self) -> None:
        self._was_busy = this_thread.is_busy
        this_thread.is_busy = True

    def __exit__(self, *_: object) -> None:
        this_thread.is_busy = self._was_busy


def _find_library_folders() -> tuple[str, ...]:
    folders = [os.path.expanduser("~/."), "/etc/dask/"]
    cache = os.environ.get("XDG_CACHE_HOME", "").rstrip("/")
    # The variable may also name a folder with other things, such as the user's scratch space.
    if "cache" in os.path.basename(cache):
        folders.append(cache)
    return tuple(folders)


this_thread: Final = _ThreadState()
memory: Final = Memory()
running: Final[dict[int, ObservedTask]] = {}
"""The tasks that have a save request, by thread."""
scripts: Final[list[Callable[..., None]]] = []
"""Each of these is called with the caller, the action and the arguments of each access of the script."""
open_outputs: Final[set[str]] = set()
"""The files that tasks have left open for writing. Later tasks may write to them unobserved."""
_syncing_threads: Final[set[int]] = set()
"""The threads of the tasks that are waiting for their records to be synced."""
is_worker_process = False
"""Set at the start of a worker process, when `task_context.process_slot` does not show that yet."""
_LIBRARY_FOLDERS: Final = _find_library_folders()
"""The prefixes of the paths where libraries keep their caches, settings and credentials."""


def is_in_worker_process() -> bool:
    """False in a client, whose workers may be threads."""
    return is_worker_process or task_context.process_slot is not None


def is_ignored(path: str) -> bool:
    """True for the files of the system and of installed packages."""
    path += "/"
    if path.startswith(_SYSTEM_FOLDERS):
        return not path.startswith("/dev/shm/")
    return any(folder in path for folder in _PACKAGE_FOLDERS)


def find_open_output(written: Iterable[str]) -> str | None:
    """Returns a file that is still open for writing after its task, if there is one, and updates `open_outputs`.

    `written` has the paths that the present task has written. Only Linux lists the open files of a process.
    """
    candidates = open_outputs.union(map(os.path.realpath, written))
    found = set()
    with contextlib.suppress(OSError), os.scandir("/proc/self/fd") as descriptors:
        for link in descriptors:
            with contextlib.suppress(OSError):
                path = os.readlink(link)
                # The link's own permissions show how the file was opened.
                if path in candidates and link.stat(follow_symlinks=False).st_mode & stat.S_IWUSR:
                    found.add(path)
    open_outputs.intersection_update(found)
    open_outputs.update(found)
    return min(found, default=None)


def observing(handler: Callable[..., None], *args: Any) -> None:
    """Calls `handler` with the frame that has called this function, and with `args`, unless this thread is busy.

    Some handlers look at that frame's `f_back`, so a hook must call this function directly.
    """
    if this_thread.is_busy or not (running or scripts or is_in_worker_process()):
        return
    try:
        this_thread.is_busy = True
        handler(sys._getframe(1), *args)
        if this_thread.before_access is not None:
            _sync_records(this_thread.before_access)
    except (OSError, TypeError, ValueError):
        # The access itself will fail with such an argument.
        pass
    finally:
        this_thread.is_busy = False


def _sync_records(sync: Callable[[], object]) -> None:
    this_thread.before_access = None
    if _is_thread_of_fsspec():
        return
    _syncing_threads.add(main_thread.task_thread())
    try:
        sync()
    finally:
        _syncing_threads.discard(main_thread.task_thread())


def _is_thread_of_fsspec() -> bool:
    """True on the thread of fsspec's event loop. It uploads the records, and so cannot wait for them."""
    return threading.current_thread().name == "fsspecIO"


def resolve(name: Any, folder: int | None = None) -> str | None:
    """Returns the absolute path of a name or a file descriptor, or None if it is ignored. `folder` is a `dir_fd`."""
    path = _path_of(name) if isinstance(name, int) else os.fsdecode(name)
    if folder is not None and folder >= 0:
        path = os.path.join(_path_of(folder), path)
    # After a symbolic link, `..` is the parent of its target.
    path = os.path.realpath(path) if ".." in path.split("/") else os.path.abspath(path)
    return None if is_ignored(path) else path


def report_path(frame: FrameType, action: str, path: str, *details: Any) -> None:
    """Like `report`, for a write to a file's contents. Such a write follows a symbolic link."""
    target = resolve(os.path.realpath(path)) if os.path.islink(path) else path
    if target is not None and not os.path.isdir(target):
        if target != path and action == "write":
            report(frame, "follow_link", target, path)
        report(frame, action, target, *details)


def _path_of(descriptor: int) -> str:
    if sys.platform == "darwin":
        import fcntl

        return os.fsdecode(fcntl.fcntl(descriptor, fcntl.F_GETPATH, bytes(1024)).rstrip(b"\0"))
    return os.readlink(f"/proc/self/fd/{descriptor}")


def report(frame: FrameType | None, action: str, name: str, *details: Any) -> None:
    """Calls the method `action` of :class:`Accesses`, for an access from `frame`. The thread must be busy.

    `name` is the action's first argument, which is usually a path or the key of an input.
    """
    thread = main_thread.task_thread()
    task = running.get(thread)
    if task is not None:
        _report_to_task(task, find_caller(frame), action, name, details)
        return
    is_worker = is_in_worker_process()
    runs_function = thread in task_context.functions_by_thread
    # In a client, the main thread runs the script.
    if running and not runs_function and (is_worker or thread != threading.main_thread().ident):
        _report_from_helper_thread(frame, is_worker, action, name, details)
        return
    caller = find_caller(frame)
    if caller is None or not _is_relevant(caller, action, name):
        return
    # Code of the user that a worker runs without a save request, such as a plugin, may keep what it reads.
    is_set_up_code = (is_worker or runs_function) and not caller.is_in_script and caller.function
    if action == "read" and (caller.top_level or name.startswith(stamps.CODE) or is_set_up_code):
        stamp = details[0] if details else stamps.take(name)
        memory.add([(name, stamp)])
    elif caller.top_level is not CodeOrigin.LIBRARY:
        for script in scripts:
            script(caller, action, name, *details)


def _report_from_helper_thread(
    frame: FrameType | None, is_worker: bool, action: str, name: str, details: tuple[Any, ...]
) -> None:
    """Reports an access from a thread that runs no task, such as one of Zarr's.

    Such a thread works for one of the running tasks. In a client, it may also work for the script.
    """
    tasks = _find_possible_owners()
    frames = current_frames()
    # This frame would refer to itself, and so keep the tasks' variables and their open files.
    del frames[threading.get_ident()]
    is_owner_certain = is_worker and len(tasks) == 1
    for thread, task in tasks:
        if thread in _syncing_threads and threading.current_thread().name.startswith(("fsspecIO", "asyncio")):
            # The task only waits for the journal's store.
            continue
        task_frame = frames.get(main_thread.executing_thread(thread))
        caller = find_caller(frame, task_frame)
        if caller is None:
            continue
        if name == CONNECTION and caller.function is None:
            # A known reader or writer uses an object store.
            continue
        if action in _READ_ONLY_ACTIONS or is_owner_certain or task.accesses().is_known_writer(caller):
            _report_to_task(task, caller, action, name, details)
        else:
            _report_to_task(task, caller, "refuse", "runs while another thread writes files", ())


def _find_possible_owners() -> list[tuple[int, ObservedTask]]:
    """Returns the tasks that this helper thread may work for, each with its own thread."""
    requester = task_context.requesting_thread.get()
    if requester is not None:
        return [(thread, task) for thread, task in running.copy().items() if thread == requester]
    return [(thread, task) for thread, task in running.copy().items() if thread not in task_context.paused_threads]


def _report_to_task(
    task: ObservedTask, caller: Caller | None, action: str, name: str, details: tuple[Any, ...]
) -> None:
    if caller is None or not _is_relevant(caller, action, name):
        return
    accesses = task.accesses()
    try:
        with accesses.lock:
            getattr(accesses, action)(caller, name, *details)
    except ResumeError:
        raise
    except Exception as error:
        # A failure to observe must not fail the task. It only keeps a later run from skipping it.
        accesses.refuse(caller, f"could not be observed ({error!r})")


def _is_relevant(caller: Caller, action: str, name: str) -> bool:
    """False for a library's own files. While a library is imported, only the existing files that it reads count."""
    # For a read, `name` is a key, in which the path follows the kind.
    path_start = stamps.KIND_LENGTH if action == "read" else 0
    if caller.owner is CodeOrigin.LIBRARY and name.startswith(_LIBRARY_FOLDERS, path_start):
        # If the program itself runs in such a folder, the file may well be the user's.
        return os.getcwd().startswith(_LIBRARY_FOLDERS)
    if caller.top_level is not CodeOrigin.LIBRARY:
        return True
    reads_contents = action == "read" and name.startswith(stamps.CONTENTS)
    return reads_contents and stamps.status(name[path_start:]) != stamps.MISSING
