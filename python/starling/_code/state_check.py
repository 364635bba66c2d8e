"""Finds what a call might see differently on a worker: variables that the program has changed, and edited files."""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import logging
import operator
import re
import sys
import time
import types
from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final

from starling._code import differences, references, variable_digests, variable_states
from starling._code.catalog import Catalog, UserModule
from starling._code.module_variables import variables_of
from starling._code.variable_states import Path
from starling._code.variable_uses import VariableUses
from starling._protocol.bundle_format import ExpectedVariable
from starling._protocol.wire import Buffer
from starling.errors import VersionMismatch

_TIME_SHARE: Final = 0.02
_BURST_SECONDS: Final = 0.05
"""Repeated checks take at most this long, plus that share of the time."""
_CALLS_MAX: Final = 256
_WATCHED_MAX: Final = 64
"""So many variables and their items are compared by identity for each call, even if no check is due."""
_IDENTIFIER: Final = re.compile(rb"\x8c.(\w+)\x94", re.DOTALL)
"""Matches a short string in a pickle."""


@dataclasses.dataclass
class Needs:
    """What the calls with the same references depend on."""

    variables: dict[str, set[str]]
    """For each module that workers import, the variables that the call reads and does not write."""
    uses: VariableUses
    expected: tuple[ExpectedVariable, ...] = ()
    """The values that a worker must confirm, as of the last check."""
    _dicts: list[dict[Any, Any]] = dataclasses.field(default_factory=list)
    _keys: list[Any] = dataclasses.field(default_factory=list)
    _values: list[object] = dataclasses.field(default_factory=list)

    def watch(self, entries: Iterable[tuple[dict[Any, Any], Any]]) -> None:
        """Takes pairs of a dict and a key."""
        watched = list(itertools.islice(entries, _WATCHED_MAX))
        self._dicts, self._keys = [entry[0] for entry in watched], [entry[1] for entry in watched]
        self._values = list(map(dict.get, self._dicts, self._keys))

    def has_assignment(self) -> bool:
        """True if the program has assigned to a watched entry since the last check."""
        return not all(map(operator.is_, map(dict.get, self._dicts, self._keys), self._values))


class StateCheck:
    """The caller serializes all methods but :meth:`is_due` and :meth:`recent`."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._due_at = 0.0
        self._needs: dict[frozenset[str], Needs] = {}
        # The pairs of a module and a name in it that plugins or calls of `run` may have set.
        self._set_by_plugins: set[tuple[str, str]] = set()
        self._set_by_runs: set[tuple[str, str]] = set()
        # Those of them whose values each process computes for itself, such as a connection.
        self._computed_by_set_up: set[tuple[str, str]] = set()
        # The hash of each variable at the first check after the last set-up call.
        self._after_set_up: dict[tuple[str, str], int] = {}
        # The hashes of those variables that differed from their import at that check.
        self._changed_at_set_up: dict[tuple[str, str], dict[Path, int]] = {}
        # The last digest of each changed path, with the hash that its variable had then.
        self._digests: dict[tuple[str, Path], tuple[int, str]] = {}

    def is_due(self) -> bool:
        """True if there is time for a repeated check."""
        return time.monotonic() >= self._due_at

    def recent(self, found: frozenset[str]) -> Needs | None:
        """The outcome of the last check for these references, unless they need another."""
        needs = self._needs.get(found)
        return None if needs is None or time.monotonic() >= self._due_at or needs.has_assignment() else needs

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
        """Takes the call of a plugin or of `Client.run`. The variables that it names or writes may differ on purpose,
        so workers confirm them only if the program changes them after its next task."""
        found = references.Scanner(it.partition(".")[0] for it in self._catalog.modules).scan(pieces)
        if modules := self._catalog.closure(found):
            names = {it.decode() for piece in pieces for it in _IDENTIFIER.findall(piece)}
            uses = self._uses({*found, *(references.ATTRIBUTE + it for it in names)}, modules)
            self._computed_by_set_up.update(itertools.product(modules, uses.computed & uses.written))
            pairs = set(itertools.product(modules, names | uses.written))
            (self._set_by_plugins if is_plugin else self._set_by_runs).update(pairs)
            self._after_set_up = {pair: it for pair, it in self._after_set_up.items() if pair[0] not in modules}
            self._needs.clear()

    def note_restart(self) -> None:
        """New processes repeat no call of `Client.run`."""
        self._set_by_runs.clear()
        self._changed_at_set_up = {
            pair: hashes for pair, hashes in self._changed_at_set_up.items() if pair in self._set_by_plugins
        }
        self._computed_by_set_up &= self._set_by_plugins

    def _uses(self, found: Iterable[str], names: Iterable[str]) -> VariableUses:
        modules = self._catalog.modules
        return VariableUses({name: variables_of(modules[name].module) for name in names if name in modules}, found)

    def check(self, found: frozenset[str]) -> Needs:
        """Checks a call with these references. Raises if the client no longer has the source of a module."""
        needs = self._needs.get(found) or self._find_needs(found)
        with self.spending_time():
            expected: list[ExpectedVariable] = []
            for name, read in needs.variables.items():
                if read:
                    expected += self._expected_in(name, self._catalog.modules[name], needs)
            needs.expected = tuple(expected)
            needs.watch(self._entries_read(needs))
        if len(self._needs) >= _CALLS_MAX and found not in self._needs:
            self._needs.clear()
        self._needs[found] = needs
        return needs

    def _find_needs(self, found: frozenset[str]) -> Needs:
        uses = self._uses(found, self._catalog.closure(found))
        # A task fills its own caches and counters.
        variables = {name: read - uses.written for name, read in uses.read_variables().items()}
        for name in variables:
            if (module := self._catalog.modules[name]).is_edited:
                raise VersionMismatch(
                    f"{module.source.path} was edited between its import and that of starling, so workers cannot get "
                    f"the code that this program runs: call importlib.reload({name}), or import starling first"
                )
        return Needs(variables, uses)

    def _entries_read(self, needs: Needs) -> Iterator[tuple[dict[Any, Any], Any]]:
        """The variables that hold data, and then their items and attributes."""
        values = []
        for name, read in needs.variables.items():
            variables = variables_of(self._catalog.modules[name].module)
            for variable in read & variables.keys():
                if not issubclass(type(value := variables.get(variable)), (types.FunctionType, types.ModuleType, type)):
                    values.append(value)
                    yield variables, variable
        for value in values:
            members = value if type(value) is dict else variables_of(value)
            for key in list(itertools.islice(members, _WATCHED_MAX)):
                yield members, key

    def _expected_in(self, name: str, module: UserModule, needs: Needs) -> Iterator[ExpectedVariable]:
        read, variables = needs.variables[name], variables_of(module.module)
        changes = variable_states.find_changes(name, module.module, read)
        if not variable_states.has_exact_baseline(name):
            constants = {it: module.constants[it] for it in read & module.constants.keys()}
            changed = differences.changed_constants(constants, variables)
            changes = {(it,): frozenset[str]() for it in changed} | changes
        if self._set_by_plugins or self._set_by_runs:
            for variable in read:
                if (name, variable) not in self._after_set_up:
                    self._after_set_up[name, variable] = variable_states.hash_of(variables, variable)
                    self._changed_at_set_up.pop((name, variable), None)
                    if any(path[0] == variable and self._is_named_by_set_up(name, path) for path in changes):
                        self._changed_at_set_up[name, variable] = variable_states.hashes_of(variables, variable)
                elif (before := self._changed_at_set_up.get((name, variable))) is not None:
                    # The program may have returned to the value of the import, while workers have that of the set-up.
                    differing = before.items() ^ variable_states.hashes_of(variables, variable).items()
                    changes = {path: frozenset[str]() for path, _ in differing} | changes

        for path, importers in sorted(_read_by_call(changes, name, variables, needs.uses).items()):
            is_repeated = not needs.variables.keys().isdisjoint(importers)
            is_set_up = self._is_named_by_set_up(name, path) and (
                importers or self._after_set_up[name, path[0]] == variable_states.hash_of(variables, path[0])
            )
            is_computed = any((name, part) in self._computed_by_set_up for part in path)
            if needs.uses.written.isdisjoint(path) and not (is_repeated or is_set_up or is_computed):
                yield ExpectedVariable(name, path, self._digest(name, variables, path), _advice(name, importers))
        advice = f"it comes from a module that was edited since, so call importlib.reload({name})"
        for variable in sorted(read.intersection(self._catalog.stale_variables(name))):
            for path in variable_states.paths_of(variables, variable) or [(variable,)]:
                yield ExpectedVariable(name, path, self._digest(name, variables, path), advice)

    def _is_named_by_set_up(self, name: str, path: Path) -> bool:
        return any((name, it) in self._set_by_plugins or (name, it) in self._set_by_runs for it in path)

    def _digest(self, name: str, variables: dict[str, Any], path: Path) -> str:
        value = variables.get(path[0])
        if type(value) is types.ModuleType and sys.modules.get(value.__name__) is not value:
            # The program has imported that module afresh, and no worker has the old one.
            return "discarded"
        current = variable_states.hash_of(variables, path[0])
        if (known := self._digests.get((name, path))) is None or known[0] != current:
            digest = variable_digests.digest_of(variables, path, self._catalog.packages)
            known = self._digests[name, path] = current, digest
        return known[1]


def _read_by_call(
    changes: dict[Path, frozenset[str]], module: str, variables: dict[str, Any], uses: VariableUses
) -> dict[Path, frozenset[str]]:
    """Narrows the result of `variable_states.find_changes` to the parts that the call reads."""
    relevant: dict[Path, frozenset[str]] = {}
    for variable, paths in itertools.groupby(sorted(changes), operator.itemgetter(0)):
        value = variables.get(variable)
        if _is_workers_own(module, variable, value, uses):
            continue
        changed, parts = {path: changes[path] for path in paths}, uses.used_parts(value)
        whole = (variable,)
        if parts is not None and variable_states.has_key_paths(value):
            relevant |= {path: importers for path, importers in changed.items() if path[-1] in parts}
        elif type(value) is dict or any(path[-1].startswith("[") for path in changed):
            importers = frozenset[str]().union(*changed.values()) if all(changed.values()) else frozenset()
            is_narrow = parts is not None and type(value) is dict
            relevant |= dict.fromkeys([(variable, key) for key in parts or ()] if is_narrow else [whole], importers)
        else:
            relevant |= {path: changed[path] for path in changed if parts is None or path == whole or path[1] in parts}
    return relevant


def _is_workers_own(module: str, name: str, value: object, uses: VariableUses) -> bool:
    """True for a logger, a lazy object, or a container that the call seems to use as a cache."""
    if issubclass(type(value), (logging.Logger, logging.LoggerAdapter)) or uses.fills_itself(value):
        return True
    return variable_states.was_empty(module, name) and uses.may_fill(name, value)


def _advice(name: str, importers: Collection[str]) -> str:
    if importers:
        return f"the import of {min(importers)} has changed it, so import that in the task or in a module that it uses"
    return (
        "pass it to the task as an argument, or set it by client.run or a plugin. If you have edited the file, call "
        f"importlib.reload({name})"
    )
