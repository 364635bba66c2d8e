"""Records the source of modules when they are imported, since a file may be edited before any client looks at it.

Importing Starling records the modules that are already there, and installs a finder for later imports and reloads. The
finder returns what `PathFinder` would, and leaves the standard library and installed packages alone.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
import time
import types
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from typing import Final, NamedTuple

from starling._code.importer import variables_of

SOURCE_BYTES_MAX: Final = 4 * 1024 * 1024
"""The limit on the source that one task needs."""
_INSTALLED: Final = re.compile(r"/(site-packages|dist-packages|[^/]+\.egg)/")
_STANDARD_LIBRARY: Final = os.path.join(os.path.dirname(contextlib.__file__), "")
_NEVER_SENT: Final = ("__main__", "__mp_main__", "starling", "cloudpickle")


class FileContent(NamedTuple):
    data: bytes
    """Empty if the file exceeds :data:`SOURCE_BYTES_MAX`."""
    nbytes: int
    read_at: float

    @classmethod
    def read(cls, path: str) -> FileContent:
        with open(path, "rb") as file:
            nbytes = os.fstat(file.fileno()).st_size
            return cls(file.read() if nbytes <= SOURCE_BYTES_MAX else b"", nbytes, time.time())


_recorded: Final[dict[str, tuple[ModuleSpec, FileContent]]] = {}
"""By the name of the module. Each import or reload has a spec of its own."""


def recorded(spec: ModuleSpec) -> FileContent | None:
    """The file as it was at this import. `None` if another finder has made the spec, or the program itself."""
    known, content = _recorded.get(spec.name, (None, None))
    return content if known is spec else None


def may_be_users(spec: ModuleSpec) -> bool:
    """True for Python source that no installer seems to have provided. This reads no file."""
    origin = str(spec.origin)
    return origin.endswith(".py") and spec.name.partition(".")[0] not in _NEVER_SENT and not is_installed(origin)


def is_installed(path: str) -> bool:
    return path.startswith(_STANDARD_LIBRARY) or _INSTALLED.search(path) is not None


def _record(spec: ModuleSpec) -> None:
    with contextlib.suppress(OSError):
        _recorded[spec.name] = spec, FileContent.read(spec.origin or "")


class _Recorder:
    """The entry of `sys.meta_path` before `PathFinder`."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: types.ModuleType | None = None
    ) -> ModuleSpec | None:
        is_only_search = target is None and name in sys.modules
        if is_only_search or name.partition(".")[0] in _NEVER_SENT or not self._precedes_path_finder():
            return None
        entries = [it for it in (sys.path if path is None else path) if not is_installed(f"{it}/")]
        # Most imports end with the first of these searches, which is short.
        spec = PathFinder.find_spec(name, entries) and PathFinder.find_spec(name, path, target)
        if spec is None or not may_be_users(spec):
            return None
        _record(spec)
        return spec

    def _precedes_path_finder(self) -> bool:
        """False if returning a spec would bypass another finder."""
        return any(
            it is self and then is PathFinder for it, then in zip(sys.meta_path, sys.meta_path[1:], strict=False)
        )


recorder: Final = _Recorder()


def _start() -> None:
    for module in list(sys.modules.values()):
        if isinstance(spec := variables_of(module).get("__spec__"), ModuleSpec) and may_be_users(spec):
            _record(spec)
    if PathFinder in sys.meta_path:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), recorder)


_start()
