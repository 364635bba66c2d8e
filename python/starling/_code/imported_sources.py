"""Records the source of modules when they are imported, since a file may be edited before any client looks at it.

Importing Starling records the modules that are already there, and installs a finder for later imports and reloads. The
finder returns what `PathFinder` would, and leaves the standard library and installed packages alone. For a module of
the program, it also has `variable_states.py` surround its execution.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
import time
import traceback
import types
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from typing import Any, Final, NamedTuple

from starling._code import variable_states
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


def _is_in_program(path: str) -> bool:
    return os.path.realpath(path).startswith(os.path.join(program_folder(), ""))


def _is_importing() -> bool:
    """True if this thread is in the midst of importing a module of the program."""
    modules = (it.f_globals for it, _ in traceback.walk_stack(sys._getframe()) if it.f_code.co_name == "<module>")
    specs = (it.get("__spec__") for it in modules if it.get("__name__") not in _NEVER_SENT)
    return any(isinstance(it, ModuleSpec) and _is_tracked(it) for it in specs)


def _is_tracked(spec: ModuleSpec) -> bool:
    return may_be_users(spec) and _is_in_program(str(spec.origin))


def _track_variables(spec: ModuleSpec) -> None:
    """The loader keeps its class, by which tools tell that the module is plain source."""
    loader: Any = spec.loader

    def exec_module(module: types.ModuleType) -> None:
        vars(loader).pop("exec_module", None)
        try:
            with variable_states.importing(spec.name, module, is_outermost=not _is_importing()):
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
        if self.tracks_variables and type(spec.loader) is SourceFileLoader and _is_tracked(spec):
            _track_variables(spec)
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
