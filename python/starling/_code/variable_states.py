"""Hashes the variables of the user's modules at the end of their import, to find those that the program changes later.

A worker imports a module anew, so it has the values of that moment. It also repeats what the imports of other modules
have changed in them, provided that it imports those too.

A *path* is the name of a variable, followed by that of an attribute if the value is a class or an instance of the user.
For a small dict, it may be followed by a key in brackets.
"""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import functools
import itertools
import sys
import threading
import time
import types
import zlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Final, TypeAlias

from starling._code.module_variables import variables_of
from starling._code.name_uses import key_part

Path: TypeAlias = tuple[str, ...]

ATOMS: Final = frozenset((type(None), bool, int, float, complex, str, bytes))
_CONTAINERS: Final = (list, tuple, set, frozenset, bytearray, collections.deque)
RECORD_MODULES: Final = ("__main__", "argparse", "configparser", "types")
"""Besides the user's modules, those whose instances are no more than their attributes."""
VALUE_MODULES: Final = ("datetime", "decimal", "fractions", "pathlib", "re", "uuid")
_ITEMS_MAX: Final = 100_000
_OBJECTS_MAX: Final = 2000
"""Of one variable, so many nested objects or cells of a data frame are hashed."""
_DEPTH_MAX: Final = 12
_KEYS_MAX: Final = 64
"""The items of a dict of up to this size have paths of their own."""
_IMPORT_SECONDS_MAX: Final = 0.5
"""After so much time in all, imports no longer hash the other modules."""


@dataclasses.dataclass
class _Baseline:
    variables: Mapping[str, Any]
    hashes: dict[str, dict[Path, int]]
    """By variable."""
    is_exact: bool
    """True if it was taken at the end of the import, and not at some time after it."""
    importers: dict[Path, frozenset[str]] = dataclasses.field(default_factory=dict)
    """For each path that was changed by an import, the modules of which one has done that."""
    own_changes: Collection[Path] = ()
    """What the program had changed before the imports in `_unsettled`."""

    def compare(self, names: Iterable[str] | None = None) -> dict[Path, int | None]:
        """The new hashes of these variables, or of all, with `None` for a path that is gone."""
        changes: dict[Path, int | None] = {}
        for name in {*self.variables, *self.hashes} if names is None else names:
            if (now := _hash_variable(self.variables, name)) != (before := self.hashes.get(name, {})):
                changes |= {path: now.get(path) for path, _ in now.items() ^ before.items()}
        return changes

    def accept(self, path: Path, value: int | None) -> None:
        hashes = self.hashes.setdefault(path[0], {})
        hashes.pop(path, None)
        hashes.update({} if value is None else {path: value})


_lock: Final = threading.RLock()
_baselines: Final[dict[str, _Baseline]] = {}
_unsettled: Final[list[str]] = []
"""The modules whose import has ended since the baselines were last updated for the effects of imports."""
_import_seconds = 0.0


def add(name: str, module: object, is_exact: bool = False, is_settled: bool = True) -> None:
    """Takes the present values for those of an import. Unless `is_settled`, other imports may still change them."""
    with _lock:
        # The classes of the module count as the user's from here on.
        baseline = _baselines[name] = _Baseline(variables_of(module), {}, is_exact)
        baseline.hashes = {it: _hash_variable(baseline.variables, it) for it in list(baseline.variables)}
        _unsettled.extend([] if is_settled else [name])


def add_earlier(modules: Collection[tuple[str, object]], is_settled: bool) -> None:
    """The same for the modules that were imported before Starling. Each may have instances of the others' classes."""
    _baselines.update((name, _Baseline({}, {}, False)) for name, _ in modules)
    for name, module in modules:
        add(name, module, is_settled=is_settled)


def has_exact_baseline(name: str) -> bool:
    return name in _baselines and _baselines[name].is_exact


@contextlib.contextmanager
def importing(name: str, module: object, is_outermost: bool) -> Iterator[None]:
    """Surrounds the execution of a module. It is outermost if no other module of the user is being imported."""
    is_compared = is_outermost and _import_seconds < _IMPORT_SECONDS_MAX
    if is_compared:
        _run_timed(_note_own_changes)
    yield
    add(name, module, is_exact=True, is_settled=False)
    if is_compared:
        _run_timed(functools.partial(_settle, is_by_imports=True))


def _run_timed(step: Callable[[], None]) -> None:
    global _import_seconds
    started = time.thread_time()
    with _lock:
        step()
    _import_seconds += time.thread_time() - started


def _note_own_changes() -> None:
    _settle(is_by_imports=False)
    for baseline in _baselines.values():
        baseline.own_changes = baseline.compare().keys()


def _settle(is_by_imports: bool) -> None:
    """Accepts what has changed during the last imports. With `is_by_imports`, nothing else has run since."""
    for name, baseline in _baselines.items() if _unsettled else ():
        for path, value in baseline.compare().items():
            if path in baseline.own_changes:
                continue
            baseline.accept(path, value)
            if is_by_imports:
                later = _unsettled[_unsettled.index(name) + 1 :] if name in _unsettled else _unsettled
                baseline.importers[path] = frozenset(later)
            else:
                baseline.is_exact = False
    _unsettled.clear()


def find_changes(name: str, module: object, variables: Collection[str]) -> dict[Path, frozenset[str]]:
    """The paths in these variables that differ from an import of the module alone. Each has the modules whose import
    has changed it, or none if the program has."""
    with _lock:
        _settle(is_by_imports=False)
        if name not in _baselines or _baselines[name].variables is not variables_of(module):
            add(name, module)
        by_imports = {path: it for path, it in _baselines[name].importers.items() if path[0] in variables}
        return by_imports | dict.fromkeys(_baselines[name].compare(variables), frozenset())


def hash_of(variables: Mapping[str, Any], name: str) -> int:
    """Changes with the value of a variable. It is valid only in this process."""
    return hash(tuple(_hash_variable(variables, name).items()))


def hashes_of(variables: Mapping[str, Any], name: str) -> dict[Path, int]:
    """Like :func:`hash_of`, for each path of the variable."""
    return _hash_variable(variables, name)


def was_empty(module: str, name: str) -> bool:
    """True if this variable was an empty container after the import."""
    hashes = _baselines[module].hashes.get(name)
    empty_containers: list[object] = [{}, [], collections.OrderedDict()]
    return any(hashes == _hash_variable({name: empty}, name) for empty in empty_containers)


def has_key_paths(value: Any) -> bool:
    return type(value) is dict and len(value) <= _KEYS_MAX and {str, int}.issuperset(map(type, list(value)))


def paths_of(variables: Mapping[str, Any], name: str) -> list[Path]:
    return sorted(_hash_variable(variables, name))


def _hash_variable(variables: Mapping[str, Any], name: str) -> dict[Path, int]:
    # An import binds a submodule, and Python keeps its caches under special names.
    if issubclass(type(value := variables.get(name, sys)), types.ModuleType) or str(name).startswith("__"):
        return {}
    if type(value) is types.FunctionType:
        return {(name,): id(value)}
    budget = itertools.repeat(True, _OBJECTS_MAX)
    if has_key_paths(value):
        items = value.copy()
        keys = {(name, key_part(key)): _hash(item, budget, 1) for key, item in items.items()}
        return {(name,): hash(tuple(items)), **keys}  # type: ignore[dict-item]
    members = _attributes_of(value, includes_classes=True).items()
    attributes = {(name, attribute): _hash(member, budget, 1) for attribute, member in members}
    return {(name,): _hash_contents(value, budget, 0), **attributes}  # type: ignore[dict-item]


def _hash(value: Any, budget: Iterator[bool], depth: int) -> int:
    if depth > _DEPTH_MAX or not next(budget, False):
        return 0
    if type(value) is types.FunctionType:
        return id(value)
    members = _attributes_of(value, includes_classes=False).items()
    attributes = ((name, _hash(member, budget, depth + 1)) for name, member in members)
    return hash((_hash_contents(value, budget, depth), *attributes))


def _hash_contents(value: Any, budget: Iterator[bool], depth: int) -> int:
    """Leaves out the attributes. An object of a library, such as a logger or a connection, counts by its identity."""
    cls = type(value)
    try:
        if cls in ATOMS:
            return hash((cls, value, value == -1 if cls is int or cls is float else None))
        if issubclass(cls, dict):
            return hash(tuple(_hash_items(it(value), budget, depth) for it in (dict.keys, dict.values)))
        if issubclass(cls, _CONTAINERS):
            return _hash_items(value, budget, depth)
        if cls is getattr(sys.modules.get("numpy"), "ndarray", None):
            _spend(budget, min(value.size, _ITEMS_MAX))
            return hash((value.shape, zlib.crc32(value.flat[:: value.size // _ITEMS_MAX + 1].tobytes())))
        if cls.__name__ in ("DataFrame", "Series") and cls.__module__.startswith("pandas"):
            _spend(budget, _ITEMS_MAX // 10)
            sample = value.iloc[:: value.size // _OBJECTS_MAX + 1]
            return hash((value.shape, repr([it.tolist() for it in (*sample.axes, sample.to_numpy())])))
        if cls.__module__.partition(".")[0] in VALUE_MODULES:
            return hash(repr(value))
        return hash(cls.__qualname__) if _has_plain_attributes(cls) and not issubclass(cls, type) else id(value)
    except Exception:
        # Another thread may be changing it.
        return id(value)


def _hash_items(container: Collection[Any], budget: Iterator[bool], depth: int) -> int:
    items = tuple(itertools.islice(container, _ITEMS_MAX))
    classes = tuple(map(type, items))
    if ATOMS.issuperset(classes):
        _spend(budget, len(items))
        # -1 has the hash of -2.
        return hash((len(container), items, classes, items.count(-1) if int in classes or float in classes else 0))
    return hash((len(container), *(_hash(item, budget, depth + 1) for item in items[:_OBJECTS_MAX])))


def _spend(budget: Iterator[bool], items: int) -> None:
    """Counts items that are hashed in bulk, or many large containers in one variable would take seconds."""
    collections.deque(itertools.islice(budget, items * _OBJECTS_MAX // (2 * _ITEMS_MAX)), maxlen=0)


def _has_plain_attributes(cls: type) -> bool:
    return isinstance(name := cls.__module__, str) and (name in _baselines or name in RECORD_MODULES)


def _attributes_of(value: Any, includes_classes: bool) -> dict[str, Any]:
    """Returns the attributes of one of the user's instances or classes, and nothing for other values."""
    if issubclass(type(value), type):
        return plain_attributes(value) if includes_classes and _has_plain_attributes(value) else {}
    return plain_attributes(value) if _has_plain_attributes(type(value)) else {}


def plain_attributes(value: Any) -> dict[str, Any]:
    """Returns the attributes of an instance or a class, without those that `cached_property` and `enum` fill in."""
    cls = type(value)
    if issubclass(cls, type):
        attributes = dict(vars(value))
    else:
        members = {name: it for base in reversed(cls.__mro__[:-1]) for name, it in list(vars(base).items())}
        attributes = variables_of(value).copy()
        for name, member in members.items():
            if type(member) is functools.cached_property:
                attributes.pop(name, None)
            elif type(member) is types.MemberDescriptorType:
                with contextlib.suppress(AttributeError):
                    attributes[name] = member.__get__(value)
    return {name: it for name, it in attributes.items() if not (str(name)[:1] == "_" == str(name)[-1:])}
