"""Records the source of modules when they are imported, since a file may be edited before any client looks at it.

Importing Starling records the modules that are already there, and installs a finder for later imports and reloads. The
finder returns what `PathFinder` would, and leaves the standard library and installed packages alone. For a module of
the program, it also has `variable_states.py` surround its execution.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
import sys
import time
import traceback
import types
import zlib
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from typing import Any, Final, NamedTuple

from starling._code import variable_states
from starling._code.kept_sources import KeptLoader, KeptSources
from starling._code.module_variables import variables_of

SOURCE_BYTES_MAX: Final = 4 * 1024 * 1024
"""The limit on the source that one task needs."""
_INSTALLED: Final = re.compile(r"/(site-packages|dist-packages|[^/]+\.egg)/")
_STANDARD_LIBRARY: Final = os.path.join(os.path.dirname(contextlib.__file__), "")
_NEVER_SENT: Final = ("__main__", "__mp_main__", "starling", "cloudpickle", "dask")


class FileContent(NamedTuple):
    data: bytes
    """Empty if the file exceeds :data:`SOURCE_BYTES_MAX`."""
    nbytes: int
    checksum: int
    """The checksum of the whole file, regardless of its line endings."""
    read_at: float

    @classmethod
    def read(cls, path: str) -> FileContent:
        with open(path, "rb") as file:
            return cls.of(file.read())

    @classmethod
    def of(cls, data: bytes) -> FileContent:
        checksum = zlib.crc32(data.replace(b"\r\n", b"\n"))
        return cls(data if len(data) <= SOURCE_BYTES_MAX else b"", len(data), checksum, time.time())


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


def program_folder() -> str:
    """The folder of the script, or the one in which a notebook or an interactive interpreter was started."""
    main = variables_of(sys.modules.get("__main__"))
    script = main.get("__file__")
    if not isinstance(script, str) or not os.path.isfile(script) or "_dh" in main:
        return os.path.realpath(str((main.get("_dh") or [os.curdir])[0]))
    # With `python -m package.module`, the package belongs to the program.
    depth = getattr(main.get("__spec__"), "name", "").count(".")
    return os.path.normpath(os.path.join(os.path.dirname(os.path.realpath(script)), *[os.pardir] * depth))


def _record(spec: ModuleSpec) -> None:
    with contextlib.suppress(OSError):
        _recorded[spec.name] = spec, FileContent.read(spec.origin or "")


def _prefer_kept(spec: ModuleSpec, kept_sources: KeptSources) -> None:
    path, content = spec.origin or "", recorded(spec)
    if (kept := kept_sources.find(path)) and content is not None and kept != content.data:
        spec.loader = KeptLoader(spec.name, path, kept)
        _recorded[spec.name] = spec, FileContent.of(kept)


def _is_in_program(path: str) -> bool:
    return os.path.realpath(path).startswith(os.path.join(program_folder(), ""))


def _is_importing() -> bool:
    """True if this thread is in the midst of importing a module of the program."""
    modules = (it.f_globals for it, _ in traceback.walk_stack(sys._getframe()) if it.f_code.co_name == "<module>")
    specs = (it.get("__spec__") for it in modules if it.get("__name__") not in _NEVER_SENT)
    return any(isinstance(it, ModuleSpec) and _is_tracked(it) for it in specs)


def _is_tracked(spec: ModuleSpec) -> bool:
    return may_be_users(spec) and _is_in_program(str(spec.origin))


def _track_variables(name: str, module: types.ModuleType) -> contextlib.AbstractContextManager[None]:
    return variable_states.importing(name, module, is_outermost=not _is_importing())


def _surround_execution(
    spec: ModuleSpec, surround: Callable[[types.ModuleType], contextlib.AbstractContextManager[None]]
) -> None:
    """The loader keeps its class, by which tools tell that the module is plain source."""
    loader: Any = spec.loader

    def exec_module(module: types.ModuleType) -> None:
        vars(loader).pop("exec_module", None)
        try:
            with surround(module):
                loader.exec_module(module)
        except BaseException as error:
            # Python hides the frames of importlib only if no other is among them.
            error.__traceback__ = error.__traceback__ and error.__traceback__.tb_next
            raise

    loader.exec_module = exec_module


class _Recorder:
    """The entry of `sys.meta_path` before `PathFinder`."""

    tracks_variables = True
    """False in a worker process."""
    kept_sources: KeptSources | None = None
    """Set in a process of a local cluster."""
    enter_import_folder: Callable[[str], contextlib.AbstractContextManager[None]] | None = None
    """Set in a process of a local cluster once the program has moved. It takes the name of a module."""
    import_folders: Final[dict[str, tuple[int, str]]] = {}
    """For each module, the number of its last import in this process, and the working directory at that time."""
    import_count = 0

    def content_to_import(self, path: str) -> FileContent:
        """What an import of this file would run now."""
        kept = self.kept_sources and self.kept_sources.find(path)
        return FileContent.of(kept) if kept else FileContent.read(path)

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
        self.import_count += 1
        with contextlib.suppress(OSError):
            self.import_folders[name] = self.import_count, os.getcwd()
        if self.kept_sources is not None and target is None and type(spec.loader) is SourceFileLoader:
            _prefer_kept(spec, self.kept_sources)
        if self.tracks_variables and type(spec.loader) is SourceFileLoader and _is_tracked(spec):
            _surround_execution(spec, functools.partial(_track_variables, name))
        elif (enter := self.enter_import_folder) is not None and isinstance(spec.loader, SourceFileLoader):
            _surround_execution(spec, lambda _: enter(name))
        return spec

    def _precedes_path_finder(self) -> bool:
        """False if returning a spec would bypass another finder."""
        return any(
            it is self and then is PathFinder for it, then in zip(sys.meta_path, sys.meta_path[1:], strict=False)
        )


recorder: Final = _Recorder()


def _start() -> None:
    modules = []
    for name, module in list(sys.modules.items()):
        if isinstance(spec := variables_of(module).get("__spec__"), ModuleSpec) and may_be_users(spec):
            _record(spec)
            modules += [(name, module)] * (spec.name == name and _is_tracked(spec))
    variable_states.add_earlier(modules, is_settled=not _is_importing())
    if PathFinder in sys.meta_path:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), recorder)


_start()
