"""Routes each access of this process to the task that makes it, or else to the script or the process's memory."""

from __future__ import annotations

import collections
import contextlib
import os
import stat
import sys
import threading
from collections.abc import Callable, Iterable
from types import FrameType
from typing import TYPE_CHECKING, Any, Final, Protocol

from starling._core import task_context
from starling._core.thread_frames import current_frames
from starling._protocol import main_thread
from starling._resume.observing import stamps
from starling._resume.observing.accesses import CONNECTION, Accesses
from starling._resume.observing.callers import Caller, CodeOrigin, find_caller
from starling.errors import ResumeError

if TYPE_CHECKING:
    from starling._resume.task_recorder import TaskRecorder

_KEPT_INPUTS_MAX: Final = 200_000
_TOO_MANY: Final = stamps.STATUS + "/", stamps.MISSING
_READ_ONLY_ACTIONS: Final = (
    "read",
    "escape",
    "open_database",
    "open_shared_database",
    "change_table",
    "stamp",
    "end_native_appends",
)
_SYSTEM_FOLDERS: Final = (
    *("/proc/", "/sys/", "/dev/", "/run/secrets/", "/var/run/", "/bin/", "/lib/", "/lib64/"),
    *(f"/usr/{name}/" for name in ("bin", "lib", "lib64", "share")),
    *(f"/etc/{name}" for name in ("fonts/", "group", "hosts", "localtime", "mime.types", "os-release", "passwd")),
    *(f"/etc/{name}" for name in ("pki/", "resolv.conf", "ssl/", "timezone")),
    *(f"{prefix}/{name}/" for prefix in {sys.prefix, sys.base_prefix} for name in ("bin", "lib", "share", "ssl")),
)
_PACKAGE_FOLDERS: Final = ("/site-packages/", "/dist-packages/", "/__pycache__/")


class ObservedTask(Protocol):
    def accesses(self) -> Accesses: ...

    def recorder(self) -> TaskRecorder: ...

    def stamp_open_files(self) -> None:
        """Called every few seconds, by another thread."""


class Memory:
    """The inputs that this process may have kept: in a module, a cache or a plugin."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.inputs: dict[tuple[str, str], None] = {}
        self.subscribers: dict[bytes, collections.deque[tuple[str, str]]] = {}
        """For each run, the inputs that its journal lacks."""

    def add(self, inputs: Iterable[tuple[str, str]]) -> None:
        with self.lock:
            for item in inputs:
                if item in self.inputs:
                    continue
                if len(self.inputs) >= _KEPT_INPUTS_MAX:
                    self.inputs.clear()
                self.inputs[item] = None
                for pending in self.subscribers.values():
                    # A run that has ended takes nothing. Any other is told of an input that cannot hold.
                    pending.append(item if len(pending) < _KEPT_INPUTS_MAX - 1 else _TOO_MANY)

    def subscribe(self, run: bytes) -> collections.deque[tuple[str, str]]:
        """Forgets the inputs that have changed, or a process that outlives a run could never save anything again."""
        outdated = [it for it in list(self.inputs) if not _holds(*it)]
        with self.lock:
            for item in outdated:
                self.inputs.pop(item, None)
            # Of a module that was imported again, only the last version is in use.
            self.subscribers[run] = collections.deque(dict(list(self.inputs)).items(), _KEPT_INPUTS_MAX)
            return self.subscribers[run]

    def unsubscribe(self, run: bytes) -> None:
        with self.lock:
            del self.subscribers[run]


def _holds(key: str, stamp: str) -> bool:
    """A module that the client has sent may have no file here."""
    now = stamps.take(key, stamp)
    return stamps.are_equal(now, stamp) or (key.startswith(stamps.CODE) and now == stamps.MISSING)


class _Thread(threading.local):
    is_busy = False
    """True while the observer itself works."""
    before_access: Callable[[], object] | None = None
    """Set by a handler whose record must be synced. That waits until it holds no lock, since other threads upload."""


class Unobserved:
    """A context in which this thread's accesses are not reported."""

    def __enter__(self) -> None:
        self._was_busy, this_thread.is_busy = this_thread.is_busy, True

    def __exit__(self, *_: object) -> None:
        this_thread.is_busy = self._was_busy


this_thread: Final = _Thread()
memory: Final = Memory()
running: Final[dict[int, ObservedTask]] = {}
"""The tasks that have a save request, by thread."""
scripts: Final[list[Callable[..., None]]] = []
"""Called with the caller, the action and the arguments of each access of the script."""
open_outputs: Final[set[str]] = set()
"""The files that tasks have left open for writing. Later tasks may write to them unobserved."""
_syncing_threads: Final[set[int]] = set()
is_worker_process = False
"""Set before a worker process has its slot."""
_CACHE: Final = os.environ.get("XDG_CACHE_HOME", "").rstrip("/")
# The variable may also name a folder with other things, such as the user's scratch space.
_LIBRARY_FOLDERS: Final = (os.path.expanduser("~/."), "/etc/dask/", *[_CACHE] * ("cache" in os.path.basename(_CACHE)))
"""Where libraries keep their caches, settings and credentials."""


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
    """Takes the paths that a task has written. Only Linux lists the open files of a process."""
    candidates, found = {*open_outputs, *map(os.path.realpath, written)}, set()
    with contextlib.suppress(OSError), os.scandir("/proc/self/fd") as descriptors:
        for link in descriptors:
            with contextlib.suppress(OSError):
                if (path := os.readlink(link)) in candidates and link.stat(
                    follow_symlinks=False
                ).st_mode & stat.S_IWUSR:
                    found.add(path)
    open_outputs.intersection_update(found)
    open_outputs.update(found)
    return min(found, default=None)


def observing(handler: Callable[..., None], *args: Any) -> None:
    """Calls `handler` with the present frame and the arguments, unless this thread is busy."""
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
    """It uploads the records, and so cannot wait for them."""
    return threading.current_thread().name == "fsspecIO"


def resolve(name: Any, folder: int | None = None) -> str | None:
    """The absolute path of a name or a file descriptor, unless it is ignored. `folder` is a `dir_fd`."""
    path = _path_of(name) if isinstance(name, int) else os.fsdecode(name)
    if folder is not None and folder >= 0:
        path = os.path.join(_path_of(folder), path)
    # After a symbolic link, `..` is the parent of its target.
    path = os.path.realpath(path) if ".." in path.split("/") else os.path.abspath(path)
    return None if is_ignored(path) else path


def report_path(frame: FrameType, action: str, path: str, *details: Any) -> None:
    """For a write to a file's contents, which follows a symbolic link."""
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
    """Calls the method `action` of :class:`Accesses`, for an access from `frame`. The thread must be busy."""
    thread = main_thread.task_thread()
    if (task := running.get(thread)) is not None:
        return _report_to(task, find_caller(frame), action, name, details)
    is_worker = is_in_worker_process()
    if (
        running
        and thread not in task_context.functions_by_thread
        and (is_worker or thread != threading.main_thread().ident)
    ):
        return _report_from_helper_thread(frame, is_worker, action, name, details)
    if (caller := find_caller(frame)) is None or not _matters(caller, action, name):
        return
    is_set_up = (is_worker or thread in task_context.functions_by_thread) and not caller.is_in_script
    if action == "read" and (caller.top_level or name.startswith(stamps.CODE) or (is_set_up and caller.function)):
        memory.add([(name, details[0] if details else stamps.take(name))])
    elif caller.top_level is not CodeOrigin.LIBRARY:
        for script in scripts:
            script(caller, action, name, *details)


def _report_from_helper_thread(
    frame: FrameType | None, is_worker: bool, action: str, name: str, details: tuple[Any, ...]
) -> None:
    """Such a thread, as Zarr's, works for one of the running tasks. In a client, it may also be the script's."""
    tasks, frames = _possible_owners(), current_frames()
    # This frame would refer to itself, and so keep the tasks' variables and their open files.
    del frames[threading.get_ident()]
    for thread, task in tasks:
        if thread in _syncing_threads and threading.current_thread().name.startswith(("fsspecIO", "asyncio")):
            # The task only waits for the journal's store.
            continue
        if (caller := find_caller(frame, frames.get(main_thread.executing_thread(thread)))) is None:
            continue
        if name == CONNECTION and caller.function is None:
            # A known reader or writer uses an object store.
            continue
        if action in _READ_ONLY_ACTIONS or (is_worker and len(tasks) == 1) or task.accesses().is_known_writer(caller):
            _report_to(task, caller, action, name, details)
        else:
            _report_to(task, caller, "refuse", "runs while another thread writes files", ())


def _possible_owners() -> list[tuple[int, ObservedTask]]:
    """The tasks that this helper thread may work for, each with its own thread."""
    requester = task_context.requesting_thread.get()
    if requester is not None:
        return [(thread, task) for thread, task in running.copy().items() if thread == requester]
    return [(thread, task) for thread, task in running.copy().items() if thread not in task_context.paused_threads]


def _report_to(task: ObservedTask, caller: Caller | None, action: str, name: str, details: tuple[Any, ...]) -> None:
    if caller is None or not _matters(caller, action, name):
        return
    accesses = task.accesses()
    try:
        with accesses.lock:
            getattr(accesses, action)(caller, name, *details)
    except ResumeError:
        raise
    except Exception as error:
        accesses.refuse(caller, f"could not be observed ({error!r})")


def _matters(caller: Caller, action: str, name: str) -> bool:
    """False for a library's own files. While a library is imported, only the files that it reads count."""
    if caller.owner is CodeOrigin.LIBRARY and name.startswith(_LIBRARY_FOLDERS, 2 * (action == "read")):
        return os.getcwd().startswith(_LIBRARY_FOLDERS)
    if caller.top_level is not CodeOrigin.LIBRARY:
        return True
    return action == "read" and name.startswith(stamps.CONTENTS) and stamps.status(name[2:]) != stamps.MISSING
