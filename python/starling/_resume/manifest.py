"""The manifest of a run: its program, and the code that fingerprints know only by name."""

from __future__ import annotations

import collections
import contextlib
import math
import os
import platform
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from starling._code.importer import variables_of
from starling._resume.journal.records import digest
from starling._resume.observing import stamps
from starling._resume.observing.callers import SCRIPT_MODULES, is_users_file

_NOT_USERS: Final = (*SCRIPT_MODULES, "starling")


class Manifest:
    """Starts from that of the previous run, since this one may not get as far. Methods return new differences."""

    def __init__(self, previous: Mapping[str, Any] | None) -> None:
        self._previous: Mapping[str, Any] = previous or {}
        self.entries: dict[str, Any] = {
            "python": platform.python_version(),
            "packages": _installed_packages(),
            "modules": dict(self._previous.get("modules", {})),
            "setup": dict(self._previous.get("setup", {})),
            "unseen": list(self._previous.get("unseen", ())),
            "directory": os.getcwd(),
        }
        self.retry_at = math.inf
        """When to save it again, after an outage."""
        self.is_saved = False
        self._seen: set[str] = set()
        self._module_count = 0
        self._setup_counts: collections.Counter[str] = collections.Counter()

    def compare(self) -> list[str]:
        """The differences that are known before the program has imported anything."""
        if not self._previous:
            return []
        before = {"Python": self._previous["python"], **self._previous["packages"]}
        now = {"Python": self.entries["python"], **self.entries["packages"]}
        # The version of the format decides whether another release of Starling can use the journal.
        before.pop("starling_cluster", None)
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
            self._seen.add(name)
            path: Any = variables_of(modules[name]).get("__file__")
            if name.partition(".")[0] not in _NOT_USERS and is_users_file(path):
                found += self._add_file(name, os.path.abspath(path))
        return found

    def compare_observed(self, inputs: Iterable[tuple[str, str]], script: str | None) -> list[str]:
        """The same for the code that workers have run. A change that was once accepted stays so."""
        accepted = self.entries["accepted"] = dict(self._previous.get("accepted", {}))
        compared = {path for path, _ in self.entries["modules"].values()} | {script and os.path.realpath(script)}
        changed = {}
        for key, stamp in inputs:
            kind, path = stamps.split(key)
            if kind == stamps.CODE and compared.isdisjoint((path, os.path.realpath(path))):
                now = stamps.take(key)
                changed.update({} if now in (stamp, stamps.MISSING, accepted.get(path)) else {path: now})
        accepted.update(changed)
        return [f"the module {path} has changed" for path in sorted(changed)]

    def add_setup(self, name: str, fingerprint: bytes) -> list[str]:
        """Adds a plugin, an upload or the environment of the workers. Those with the same name are numbered."""
        self._setup_counts[name] += 1
        name += f" number {self._setup_counts[name]}" if self._setup_counts[name] > 1 else ""
        before, now = self.entries["setup"].get(name), fingerprint.hex()
        self.entries["setup"][name] = now
        self.is_saved &= before == now
        return [f"{name} has changed"] if before != now and name in self._previous.get("setup", ()) else []

    def add_unseen(self, description: str) -> None:
        """For the notice of a later run."""
        if description not in self.entries["unseen"]:
            self.entries["unseen"].append(description)
            self.is_saved = False

    def _add_file(self, name: str, path: str) -> list[str]:
        if (source := stamps.read_bytes(path)) is None:
            return []
        entry = [path, digest(source).hex()]
        before, self.entries["modules"][name] = self.entries["modules"].get(name), entry
        self.is_saved &= before == entry
        return [f"the module {name} has changed ({path})"] if before is not None and before[1] != entry[1] else []


def _installed_packages() -> dict[str, str]:
    """The versions in the names of the metadata folders, which is much faster than reading them."""
    versions: dict[str, str] = {}
    for folder in sys.path:
        with contextlib.suppress(OSError, TypeError):
            for entry in sorted(os.listdir(folder or os.curdir)):
                if entry.endswith(".dist-info"):
                    name, _, version = entry.removesuffix(".dist-info").partition("-")
                    versions.setdefault(name.lower(), version + _build_of(os.path.join(folder, entry)))
                elif entry.endswith((".egg-info", ".egg")):
                    name, _, version = entry.rpartition(".")[0].partition("-")
                    versions.setdefault(name.lower(), version or _read_version(os.path.join(folder, entry)))
    return versions


def _read_version(metadata: str) -> str:
    """`metadata` is a file, or a folder with one."""
    text = stamps.read_bytes(os.path.join(metadata, "PKG-INFO")) or stamps.read_bytes(metadata) or b""
    return text.partition(b"\nVersion:")[2].partition(b"\n")[0].strip().decode(errors="replace")


def _build_of(metadata: str) -> str:
    """For a package that was installed from a folder or a repository, and so may change while its version stays."""
    with contextlib.suppress(OSError):
        if os.path.exists(os.path.join(metadata, "direct_url.json")):
            with open(os.path.join(metadata, "RECORD"), "rb") as file:
                # Scripts and metadata contain the paths of the installation.
                code = [line for line in file if not line.startswith(b"..") and (b".py," in line or b".so," in line)]
            return f" (build {digest(b''.join(sorted(code))).hex()[:8]})"
    return ""


class ProgramIdentity(NamedTuple):
    """The program that a journal belongs to."""

    name: str
    """The file name of the script, the name of the module, or `-c`."""
    script: str | None
    version: str
    """A hash of the text and of the arguments."""
    text: str
    """A hash of the text alone."""

    @classmethod
    def of_command(cls, arguments: Sequence[str]) -> ProgramIdentity:
        """Takes the arguments of `python`, from the script, `-m` or `-c` on."""
        if arguments[0] == "-c":
            return cls._create("-c", None, arguments[1:])
        if arguments[0] != "-m" or len(arguments) < 2:
            return cls._create(os.path.basename(arguments[0]), arguments[0], arguments[1:])
        return cls._create(arguments[1], _find_module(arguments[1]), arguments[2:])

    @classmethod
    def of_this_process(cls) -> ProgramIdentity:
        main = sys.modules["__main__"]
        script, spec = getattr(main, "__file__", None), getattr(main, "__spec__", None)
        name = spec.name.removesuffix(".__main__") if spec else os.path.basename(script or "-c")
        return cls._create(name, script, sys.argv[1:])

    @classmethod
    def _create(cls, name: str, script: str | None, arguments: Sequence[str]) -> ProgramIdentity:
        text = stamps.read_bytes(script) if script else None
        version = digest(repr((text, list(arguments))).encode()).hex()
        return cls(name, script and os.path.abspath(script), version, digest(text).hex() if text else version)

    def find_other(self, manifest: Mapping[str, Any]) -> str | None:
        """The name of the manifest's program, unless it is this one."""
        name: str = manifest["program"]
        if "version" in manifest:
            return None if name == self.name else name
        # Version 1 has the first argument, which may be the launcher or the file of a module.
        name = os.path.basename(name)
        return None if name in ("__main__.py", "", self.name, os.path.basename(self.script or "")) else name


def _find_module(name: str) -> str | None:
    """The file of a module, without importing its package."""
    stems = (os.path.join(folder, *name.split(".")) for folder in sys.path)
    return next(filter(os.path.isfile, (stem + it for stem in stems for it in ("/__main__.py", ".py"))), None)
