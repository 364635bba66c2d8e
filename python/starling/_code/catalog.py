"""The user's own modules in the client: imported Python source below the folder of the script or notebook.

A module's source is that of its last import or reload. So workers get what the client runs, even if the file is edited
later.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import glob
import importlib.util
import itertools
import operator
import os
import sys
import sysconfig
import time
import types
from collections.abc import Iterable, Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from typing import Any, Final, NamedTuple

from starling import _os
from starling._code import differences, imported_sources, importer, references, variable_states
from starling._code.differences import ModuleChanges
from starling._code.imported_sources import FileContent
from starling._code.module_variables import variables_of
from starling._protocol.bundle_format import Source

_HISTORY_MAX: Final = 16
_NAMESPACE_PACKAGE: Final = Source("", "", is_package=True)


class UserModule:
    """One import or reload of a module."""

    def __init__(self, module: object, spec: ModuleSpec, serial: int, imported: FileContent | None) -> None:
        assert spec.origin is not None
        self.module, self.spec = module, spec
        self.serial = serial
        """The position in the order of imports."""
        self.functions = differences.code_of_functions(module)
        self.file = current = FileContent.read(spec.origin)
        if imported is not None and (imported.data == current.data or not self._is_patched(imported, current)):
            self.file = imported
        self.has_patch = imported is not None and self.file is not imported
        """True if a tool has put an edited file into the module without an import, so that its `.pyc` is outdated."""
        self.source, self.nbytes = self._source_of(self.file), self.file.nbytes
        self._stamp: tuple[int, ...] = ()
        self._has_other_file = False

    def has_other_file(self) -> bool:
        """True if the file has been edited since the import."""
        with contextlib.suppress(OSError):
            status = os.stat(self.source.path)
            if self._stamp != (stamp := (status.st_ino, status.st_size, status.st_mtime_ns)):
                self._stamp, self._has_other_file = stamp, FileContent.read(self.source.path).data != self.file.data
        return self._has_other_file

    def _source_of(self, content: FileContent) -> Source:
        path, is_package = os.path.abspath(self.spec.origin or ""), self.spec.submodule_search_locations is not None
        return Source(path, importlib.util.decode_source(content.data), is_package)

    def _is_patched(self, imported: FileContent, current: FileContent) -> bool:
        """True if a tool such as IPython's autoreload has put the present file into the module, without a reload."""

        def mismatch(content: FileContent) -> tuple[bool, int]:
            code = (source := self._source_of(content)).compile()
            constants = differences.constants_of(differences.parse(source.text), code)
            return self._lacks_functions(code), len(differences.changed_constants(constants, variables_of(self.module)))

        before, after = mismatch(imported), mismatch(current)
        return after < before or (after == before and _has_autoreload())

    def may_be_patched(self) -> bool:
        """True if IPython may have replaced functions or variables since the module was read."""
        is_edited = _has_autoreload() and self.has_other_file()
        return is_edited or self.functions != differences.code_of_functions(self.module)

    def _lacks_functions(self, code: types.CodeType) -> bool:
        own = [function for function in self.functions if function.co_filename == self.spec.origin]
        return differences.lacks_functions(code, own)

    @functools.cached_property
    def _code(self) -> types.CodeType:
        return self.source.compile()

    @functools.cached_property
    def imports(self) -> frozenset[str]:
        """The references of the source."""
        return references.imports_of(self._code, self.spec.parent or "")

    @functools.cached_property
    def top_level_imports(self) -> frozenset[str]:
        return frozenset(references.import_statements(self._code, self.spec.parent or ""))

    @functools.cached_property
    def constants(self) -> dict[str, object]:
        return differences.constants_of(differences.parse(self.source.text), self._code)

    @functools.cached_property
    def is_edited(self) -> bool:
        """True if the source is known not to be the code that the client has imported."""
        # Other loaders may transform the code.
        if type(self.spec.loader) is not SourceFileLoader:
            return False
        # So may decorators. A file that is older than this process has not been edited.
        with contextlib.suppress(OSError):
            if (age := _os.process_age(os.getpid())) and os.path.getmtime(self.source.path) < time.time() - age - 1:
                return False
        if self._lacks_functions(self._code):
            return True
        return not self.has_patch and differences.differs_from_bytecode(self._code, self.spec.cached, self.file.read_at)


def _has_autoreload() -> bool:
    return "IPython.extensions.autoreload" in sys.modules


class _Version(NamedTuple):
    """An earlier import of a module."""

    replaced_at: int
    """The serial of the import that has changed the source."""
    source: Source
    is_discarded: bool
    """True if the next import has made a new module, and has not reloaded this one."""


class Catalog:
    """Follows `sys.modules`. The caller serializes all methods but :meth:`is_outdated`."""

    def __init__(self) -> None:
        self.modules: dict[str, UserModule] = {}
        self.packages: tuple[str, ...] = ()
        """The top-level names of the modules."""
        self._folder = os.path.join(imported_sources.program_folder(), "")
        self._library = tuple(
            os.path.join(os.path.realpath(sysconfig.get_path(it)), "") for it in ("stdlib", "purelib")
        )
        self._specs: dict[str, object] = {}
        self._serials = itertools.count()
        self._history: dict[str, collections.deque[_Version]] = {}
        self._changes: dict[tuple[str, int], ModuleChanges] = {}
        self._count, self._last_name = -1, ""
        self._watched_dicts: list[dict[str, Any]] = []
        self._watched_keys: list[str] = []
        self._watched_values: list[object] = []
        ipython = sys.modules.get("IPython")
        self._shell = ipython and ipython.get_ipython()
        self._cell = 0

    def is_outdated(self) -> bool:
        """True if a module may have been imported or changed since :meth:`update`. Each task pays for this check."""
        try:
            # An import or a reload moves the module to the end, and gives it a new spec.
            return (
                len(sys.modules) != self._count
                or next(reversed(sys.modules)) is not self._last_name
                or not all(
                    map(operator.is_, map(dict.get, self._watched_dicts, self._watched_keys), self._watched_values)
                )
                or (self._shell is not None and self._shell.execution_count != self._cell)
            )
        except RuntimeError:
            # Another thread is importing.
            return True

    def _watch(self, variables: dict[str, Any], key: str, value: object) -> None:
        """Makes the catalog outdated once this entry is no longer the value."""
        self._watched_dicts.append(variables)
        self._watched_keys.append(key)
        self._watched_values.append(value)

    def update(self) -> list[str]:
        """Reads new and reloaded modules. Returns the names of those whose source has changed."""
        imported, changed = sys.modules.copy(), []
        self._count, self._last_name = len(imported), next(reversed(imported))
        self._watched_dicts, self._watched_keys, self._watched_values = [], [], []
        last_variables = variables_of(imported[self._last_name])
        self._watch(last_variables, "__spec__", last_variables.get("__spec__"))
        if self._shell is not None:
            self._cell = self._shell.execution_count
            self._specs |= {name: None for name, known in self.modules.items() if known.may_be_patched()}
        for name, module in imported.items():
            spec = variables_of(module).get("__spec__")
            if spec is self._specs.get(name):
                continue
            self._specs[name], previous = spec, self.modules.pop(name, None)
            with contextlib.suppress(OSError, SyntaxError, ValueError):
                if isinstance(spec, ModuleSpec) and spec.name == name and self._is_users(spec):
                    file = previous.file if previous and previous.spec is spec else imported_sources.recorded(spec)
                    new = self.modules[name] = UserModule(module, spec, next(self._serials), file)
                    if previous and previous.spec is spec:
                        new.has_patch |= previous.has_patch
                    if previous and previous.source != new.source:
                        changed.append(name)
                        if previous.spec is spec:
                            variable_states.add(name, module)
                        version = _Version(new.serial, previous.source, previous.module is not module)
                        self._history.setdefault(name, collections.deque(maxlen=_HISTORY_MAX)).append(version)
        self.packages = tuple(sorted({name.partition(".")[0] for name in self.modules}))
        if changed:
            self._changes.clear()
        for name in (self._last_name, *self.modules):
            self._watch(sys.modules, name, imported.get(name))
        return changed

    def stale_variables(self, name: str) -> list[str]:
        """What a module has taken from others that have been edited and imported again since. Workers get it anew."""
        since, variables = self.modules[name].serial, variables_of(self.modules[name].module)
        edits = (it.replaced_at for versions in self._history.values() for it in versions if it.replaced_at > since)
        if (first_edit := min(edits, default=None)) is None:
            return []
        # IPython's autoreload updates the old functions and classes.
        updated = (type, types.FunctionType) if _has_autoreload() else ()
        stale = self._changes_of(name, first_edit).values
        return sorted(it for it in stale if not issubclass(type(variables.get(it)), updated))

    def _changes_of(self, name: str, first_edit: int) -> ModuleChanges:
        """What this edit and the later ones have changed in a module."""
        if (name, first_edit) not in self._changes:
            # This ends a cycle of imports.
            self._changes[name, first_edit], module = ModuleChanges(), self.modules[name]
            others = {other for it in module.top_level_imports for other in self._resolve(it) if other in self.modules}
            imported = {other: self._changes_of(other, first_edit) for other in sorted(others)}
            versions = [it for it in self._history.get(name, ()) if it.replaced_at >= first_edit]
            if versions or any(map(any, imported.values())):
                old, new = map(
                    differences.parse, ((versions[0] if versions else module).source.text, module.source.text)
                )
                changes = differences.changes_of(old, new, module.spec.parent or "", imported)
                if changes.values and any(it.is_discarded for it in versions):
                    changes = ModuleChanges({*changes.values, *changes.calls}, is_replaced=True)
                self._changes[name, first_edit] = changes
        return self._changes[name, first_edit]

    def _is_users(self, spec: ModuleSpec) -> bool:
        origin = spec.origin or ""
        if not imported_sources.may_be_users(spec) or origin.startswith(self._library):
            return False
        if isinstance(spec.loader, importer.Loader):
            return False
        # A symbolic link counts as its target.
        path = os.path.realpath(origin)
        if not path.startswith(self._folder) or path.startswith(self._library) or imported_sources.is_installed(path):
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
                strings = {it[1:] for it in seen if it.startswith(references.STRING)}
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
    finders = (it for it in sys.meta_path if it is not imported_sources.recorder and hasattr(it, "find_spec"))
    return any(finder.find_spec(name, path if finder is PathFinder else None, None) for finder in finders)


@functools.cache
def _installed_files(folder: str) -> frozenset[str]:
    """The files that an installer has put into a folder, as `pip install --target` does."""
    files: set[str] = set()
    for record in glob.glob(os.path.join(glob.escape(folder), "*.dist-info", "RECORD")):
        with open(record, encoding="utf-8", errors="replace") as lines:
            files.update(os.path.join(folder, line.partition(",")[0]) for line in lines)
    return frozenset(files)
