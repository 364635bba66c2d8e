"""Finds what a call would see differently on a worker: variables that the program has changed, and edited files."""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

from starling._code import differences, references, variable_states
from starling._code.catalog import Catalog, UserModule
from starling._code.importer import variables_of
from starling._code.variable_uses import VariableUses
from starling._protocol.wire import Buffer

_TIME_SHARE: Final = 0.02
_BURST_SECONDS: Final = 0.05
"""Repeated checks take at most this long, plus that share of the time."""
_CALLS_MAX: Final = 256
_IDENTIFIER: Final = re.compile(rb"\x8c.(\w+)\x94", re.DOTALL)
"""Matches a short string in a pickle."""


class _Needs(NamedTuple):
    """What the calls with the same references depend on."""

    variables: dict[str, set[str]]
    """For each module that workers import, the variables that the call reads and does not write."""
    written: set[str]


class StateCheck:
    """The caller serializes all methods but :meth:`is_due`."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._due_at = 0.0
        self._needs: dict[frozenset[str], _Needs] = {}
        # The pairs of a module and a name in it that plugins or calls of `run` may have set.
        self._set_by_plugins: set[tuple[str, str]] = set()
        self._set_by_runs: set[tuple[str, str]] = set()

    def is_due(self, found: frozenset[str] | None = None) -> bool:
        """True if there is time for a check, or if no call with these references has had one."""
        return time.monotonic() >= self._due_at or (found is not None and found not in self._needs)

    @contextlib.contextmanager
    def spending_time(self) -> Iterator[None]:
        started = time.thread_time()
        yield
        earliest = time.monotonic() - _BURST_SECONDS / _TIME_SHARE
        self._due_at = max(self._due_at, earliest) + (time.thread_time() - started) / _TIME_SHARE

    def forget_calls(self) -> None:
        """Called when the catalog has changed."""
        self._needs.clear()

    def note_set_up(self, pieces: Collection[Buffer], is_plugin: bool) -> None:
        """Takes the call of a plugin or of `Client.run`. The variables that it names or writes get no warning."""
        found = references.Scanner(it.partition(".")[0] for it in self._catalog.modules).scan(pieces)
        if modules := self._catalog.closure(found):
            names = {it.decode() for piece in pieces for it in _IDENTIFIER.findall(piece)}
            names |= self._uses({*found, *(references.ATTRIBUTE + it for it in names)}, modules).written
            (self._set_by_plugins if is_plugin else self._set_by_runs).update((m, it) for m in modules for it in names)

    def note_restart(self) -> None:
        """New processes repeat no call of `Client.run`."""
        self._set_by_runs.clear()

    def _uses(self, found: Iterable[str], names: Iterable[str]) -> VariableUses:
        modules = self._catalog.modules
        return VariableUses({name: variables_of(modules[name].module) for name in names if name in modules}, found)

    def find_warnings(self, found: frozenset[str], local_packages: Collection[str]) -> list[tuple[str, str]]:
        """The topic and the text of each warning about a call with these references. Workers import the files of
        `local_packages` themselves."""
        if (needs := self._needs.get(found)) is None:
            if len(self._needs) >= _CALLS_MAX:
                self._needs.clear()
            uses = self._uses(found, self._catalog.closure(found))
            # A task fills its own caches and counters.
            variables = {name: read - uses.written for name, read in uses.read_variables().items()}
            needs = self._needs[found] = _Needs(variables, uses.written)
        warnings = []
        with self.spending_time():
            for name in needs.variables:
                module = self._catalog.modules[name]
                if name.partition(".")[0] in local_packages and module.has_other_file():
                    text = f"{module.source.path} was edited after its import, and local workers import the file itself"
                    advice = f"call importlib.reload({name}) and client.restart() to run the same code"
                    warnings.append((f"file {name} {module.serial}", f"{text}: {advice}"))
                if needs.variables[name]:
                    warnings += self._check_variables(name, module, needs)
        return warnings

    def _check_variables(self, name: str, module: UserModule, needs: _Needs) -> Iterator[tuple[str, str]]:
        read = needs.variables[name]
        changes = variable_states.find_changes(name, module.module, read)
        if not variable_states.has_exact_baseline(name):
            constants = {it: module.constants[it] for it in read & module.constants.keys()}
            changed = differences.changed_constants(constants, variables_of(module.module))
            changes = {(it,): frozenset[str]() for it in changed} | changes
        for path, importers in sorted(changes.items()):
            is_set_up = any((name, it) in self._set_by_plugins or (name, it) in self._set_by_runs for it in path)
            if needs.written.isdisjoint(path) and needs.variables.keys().isdisjoint(importers) and not is_set_up:
                text = f"workers get {'.'.join(path)} from {module.source.path}, and this program has another value"
                yield f"variable {name} {path[0]} {module.serial}", f"{text}: {_advice(name, importers)}"


def _advice(name: str, importers: Collection[str]) -> str:
    if importers:
        return f"the import of {min(importers)} has changed it, so import that in the task or in a module that it uses"
    return (
        "pass it to the task as an argument, or set it by client.run or a plugin. If you have edited the file, call "
        f"importlib.reload({name})"
    )
