"""The manifest of a run: the code that fingerprints know only by name."""

from __future__ import annotations

import contextlib
import functools
import os
import platform
import sys
import sysconfig
from collections.abc import Iterable, Mapping
from importlib.machinery import PathFinder
from typing import Any, Final

from starling._code import references
from starling._code.importer import variables_of
from starling._protocol.journal.records import digest

_NOT_USERS: Final = ("__main__", "__mp_main__", "starling")
_OWN_PACKAGE: Final = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))


@functools.lru_cache(8192)
def is_users_file(path: object) -> bool:
    """True for a file that belongs neither to Python nor to an installed package."""
    if not isinstance(path, str) or path.startswith("<") or "/site-packages/" in path or "/dist-packages/" in path:
        return False
    return not path.startswith(_library_folders())


@functools.cache
def _library_folders() -> tuple[str, ...]:
    folders = (os.path.dirname(os.__file__), sysconfig.get_path("stdlib"), _OWN_PACKAGE)
    return tuple(os.path.join(folder, "") for folder in folders)


class Manifest:
    """Starts from that of the previous run, since this one may not get as far. Methods return new differences."""

    def __init__(self, previous: Mapping[str, Any] | None) -> None:
        self._previous: Mapping[str, Any] = previous or {}
        self.entries: dict[str, Any] = {
            "python": platform.python_version(),
            "packages": _installed_packages(),
            "modules": dict(self._previous.get("modules", {})),
            "setup": dict(self._previous.get("setup", {})),
        }
        self.is_saved = False
        self._seen: set[str] = set()
        self._searched: set[str] = set()
        self._module_count = 0

    def compare(self) -> list[str]:
        """The differences that are known before the program has imported anything."""
        if not self._previous:
            return []
        before = {"Python": self._previous["python"], **self._previous["packages"]}
        now = {"Python": self.entries["python"], **self.entries["packages"]}
        found = [
            f"{it} was {before[it]}, and is {now.get(it, 'missing')}" for it in before if before[it] != now.get(it)
        ]
        for name, (path, _) in self._previous["modules"].items():
            found += self._add_file(name, path)
        return found

    def has_new_modules(self) -> bool:
        return len(sys.modules) != self._module_count

    def add_imported_modules(self) -> list[str]:
        modules, found = sys.modules.copy(), []
        self._module_count = len(modules)
        for name in modules.keys() - self._seen:
            found += self._add_module(name, variables_of(modules[name]).get("__file__"))
        return found

    def add_imports(self, names: Iterable[str]) -> list[str]:
        """Adds the modules that a function imports when it runs, which the client may never import."""
        found = []
        for name in set(names) - self._searched:
            self._searched.add(name)
            search_path, parts = None, name.split(".")
            for prefix in (".".join(parts[: count + 1]) for count in range(len(parts))):
                spec = None
                with contextlib.suppress(ImportError, KeyError, AttributeError, ValueError):
                    spec = PathFinder.find_spec(prefix, search_path)
                if spec is None or not (spec.origin is None or is_users_file(spec.origin)):
                    break
                found += self._add_module(prefix, spec.origin)
                search_path = list(spec.submodule_search_locations or ())
        return found

    def add_setup(self, name: str, fingerprint: bytes) -> list[str]:
        """Adds a plugin, an upload or the environment of the workers."""
        before, now = self.entries["setup"].get(name), fingerprint.hex()
        self.entries["setup"][name] = now
        self.is_saved &= before == now
        return [f"{name} has changed"] if before != now and name in self._previous.get("setup", ()) else []

    def _add_module(self, name: str, path: object) -> list[str]:
        if name in self._seen:
            return []
        self._seen.add(name)
        if name.partition(".")[0] in _NOT_USERS or not isinstance(path, str) or not is_users_file(path):
            return []
        return self._add_file(name, os.path.abspath(path)) + self.add_imports(_imports_in_file(name, path))

    def _add_file(self, name: str, path: str) -> list[str]:
        try:
            with open(path, "rb") as file:
                entry = [path, digest(file.read()).hex()]
        except OSError:
            return []
        before, self.entries["modules"][name] = self.entries["modules"].get(name), entry
        self.is_saved &= before == entry
        return [f"the module {name} has changed ({path})"] if before is not None and before[1] != entry[1] else []


def _imports_in_file(name: str, path: str) -> frozenset[str]:
    with contextlib.suppress(OSError, SyntaxError, ValueError), open(path, "rb") as file:
        source = file.read() if path.endswith(".py") else b""
        # An imported module has run all its imports that are not indented.
        if name not in sys.modules or b"  import " in source or b"  from " in source or b"\t" in source:
            package = name if os.path.basename(path) == "__init__.py" else name.rpartition(".")[0]
            return references.imports_of(compile(source, path, "exec", dont_inherit=True), package)
    return frozenset()


def _installed_packages() -> dict[str, str]:
    """The versions in the names of the metadata folders, which is much faster than reading them."""
    versions: dict[str, str] = {}
    for folder in sys.path:
        with contextlib.suppress(OSError, TypeError):
            for entry in sorted(os.listdir(folder or os.curdir)):
                if entry.endswith(".dist-info"):
                    name, _, version = entry.removesuffix(".dist-info").partition("-")
                    versions.setdefault(name.lower(), version + _build_of(os.path.join(folder, entry)))
    return versions


def _build_of(metadata: str) -> str:
    """For a package that was installed from a folder or a repository, and so may change while its version stays."""
    with contextlib.suppress(OSError):
        if os.path.exists(os.path.join(metadata, "direct_url.json")):
            with open(os.path.join(metadata, "RECORD"), "rb") as file:
                # Scripts and metadata contain the paths of the installation.
                code = [line for line in file if not line.startswith(b"..") and (b".py," in line or b".so," in line)]
            return f" (build {digest(b''.join(sorted(code))).hex()[:8]})"
    return ""
