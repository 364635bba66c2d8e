"""Lets the processes of a local cluster import a module as the program has imported it, even if its file is edited.

Their tasks carry no modules, and a process may start in the middle of a job. So the client writes the source of each
module that a task needs into the cluster's private folder, where the processes look first.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
import types
from importlib.machinery import SourceFileLoader
from pathlib import Path


class KeptSources:
    """A folder with the first version of each module. `program_id` is known only to the program and its processes."""

    def __init__(self, cluster_folder: str, program_id: str) -> None:
        self._folder = os.path.join(cluster_folder, f"sources-{program_id}")
        self._kept: set[str] = set()

    def keep(self, path: str, data: bytes) -> None:
        if path in self._kept:
            return
        self._kept.add(path)
        # Without the copy, processes import the file itself. That is the same unless it is edited during the job.
        with contextlib.suppress(OSError):
            os.makedirs(os.path.dirname(self._folder), 0o700, exist_ok=True)
            os.makedirs(self._folder, 0o700, exist_ok=True)
            unfinished = Path(f"{self._copy_of(path)}.new")
            unfinished.write_bytes(data)
            unfinished.replace(self._copy_of(path))

    def find(self, path: str) -> bytes | None:
        try:
            return Path(self._copy_of(path)).read_bytes()
        except OSError:
            return None

    def clear(self) -> None:
        shutil.rmtree(self._folder, ignore_errors=True)
        self._kept.clear()

    def _copy_of(self, path: str) -> str:
        name = hashlib.blake2b(os.fsencode(os.path.abspath(path)), digest_size=16).hexdigest()
        return os.path.join(self._folder, name)


class KeptLoader(SourceFileLoader):
    """Runs a kept source in place of the file, and leaves the file's cached bytecode alone."""

    def __init__(self, name: str, path: str, data: bytes) -> None:
        super().__init__(name, path)
        self._data = data

    def get_data(self, path: str) -> bytes:
        return self._data if path == self.path else super().get_data(path)

    def get_code(self, fullname: str) -> types.CodeType:
        return compile(self._data, self.path, "exec", dont_inherit=True)
