"""Notices when the libraries that a fork server has imported differ from those that a new process would get.

That is so once a package has changed, or once a setup call (of `client.run` or a plugin) has changed an environment
variable, which a library may read when it is imported. The server then forks no more, and the node replaces the forks
that have run no task yet.
"""

from __future__ import annotations

import mmap
import os
import sys
from typing import Final, NamedTuple

from starling._code.module_variables import variables_of

_INSTALLATION_SUFFIXES: Final = (".dist-info", ".egg-info", ".egg-link", ".pth")
"""A library may look for any other distribution when it is imported, so each one counts."""


class _FileVersion(NamedTuple):
    inode: int
    nbytes: int
    modified_ns: int

    @classmethod
    def of(cls, path: str) -> _FileVersion | None:
        try:
            status = os.stat(path)
        except (OSError, ValueError):
            return None
        return cls(status.st_ino, status.st_size, status.st_mtime_ns)


class _Directory(NamedTuple):
    """An entry of `sys.path`."""

    version: _FileVersion | None = None
    names: frozenset[str] = frozenset()

    @classmethod
    def read(cls, path: str) -> _Directory:
        try:
            return cls(_FileVersion.of(path), frozenset(os.listdir(path)))
        except (OSError, ValueError):
            return cls(_FileVersion.of(path))


class ImportSnapshot:
    """The files from which a fork server has imported. It creates this before its imports, and its forks inherit it."""

    def __init__(self) -> None:
        self._directories = {path: _Directory.read(path) for path in _search_path()}
        self._packages: set[str] = set()
        self._top_level_files: dict[str, _FileVersion | None] = {}
        self._submodule_files: dict[str, _FileVersion | None] = {}
        # One byte that the server shares with all its forks.
        self._outdated_flag = mmap.mmap(-1, 1)

    def add_imported_modules(self) -> None:
        """Records the files of the modules that were imported since the last call."""
        for name, module in list(sys.modules.items()):
            package = name.partition(".")[0]
            path = variables_of(module).get("__file__")
            if package in sys.stdlib_module_names or not isinstance(path, str):
                continue
            self._packages.add(package)
            files = self._top_level_files if name == package else self._submodule_files
            if path not in files:
                files[path] = _FileVersion.of(path)

    def mark_outdated(self) -> None:
        """Tells the server."""
        self._outdated_flag[0] = 1

    def is_outdated(self) -> bool:
        """True if a fork has reported a change, or a package has been installed, replaced or removed. This is quick
        enough for each fork, since it skips submodules."""
        if self._outdated_flag[0] or _has_changed_file(self._top_level_files):
            return True
        return any(map(self._has_other_packages, _search_path()))

    def has_changed_submodule(self) -> bool:
        """True if a file within a package has been edited, replaced or removed."""
        return _has_changed_file(self._submodule_files)

    def _has_other_packages(self, path: str) -> bool:
        before = self._directories.get(path, _Directory())
        if _FileVersion.of(path) == before.version:
            return False
        # The program's own directory also receives its output, which does not matter.
        for name in before.names ^ _Directory.read(path).names:
            if name.endswith(_INSTALLATION_SUFFIXES) or name.removesuffix(".py") in self._packages:
                return True
        return False


snapshot: ImportSnapshot | None = None
"""The fork server's snapshot, if this process is a fork."""
is_outdated = False
"""True once a setup call has found this fork outdated."""


class SetUpWatch:
    """The context manager around a setup call."""

    def __enter__(self) -> None:
        self._variables = {} if snapshot is None else dict(os.environ)

    def __exit__(self, *_: object) -> None:
        global is_outdated
        if snapshot is None or is_outdated:
            return
        if dict(os.environ) != self._variables or snapshot.is_outdated() or snapshot.has_changed_submodule():
            snapshot.mark_outdated()
            is_outdated = True


def has_subprocess() -> bool:
    """True if ending this process would end another, such as a service that a plugin starts once for each worker."""
    # Only Linux has a fork server.
    if sys.platform == "linux":
        try:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except ChildProcessError:
            return False
    return True


def _search_path() -> list[str]:
    return [entry or os.curdir for entry in sys.path if isinstance(entry, str)]


def _has_changed_file(files: dict[str, _FileVersion | None]) -> bool:
    return any(_FileVersion.of(path) != version for path, version in files.items())
