"""The user's own modules in the client: imported Python source below the folder of the script or notebook.

A file is read when its module is first seen, and again only when the module is reloaded. So workers get what the client
runs, even if the file is edited later.
"""

from __future__ import annotations

import contextlib
import functools
import glob
import importlib.util
import os
import re
import sys
import sysconfig
import types
import warnings
from collections.abc import Iterable, Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from typing import Any, Final

from starling._code import importer, references
from starling._code.importer import variables_of
from starling._protocol.bundle_format import Source

SOURCE_BYTES_MAX: Final = 4 * 1024 * 1024
"""The limit on the source that one task needs."""
_INSTALLED: Final = re.compile(r"/(site-packages|dist-packages|[^/]+\.egg)/")
_NEVER_SENT: Final = ("__main__", "__mp_main__", "starling", "cloudpickle")
_NAMESPACE_PACKAGE: Final = Source("", "", is_package=True)


class UserModule:
    """One import or reload of a module."""

    def __init__(self, module: object, spec: ModuleSpec) -> None:
        assert spec.origin is not None
        self.module, self.spec = module, spec
        self.nbytes = os.path.getsize(spec.origin)
        with open(spec.origin, "rb") as file:
            text = importlib.util.decode_source(file.read()) if self.nbytes <= SOURCE_BYTES_MAX else ""
        self.source = Source(os.path.abspath(spec.origin), text, spec.submodule_search_locations is not None)
        self.functions = _code_of_functions(module)

    @functools.cached_property
    def imports(self) -> frozenset[str]:
        """The references of the source. Warns if it is not what the client has imported."""
        if self.nbytes > SOURCE_BYTES_MAX:
            return frozenset()
        try:
            code = compile(self.source.text, self.source.path, "exec", dont_inherit=True)
        except (SyntaxError, ValueError):
            code = compile("", self.source.path, "exec")
        imported = {_behavior(it) for it in self.functions if it.co_filename == self.spec.origin}
        # Other loaders may transform the code.
        if type(self.spec.loader) is SourceFileLoader and imported - set(map(_behavior, references.nested_code(code))):
            warnings.warn(
                f"{self.source.path} was edited after its import, and workers get it as it is now: call "
                f"importlib.reload({self.spec.name}) to run the same code here",
                stacklevel=1,
            )
        return references.imports_of(code, self.spec.parent or "")


def _behavior(code: types.CodeType) -> tuple[object, ...]:
    """What a function does, regardless of its position in the file."""
    return code.co_code, code.co_names, tuple(it for it in code.co_consts if not isinstance(it, types.CodeType))


def _code_of_functions(module: object) -> list[types.CodeType]:
    """The code of a module's functions, and of the methods of its classes."""
    members = list(variables_of(module).values())
    members += [member for kind in members if issubclass(type(kind), type) for member in list(vars(kind).values())]
    return [member.__code__ for member in members if type(member) is types.FunctionType]


class Catalog:
    """Follows `sys.modules`. The caller serializes :meth:`update` and :meth:`closure`."""

    def __init__(self) -> None:
        self.modules: dict[str, UserModule] = {}
        self._folder = os.path.join(_program_folder(), "")
        self._library = tuple(
            os.path.join(os.path.realpath(sysconfig.get_path(it)), "") for it in ("stdlib", "purelib")
        )
        self._specs: dict[str, object] = {}
        self._count, self._last_name, self._last_spec = -1, "", None
        self._last_variables: dict[str, Any] = {}
        ipython = sys.modules.get("IPython")
        self._shell = ipython and ipython.get_ipython()
        self._cell = 0

    def is_outdated(self) -> bool:
        """True if a module may have been imported or reloaded since :meth:`update`. Each task pays for this check."""
        try:
            # A reload moves the module to the end, and gives it a new spec.
            return (
                len(sys.modules) != self._count
                or next(reversed(sys.modules)) is not self._last_name
                or self._last_variables.get("__spec__") is not self._last_spec
                or (self._shell is not None and self._shell.execution_count != self._cell)
            )
        except RuntimeError:
            # Another thread is importing.
            return True

    def update(self) -> list[str]:
        """Reads new and reloaded modules. Returns the names of those whose source has changed."""
        imported, changed = sys.modules.copy(), []
        self._count, self._last_name = len(imported), next(reversed(imported))
        self._last_variables = variables_of(imported[self._last_name])
        self._last_spec = self._last_variables.get("__spec__")
        if self._shell is not None:
            self._cell = self._shell.execution_count
            # IPython's autoreload may replace the code of functions instead of reloading their module.
            for name, known in self.modules.items():
                if known.functions != _code_of_functions(known.module):
                    self._specs[name] = None
        for name, module in imported.items():
            spec = variables_of(module).get("__spec__")
            if spec is self._specs.get(name):
                continue
            self._specs[name], previous = spec, self.modules.pop(name, None)
            with contextlib.suppress(OSError, SyntaxError, ValueError):
                if isinstance(spec, ModuleSpec) and spec.name == name and self._is_users(spec):
                    self.modules[name] = UserModule(module, spec)
                    changed += [name] if previous and previous.source != self.modules[name].source else []
        return changed

    def _is_users(self, spec: ModuleSpec) -> bool:
        top, origin = spec.name.partition(".")[0], spec.origin or ""
        if not origin.endswith(".py") or top in _NEVER_SENT or isinstance(spec.loader, importer.Loader):
            return False
        if origin.startswith(self._library) or _INSTALLED.search(origin):
            return False
        # A symbolic link counts as its target.
        path = os.path.realpath(origin)
        if not path.startswith(self._folder) or path.startswith(self._library) or _INSTALLED.search(path):
            return False
        depth = spec.name.count(".") + (spec.submodule_search_locations is not None)
        path_entry = os.path.normpath(os.path.join(os.path.dirname(path), *[os.pardir] * depth))
        return path not in _installed_files(path_entry)

    def closure(self, found: Iterable[str]) -> dict[str, Source]:
        """The modules that these references need, directly or through other modules, with their packages."""
        sources: dict[str, Source] = {}
        seen: set[str] = set()
        pending = set(found)
        while pending:
            seen |= pending
            names = {name for reference in pending for name in self._resolve(reference)}
            if references.DYNAMIC in seen:
                strings = {it[1:] for it in seen if it.startswith("'")}
                names |= {name for name in self.modules if name in strings or f"{name.rpartition('.')[0]}." in strings}
            pending = set()
            for name in names - sources.keys():
                if name in self.modules:
                    sources[name] = self.modules[name].source
                    pending |= {name, *self.modules[name].imports}
                else:
                    sources[name] = _NAMESPACE_PACKAGE
            pending -= seen
        return sources

    def _resolve(self, reference: str) -> Iterator[str]:
        """The modules that importing this name runs."""
        name, _, member = reference.rpartition(".")
        if member == "*" and name:
            yield from (it for it in self.modules if it.rpartition(".")[0] == name)
        name = reference
        while name:
            if name in self.modules or self._is_namespace_package(name):
                yield name
            name = name.rpartition(".")[0]

    def _is_namespace_package(self, name: str) -> bool:
        spec = self._specs.get(name)
        is_namespace = isinstance(spec, ModuleSpec) and spec.origin is None
        return is_namespace and any(it.startswith(f"{name}.") for it in self.modules)


def is_importable(name: str, path: Sequence[str]) -> bool:
    """True if a process of this interpreter with this `sys.path` finds a top-level module."""
    finders = (finder for finder in sys.meta_path if hasattr(finder, "find_spec"))
    return any(finder.find_spec(name, path if finder is PathFinder else None, None) for finder in finders)


def _program_folder() -> str:
    """The folder of the script, or the one in which a notebook or an interactive interpreter was started."""
    main = variables_of(sys.modules.get("__main__"))
    script = main.get("__file__")
    if not isinstance(script, str) or not os.path.isfile(script) or "_dh" in main:
        return os.path.realpath(str((main.get("_dh") or [os.curdir])[0]))
    # With `python -m package.module`, the package belongs to the program.
    depth = getattr(main.get("__spec__"), "name", "").count(".")
    return os.path.normpath(os.path.join(os.path.dirname(os.path.realpath(script)), *[os.pardir] * depth))


@functools.cache
def _installed_files(folder: str) -> frozenset[str]:
    """The files that an installer has put into a folder, as `pip install --target` does."""
    files: set[str] = set()
    for record in glob.glob(os.path.join(glob.escape(folder), "*.dist-info", "RECORD")):
        with open(record, encoding="utf-8", errors="replace") as lines:
            files.update(os.path.join(folder, line.partition(",")[0]) for line in lines)
    return frozenset(files)
