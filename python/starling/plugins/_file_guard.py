"""Keeps a repeated set-up from removing, replacing or truncating files that tasks may have written.

On Dask, a worker is one process, and its set-up runs once, before its tasks. Here each new process repeats it, perhaps
in the middle of a job. The first execution has already had its effect on files, so the repetition only needs to *seem*
to have it:

| the repetition | what happens to a protected file |
|---|---|
| removes or renames it | nothing |
| truncates or replaces it | The set-up writes, and reads back, a temporary *shadow* file. |
| overwrites or cuts it through an open file | The descriptor is redirected to a shadow, which begins as a copy. |
| keeps it open as text, as a log | After the set-up, the descriptor is redirected to append to the real file. |
| creates it exclusively, or makes it as a folder | That succeeds, unless the caller handles the error itself. |

`_file_hooks.py` passes the calls of Python's file functions to the methods of :class:`FileGuard`.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import functools
import io
import math
import os
import re
import shutil
import stat
import sys
import tempfile
import threading
import weakref
from collections.abc import Callable
from types import FrameType
from typing import IO, Any, Final, NamedTuple

from starling import errors
from starling._core.task_context import functions_by_thread

ALL_FILES: Final = -math.inf
NO_FILES: Final = math.inf

_Function = Callable[..., Any]
_PASSING_PACKAGES: Final = ("os", "pathlib", "shutil", "starling")
"""The packages whose functions only pass a `FileExistsError` on."""
_HANDLER_NAMES: Final = frozenset({"EEXIST", "FileExistsError", "IOError", "OSError"})
_FILES_OF_PROCESS_MAX: Final = 10_000
_KERNEL_FOLDERS: Final = ("/proc/", "/sys/")


class _Entry(NamedTuple):
    """A name in a folder, however the path to that folder is spelled."""

    device: int
    folder_inode: int
    name: str


_files_of_process: Final[set[_Entry]] = set()
"""The files that earlier set-ups have created in this process, with its id in their names. They may be overwritten."""


class _OpenFile(NamedTuple):
    """A descriptor that was opened with `O_TRUNC`."""

    descriptor: int
    status: os.stat_result
    real_path: str | None
    """Set if the descriptor is that of a shadow."""
    is_protected: bool


class _FileInPlace(NamedTuple):
    """A protected file that was opened for writing, without truncation."""

    entry: _Entry
    status: os.stat_result
    path: str


class FileGuard:
    """The file operations of one execution of a set-up. Each method takes the original function and its arguments."""

    def __init__(self, protected_since: float) -> None:
        """Files that have changed at or after this time are protected, unless the set-up has created them itself."""
        self._protected_since = protected_since
        self._is_repetition = protected_since == ALL_FILES
        self.is_active = True
        self.has_destroyed = False
        """True if the set-up has really removed, replaced or truncated something that it had not created."""
        self._created: set[_Entry] = set()
        self._seemingly_removed: set[_Entry] = set()
        self._shadows: dict[_Entry, str] = {}
        self._shadow_folder: str | None = None
        self._open_files: list[_OpenFile] = []
        self._files_in_place: dict[int, _FileInPlace] = {}
        self._watched_files: weakref.WeakSet[Any] = weakref.WeakSet()
        self._file_objects: weakref.WeakValueDictionary[int, IO[Any]] = weakref.WeakValueDictionary()

    # Opening.

    def open_file(self, original: _Function, file: Any, mode: str = "r", *args: Any, **kwargs: Any) -> Any:
        """For `open` and `io.FileIO`."""
        is_unaffected = not self._shadows and not set(str(mode)) & set("wxa+")
        if is_unaffected:
            return original(file, mode, *args, **kwargs)
        if not isinstance(file, int):
            kwargs["opener"] = lambda path, flags: self.open_descriptor(os.open, path, flags, 0o666)
        opened = original(file, mode, *args, **kwargs)
        self._file_objects[opened.fileno()] = opened
        if opened.fileno() in self._files_in_place:
            self._watch(_raw_file_of(opened))
        return opened

    def open_descriptor(
        self, original: _Function, path: Any, flags: int, mode: int = 0o777, *, dir_fd: int | None = None
    ) -> int:
        """For `os.open`."""
        if not self._shadows and not flags & (os.O_CREAT | os.O_TRUNC | os.O_ACCMODE):
            return int(original(path, flags, mode, dir_fd=dir_fd))
        target = os.fsdecode(path if dir_fd is not None else os.path.realpath(path))
        entry, status = _entry_of(target, dir_fd), _status_of(target, dir_fd)
        is_file = status is not None and stat.S_ISREG(status.st_mode) and not target.startswith(_KERNEL_FOLDERS)
        if entry is not None and status is not None and is_file:
            if entry in self._shadows:
                return self._open_shadow(entry, target if dir_fd is None else None, flags)
            if self._is_protected(entry, status) and entry not in _files_of_process:
                if self._needs_shadow(entry, status, flags):
                    return self._open_shadow(entry, target if dir_fd is None else None, flags)
                descriptor = original(path, flags & ~os.O_TRUNC, mode, dir_fd=dir_fd)
                if dir_fd is None and status.st_size > 0 and not _is_within_memmap():
                    self._files_in_place[descriptor] = _FileInPlace(entry, status, target)
                return self._note_open(descriptor, flags, None, is_protected=True)
        descriptor = original(path, flags, mode, dir_fd=dir_fd)
        if status is None and entry is not None:
            self._note_new_file(entry)
        elif is_file and flags & os.O_TRUNC:
            self._note_destruction(entry)
        return self._note_open(descriptor, flags, None) if status is None or is_file else descriptor

    def _needs_shadow(self, entry: _Entry, status: os.stat_result, flags: int) -> bool:
        if flags & os.O_EXCL:
            return self._may_seem_new(entry)
        if entry in self._seemingly_removed and flags & os.O_CREAT:
            return True
        # An empty file has nothing to lose, and may be a lock. The processes must share the file of a `numpy.memmap`.
        return bool(flags & os.O_TRUNC) and status.st_size > 0 and not _is_within_memmap()

    def _open_shadow(self, entry: _Entry, real_path: str | None, flags: int) -> int:
        shadow = self._shadows.get(entry) or self._new_shadow(entry)
        descriptor = os.open(shadow, flags & ~os.O_EXCL | os.O_CREAT, 0o600)
        is_writable = flags & os.O_ACCMODE != os.O_RDONLY
        return self._note_open(descriptor, flags, real_path if is_writable else None)

    def _new_shadow(self, entry: _Entry) -> str:
        self._shadow_folder = self._shadow_folder or tempfile.mkdtemp(prefix="starling-set-up-")
        shadow = self._shadows[entry] = os.path.join(tempfile.mkdtemp(dir=self._shadow_folder), entry.name)
        return shadow

    def _note_open(self, descriptor: int, flags: int, real_path: str | None, is_protected: bool = False) -> int:
        if flags & os.O_TRUNC or real_path is not None:
            self._open_files.append(
                _OpenFile(descriptor, os.fstat(descriptor), real_path, is_protected or bool(real_path))
            )
        return descriptor

    def truncate(self, original: _Function, path: Any, length: int) -> None:
        """For `os.truncate` and `os.ftruncate`."""
        if isinstance(path, int):
            self._spare_from(path, length)
            original(path, length)
            return
        target = os.path.realpath(path)
        entry, status = _entry_of(target), _status_of(target)
        if entry in self._shadows:
            original(self._shadows[entry], length)
        elif status is None or not self._is_protected(entry, status) or length >= status.st_size:
            original(path, length)
            self._note_destruction(entry)

    # Changing an open file.

    def _watch(self, raw: Any) -> None:
        """Intercepts the changes to an unbuffered file. The buffered file around it looks these methods up by name."""
        # A reference to the file would be a cycle, which keeps it open after it was dropped.
        descriptor = raw.fileno()

        def write(data: Any) -> int:
            if not fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_APPEND:
                self._spare_from(descriptor, os.lseek(descriptor, 0, os.SEEK_CUR))
            return os.write(descriptor, data)

        def truncate(size: int | None = None) -> int:
            size = os.lseek(descriptor, 0, os.SEEK_CUR) if size is None else size
            self._spare_from(descriptor, size)
            os.ftruncate(descriptor, size)
            return size

        raw.write, raw.truncate = write, truncate
        self._watched_files.add(raw)

    def _spare_from(self, descriptor: int, offset: int) -> None:
        """Precedes a change from this offset on. If a protected file has data there, the descriptor gets a shadow."""
        file, status = self._files_in_place.get(descriptor), os.fstat(descriptor)
        if file is None or not os.path.samestat(file.status, status) or offset >= status.st_size:
            return
        flags = fcntl.fcntl(descriptor, fcntl.F_GETFL) & (os.O_ACCMODE | os.O_APPEND)
        shadow = self._open_copy(file, flags)
        os.lseek(shadow, os.lseek(descriptor, 0, os.SEEK_CUR), os.SEEK_SET)
        os.dup2(shadow, descriptor, inheritable=os.get_inheritable(descriptor))
        os.close(shadow)
        self._note_open(descriptor, flags, file.path)

    def _open_copy(self, file: _FileInPlace, flags: int) -> int:
        if file.entry not in self._shadows:
            with open(file.path, "rb") as real, open(self._new_shadow(file.entry), "wb") as copy:
                shutil.copyfileobj(real, copy)
        return os.open(self._shadows[file.entry], flags)

    # Removing and renaming.

    def remove(self, original: _Function, path: Any, *, dir_fd: int | None = None) -> None:
        """For `os.remove`, `os.unlink` and `os.rmdir`."""
        entry, status = _entry_of(path, dir_fd), _status_of(path, dir_fd)
        if status is None and self._is_repetition:
            # The first execution has removed it.
            return
        if entry is not None and status is not None and self._is_protected(entry, status):
            self._seem_to_remove(entry)
            return
        try:
            original(path, dir_fd=dir_fd)
        except OSError as error:
            if error.errno != errno.ENOTEMPTY or entry is None or not self._seemingly_removed:
                raise
            self._seem_to_remove(entry)
        else:
            self._note_destruction(entry)

    def needs_to_walk(self, path: Any, dir_fd: int | None) -> bool:
        """For `shutil.rmtree`: false if the removal of each file in the tree need not be guarded."""
        return _entry_of(path, dir_fd) not in self._created

    def has_removed(self, path: Any, dir_fd: int | None) -> bool:
        """For `shutil.rmtree`: true if the first execution has removed the tree."""
        return self._is_repetition and _status_of(path, dir_fd) is None

    def _seem_to_remove(self, entry: _Entry) -> None:
        self._seemingly_removed.add(entry)
        self._shadows.pop(entry, None)

    def rename(
        self, original: _Function, src: Any, dst: Any, *, src_dir_fd: int | None = None, dst_dir_fd: int | None = None
    ) -> None:
        """For `os.rename` and `os.replace`."""
        source, source_status = _entry_of(src, src_dir_fd), _status_of(src, src_dir_fd)
        target, target_status = _entry_of(dst, dst_dir_fd), _status_of(dst, dst_dir_fd)
        if source_status is None and self._is_repetition:
            # The first execution has moved it.
            return
        if source is None or target is None or source_status is None:
            original(src, dst, src_dir_fd=src_dir_fd, dst_dir_fd=dst_dir_fd)
        elif self._is_protected(source, source_status):
            if source in self._shadows and target_status is not None:
                self._shadows[target] = self._shadows[source]
            elif target_status is None:
                # Native code or a subprocess may have just written the source. A folder cannot be linked.
                with contextlib.suppress(OSError):
                    os.link(src, dst, src_dir_fd=src_dir_fd, dst_dir_fd=dst_dir_fd)
            self._seem_to_remove(source)
        elif (
            target_status is not None and self._is_protected(target, target_status) and target not in _files_of_process
        ):
            if src_dir_fd is None:
                shutil.move(os.fsdecode(src), self._new_shadow(target))
        else:
            original(src, dst, src_dir_fd=src_dir_fd, dst_dir_fd=dst_dir_fd)
            self._note_destruction(source)
            if target_status is not None:
                self._note_destruction(target)
            self._note_new_file(target)

    # Creating.

    def make_folder(self, original: _Function, path: Any, mode: int = 0o777, *, dir_fd: int | None = None) -> None:
        """For `os.mkdir`."""
        self._create(lambda: original(path, mode, dir_fd=dir_fd), path, dir_fd)

    def make_symlink(self, original: _Function, src: Any, dst: Any, *args: Any, **kwargs: Any) -> None:
        """For `os.symlink`."""
        self._create(lambda: original(src, dst, *args, **kwargs), dst, kwargs.get("dir_fd"))

    def _create(self, create: Callable[[], object], path: Any, dir_fd: int | None) -> None:
        try:
            create()
        except FileExistsError:
            if not self._may_seem_new(_entry_of(path, dir_fd)):
                raise
        else:
            if (entry := _entry_of(path, dir_fd)) is not None:
                self._created.add(entry)

    def _may_seem_new(self, entry: _Entry | None) -> bool:
        """True if the creation of an existing entry should seem to succeed."""
        if entry in self._seemingly_removed:
            return True
        # A caller that handles the error may use it to choose one process, or as a lock.
        return self._is_repetition and entry not in self._created and not _caller_handles_existing()

    # Deciding.

    def refuse_if_protected(self, operation: str, path: Any, dir_fd: int | None = None) -> None:
        """For an operation that has bypassed the hooks, and so can only be refused. An audit event's `dir_fd` may be
        negative for none."""
        if isinstance(path, int):
            return
        dir_fd = None if dir_fd is None or dir_fd < 0 else dir_fd
        target = os.fsdecode(os.path.realpath(path) if operation == "truncate" else path)
        entry, status = _entry_of(target, dir_fd), _status_of(target, dir_fd)
        if status is None or entry in _files_of_process or not self._is_protected(entry, status):
            return
        has_data = stat.S_ISREG(status.st_mode) and status.st_size > 0 and not target.startswith(_KERNEL_FOLDERS)
        if has_data or operation != "truncate":
            raise errors.StarlingError(
                f"it would {operation} {target}, which tasks may have written: pass that step to client.run_once"
            )

    def _is_protected(self, entry: _Entry | None, status: os.stat_result) -> bool:
        return entry not in self._created and status.st_ctime >= self._protected_since and not _is_bytecode(entry)

    def _note_new_file(self, entry: _Entry) -> None:
        self._created.add(entry)
        if len(_files_of_process) < _FILES_OF_PROCESS_MAX and str(os.getpid()) in re.findall(r"\d+", entry.name):
            _files_of_process.add(entry)

    def _note_destruction(self, entry: _Entry | None) -> None:
        self.has_destroyed |= entry not in self._created and entry not in _files_of_process and not _is_bytecode(entry)

    def close(self) -> None:
        """Connects the files that the set-up has left open to the real ones, and removes the shadows."""
        self.is_active = False
        for raw in list(self._watched_files):
            del raw.write, raw.truncate
        try:
            for file in self._open_files:
                if _is_still_open(file):
                    self._share(file)
            if self._shadow_folder is not None and _is_mapped(self._shadow_folder):
                raise errors.StarlingError(
                    "it empties a file and maps it into memory, but tasks may have written to it"
                )
        finally:
            if self._shadow_folder is not None:
                shutil.rmtree(self._shadow_folder, ignore_errors=True)

    def _share(self, file: _OpenFile) -> None:
        """Lets the file append, since the worker's other processes write to it too."""
        file_object = self._file_objects.get(file.descriptor)
        flags = fcntl.fcntl(file.descriptor, fcntl.F_GETFL)
        if file_object is not None and not isinstance(file_object, io.TextIOBase) and not flags & os.O_APPEND:
            # An archive, for example, writes its directory when the process exits. That must not reach the real file.
            if file.is_protected and not file_object.closed:
                _raw_file_of(file_object).write = functools.partial(_write_nowhere, file.real_path or file_object.name)
        elif file.real_path is not None:
            if file_object is not None and not file_object.closed:
                file_object.flush()
            real = os.open(file.real_path, flags & os.O_ACCMODE | os.O_APPEND | os.O_CREAT, 0o666)
            os.dup2(real, file.descriptor, inheritable=os.get_inheritable(file.descriptor))
            os.close(real)
        elif getattr(file_object, "mode", None) in ("w", "wt"):
            fcntl.fcntl(file.descriptor, fcntl.F_SETFL, flags | os.O_APPEND)


def _raw_file_of(file: Any) -> Any:
    buffered = getattr(file, "buffer", file)
    return getattr(buffered, "raw", buffered)


def _write_nowhere(path: str, data: Any) -> int:
    """Stands for the method `write` of a binary file that a repetition has emptied and left open."""
    if threading.get_ident() in functions_by_thread:
        raise errors.StarlingError(
            f"each process of the worker has opened the binary file {path} in its set-up, so tasks cannot write to it: "
            'open it with "ab", or put os.getpid() into its name'
        )
    return memoryview(data).nbytes


def _entry_of(path: Any, dir_fd: int | None = None) -> _Entry | None:
    """`None` if the path's folder does not exist."""
    folder, name = os.path.split(os.fsdecode(path).rstrip(os.sep))
    try:
        status = os.stat(folder or os.curdir, dir_fd=dir_fd)
    except OSError:
        return None
    return _Entry(status.st_dev, status.st_ino, name)


def _status_of(path: Any, dir_fd: int | None = None) -> os.stat_result | None:
    try:
        return os.stat(path, dir_fd=dir_fd, follow_symlinks=False)
    except OSError:
        return None


def _is_bytecode(entry: _Entry | None) -> bool:
    return entry is not None and entry.name.endswith(".pyc")


def _is_still_open(file: _OpenFile) -> bool:
    try:
        return os.path.samestat(os.fstat(file.descriptor), file.status)
    except OSError:
        return False


def _is_mapped(folder: str) -> bool:
    """Only Linux tells."""
    with contextlib.suppress(OSError), open("/proc/self/maps", "rb") as mappings:
        return os.fsencode(os.path.realpath(folder)) in mappings.read()
    return False


def _nearest_caller() -> FrameType | None:
    """The frame that has asked for the current file operation."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and str(frame.f_globals.get("__name__")).partition(".")[0] in _PASSING_PACKAGES:
        frame = frame.f_back
    return frame


def _caller_handles_existing() -> bool:
    caller = _nearest_caller()
    return caller is not None and not _HANDLER_NAMES.isdisjoint(caller.f_code.co_names)


def _is_within_memmap() -> bool:
    caller = _nearest_caller()
    return caller is not None and str(caller.f_globals.get("__name__")).endswith("core.memmap")
