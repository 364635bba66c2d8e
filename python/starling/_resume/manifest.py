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

from starling._code.module_variables import variables_of
from starling._core.journal_hooks import LATEST_PLAN, PlanVersion
from starling._resume.journal.records import digest
from starling._resume.observing import stamps
from starling._resume.observing.callers import SCRIPT_MODULES, is_users_file

_UNTRACKED_PACKAGES: Final = (*SCRIPT_MODULES, "starling")
"""The script's functions are hashed by their code, and any release of Starling may resume a job."""


class Manifest:
    """The environment of this run. Most methods return descriptions of newly found differences from the previous run.

    It starts with the entries of the previous run's manifest, since this run may end before it has seen them all.
    """

    def __init__(self, previous: Mapping[str, Any] | None) -> None:
        self._previous: Mapping[str, Any] = previous or {}
        self.entries: dict[str, Any] = {
            "python": platform.python_version(),
            "packages": _list_installed_packages(),
            # The path and the hash of the source, by the name of each of the user's modules.
            "modules": dict(self._previous.get("modules", {})),
            # The fingerprint of each plugin, upload or environment of the workers, by its name.
            "setup": dict(self._previous.get("setup", {})),
            # Descriptions of the inputs that cannot be observed.
            "unseen": list(self._previous.get("unseen", ())),
            "directory": os.getcwd(),
            "plan": LATEST_PLAN if previous is None else previous.get("plan", PlanVersion.UNVERSIONED),
        }
        self.retry_at = math.inf
        """The monotonic time at which saving is retried, after it has failed."""
        self.is_saved = False
        self._seen_modules: set[str] = set()
        self._module_count = 0
        self._setup_counts: collections.Counter[str] = collections.Counter()

    def compare(self) -> list[str]:
        """Returns the differences that are known before the program has imported anything."""
        if not self._previous:
            return []
        old_versions = {"Python": self._previous["python"], **self._previous["packages"]}
        new_versions = {"Python": self.entries["python"], **self.entries["packages"]}
        # The version of the format decides whether another release of Starling can use the journal.
        old_versions.pop("starling_cluster", None)
        differences = []
        for package, old_version in old_versions.items():
            if old_version != new_versions.get(package):
                differences.append(f"{package} was {old_version}, and is {new_versions.get(package, 'missing')}")
        for name, (path, _) in self._previous["modules"].items():
            differences += self._add_module(name, path)
        return differences

    def has_new_modules(self) -> bool:
        """A cheap test of whether `add_imported_modules` has anything to do."""
        return len(sys.modules) != self._module_count

    def add_imported_modules(self) -> list[str]:
        """Adds the user's modules that the client has imported since the last call."""
        # Other threads may be importing.
        modules = sys.modules.copy()
        self._module_count = len(modules)
        differences = []
        for name in modules.keys() - self._seen_modules:
            self._seen_modules.add(name)
            path: Any = variables_of(modules[name]).get("__file__")
            package = name.partition(".")[0]
            if package not in _UNTRACKED_PACKAGES and is_users_file(path):
                differences += self._add_module(name, os.path.abspath(path))
        return differences

    def compare_observed(self, inputs: Iterable[tuple[str, str]], script: str | None) -> list[str]:
        """Returns the differences in the user's modules that only workers have imported.

        Each changed version is stored as accepted. The manifest is saved only if the user resumes anyway, and later
        runs then do not report that version again.
        """
        accepted = dict(self._previous.get("accepted", {}))
        self.entries["accepted"] = accepted
        already_compared = {path for path, _ in self.entries["modules"].values()}
        if script:
            already_compared.add(os.path.realpath(script))
        changed = {}
        for key, recorded_stamp in inputs:
            kind, path = stamps.split(key)
            if kind != stamps.CODE or not already_compared.isdisjoint((path, os.path.realpath(path))):
                continue
            stamp = stamps.take(key)
            if stamp not in (recorded_stamp, stamps.MISSING, accepted.get(path)):
                changed[path] = stamp
        accepted.update(changed)
        return [f"the module {path} has changed" for path in sorted(changed)]

    def add_setup(self, name: str, fingerprint: bytes) -> list[str]:
        """Adds a plugin, an upload or the environment of the workers. Repeated names are numbered."""
        self._setup_counts[name] += 1
        number = self._setup_counts[name]
        if number > 1:
            name += f" number {number}"
        if self.entries["setup"].get(name) == fingerprint.hex():
            return []
        self.entries["setup"][name] = fingerprint.hex()
        self.is_saved = False
        if name in self._previous.get("setup", ()):
            return [f"{name} has changed"]
        return []

    def add_unseen(self, description: str) -> None:
        """Adds an input that cannot be observed. A later run lists it as not checked for changes."""
        if description not in self.entries["unseen"]:
            self.entries["unseen"].append(description)
            self.is_saved = False

    def _add_module(self, name: str, path: str) -> list[str]:
        source = stamps.read_bytes(path)
        if source is None:
            return []
        source_hash = digest(source).hex()
        # The entry is a list, so that it equals one that was read from JSON.
        entry = [path, source_hash]
        old_entry = self.entries["modules"].get(name)
        self.entries["modules"][name] = entry
        if old_entry != entry:
            self.is_saved = False
        if old_entry is None:
            return []
        _, old_hash = old_entry
        if old_hash == source_hash:
            return []
        return [f"the module {name} has changed ({path})"]


def _list_installed_packages() -> dict[str, str]:
    """Returns the version of each package. Parsing the names of metadata folders is much faster than reading them."""
    versions: dict[str, str] = {}
    for folder in sys.path:
        # An entry of `sys.path` may be missing, a ZIP file, or not a string.
        with contextlib.suppress(OSError, TypeError):
            for entry in sorted(os.listdir(folder or os.curdir)):
                if entry.endswith(".dist-info"):
                    name, _, version = entry.removesuffix(".dist-info").partition("-")
                    version += _describe_build(os.path.join(folder, entry))
                elif entry.endswith((".egg-info", ".egg")):
                    stem = entry.rpartition(".")[0]
                    name, _, version = stem.partition("-")
                    version = version or _read_egg_version(os.path.join(folder, entry))
                else:
                    continue
                # An import finds the first package of a name on the path.
                versions.setdefault(name.lower(), version)
    return versions


def _read_egg_version(metadata: str) -> str:
    """`metadata` is the path of a file in the format of `PKG-INFO`, or of a folder that contains `PKG-INFO`."""
    text = stamps.read_bytes(os.path.join(metadata, "PKG-INFO")) or stamps.read_bytes(metadata) or b""
    after_label = text.partition(b"\nVersion:")[2]
    version = after_label.partition(b"\n")[0]
    return version.strip().decode(errors="replace")


def _describe_build(metadata: str) -> str:
    """Returns a suffix for the version of a package that was installed from a folder or a repository, or else "".

    Such a package may change while its version stays the same. So the suffix covers the hashes of its code.
    """
    with contextlib.suppress(OSError):
        if os.path.exists(os.path.join(metadata, "direct_url.json")):
            with open(os.path.join(metadata, "RECORD"), "rb") as file:
                code_lines = sorted(line for line in file if _is_record_of_code(line))
            build = digest(b"".join(code_lines)).hex()[:8]
            return f" (build {build})"
    return ""


def _is_record_of_code(line: bytes) -> bool:
    """Tests a line of a `RECORD` file. Scripts and metadata do not count, since they contain installation paths."""
    is_outside_package = line.startswith(b"..")
    return not is_outside_package and (b".py," in line or b".so," in line)


class ProgramIdentity(NamedTuple):
    """The program that a journal belongs to."""

    name: str
    """The file name of the script, the name of the module, or `-c`."""
    script: str | None
    """The absolute path of the program's file, if it has one."""
    version: str
    """A hash of the program's source text and of its arguments."""
    text: str
    """A hash of the source text alone."""

    @classmethod
    def of_command(cls, arguments: Sequence[str]) -> ProgramIdentity:
        """Takes the arguments of `python`, beginning with the script, `-m` or `-c`."""
        first = arguments[0]
        if first == "-c":
            return cls._create("-c", None, arguments[1:])
        if first == "-m" and len(arguments) > 1:
            module = arguments[1]
            return cls._create(module, _find_module_file(module), arguments[2:])
        return cls._create(os.path.basename(first), first, arguments[1:])

    @classmethod
    def of_this_process(cls) -> ProgramIdentity:
        main = sys.modules["__main__"]
        script = getattr(main, "__file__", None)
        # Only a program that was started as a module has a spec.
        if spec := getattr(main, "__spec__", None):
            name = spec.name.removesuffix(".__main__")
        else:
            name = os.path.basename(script or "-c")
        return cls._create(name, script, sys.argv[1:])

    @classmethod
    def _create(cls, name: str, script: str | None, arguments: Sequence[str]) -> ProgramIdentity:
        source = None
        if script:
            source = stamps.read_bytes(script)
            script = os.path.abspath(script)
        source_and_arguments = repr((source, list(arguments)))
        version = digest(source_and_arguments.encode()).hex()
        text = digest(source).hex() if source else version
        return cls(name, script, version, text)

    def find_other(self, manifest: Mapping[str, Any]) -> str | None:
        """Returns the name of the manifest's program, or `None` if that is this program."""
        name: str = manifest["program"]
        if "version" in manifest:
            own_names = [self.name]
        else:
            # A manifest of format 1 has the first argument, which may be the launcher or the file of a module.
            name = os.path.basename(name)
            own_names = ["__main__.py", "", self.name, os.path.basename(self.script or "")]
        return None if name in own_names else name


def _find_module_file(name: str) -> str | None:
    """Finds the file that `python -m` runs, without importing the module's package."""
    for folder in sys.path:
        stem = os.path.join(folder, *name.split("."))
        for path in (f"{stem}/__main__.py", f"{stem}.py"):
            if os.path.isfile(path):
                return path
    return None
