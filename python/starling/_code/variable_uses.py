"""Follows the code of a call through the user's modules, to find the variables that it reads and writes.

Globals are resolved exactly. Attributes are matched by name alone, so this may find too many.
"""

from __future__ import annotations

import collections
import gc
import types
from collections.abc import Iterable, Mapping
from typing import Any, Final

from starling._code import references
from starling._code.importer import variables_of
from starling._code.name_uses import ANY_ATTRIBUTE, uses_of

_OBJECTS_MAX: Final = 20_000
_CHILDREN_MAX: Final = 500
_DEPTH_MAX: Final = 5


class VariableUses:
    """Takes the variables of each module by its name, and the references of a call."""

    def __init__(self, modules: Mapping[str, Mapping[str, Any]], found: Iterable[str]) -> None:
        self._modules = modules
        self.written: set[str] = set()
        """The names of the globals and attributes that the call may assign, or change in place."""
        self._reads: set[tuple[str, str]] = set()
        self._attributes: set[str] = set()
        # The modules that the code has as objects.
        self._held: set[str] = set()
        self._seen: dict[int, object] = {}
        self._pending: collections.deque[tuple[object, int, str | None]] = collections.deque()
        # What each method writes, which counts once any code names that method.
        self._written_by_method: dict[str, set[str]] = collections.defaultdict(set)
        self._add_references(found)
        self._follow()

    def read_variables(self) -> dict[str, set[str]]:
        """By module. They include names that a module lacks, which the program may add."""
        read: dict[str, set[str]] = {}
        for module, variables in self._modules.items():
            # A default argument or another object may refer to a container.
            containers = (name for name, it in list(variables.items()) if issubclass(type(it), (dict, list, set)))
            read[module] = {name for name in containers if id(variables.get(name)) in self._seen}
            if module in self._held:
                read[module].update(self._attributes, list(variables) if ANY_ATTRIBUTE in self._attributes else ())
        for module, name in self._reads:
            read[module].add(name)
        return read

    def _add_references(self, found: Iterable[str]) -> None:
        for reference in found:
            if reference.startswith(references.ATTRIBUTE):
                self._attributes.add(reference[1:])
            elif reference.startswith(references.WRITTEN):
                self.written.add(reference[1:])
            elif (name := reference.removeprefix(references.STRING)) in self._modules:
                self._held.add(name)
            module, _, member = reference.rpartition(".")
            self._read(module, member)

    def _read(self, module: str, name: str) -> None:
        if module in self._modules and (module, name) not in self._reads:
            self._reads.add((module, name))
            self._pending.append((self._modules[module].get(name), 0, None))

    def _follow(self) -> None:
        while True:
            for module in self._held:
                for name in self._attributes & self._modules[module].keys():
                    self._read(module, name)
            if not self._pending:
                break
            while self._pending:
                value, depth, method = self._pending.popleft()
                if id(value) not in self._seen and depth <= (_DEPTH_MAX if len(self._seen) < _OBJECTS_MAX else 0):
                    self._seen[id(value)] = value
                    self._visit(value, depth, method)
        for method in self._attributes & self._written_by_method.keys():
            self.written |= self._written_by_method[method]

    def _visit(self, value: Any, depth: int, method: str | None) -> None:
        """`method` is the name under which a class has the value."""
        cls, children = type(value), []
        if issubclass(cls, types.ModuleType):
            self._held.update({str(variables_of(value).get("__name__"))} & self._modules.keys())
        elif issubclass(cls, type):
            for base in (it for it in value.__mro__ if str(it.__module__) in self._modules):
                self._read(base.__module__, base.__name__)
                self._pending += ((member, 0, name) for name, member in list(vars(base).items()))
        elif cls is types.FunctionType:
            if (module := str(value.__globals__.get("__name__"))) in self._modules:
                self._add_function(value.__code__, module, method)
            children = [*(value.__closure__ or ()), value.__defaults__, value.__kwdefaults__, vars(value)]
        elif cls is not types.FrameType:
            children = [cls, *gc.get_referents(value)[:_CHILDREN_MAX]]
        self._pending += ((child, depth + 1, method) for child in children)

    def _add_function(self, code: types.CodeType, module: str, method: str | None) -> None:
        uses = uses_of(code)
        # A library may call any method. Unless code names it, it is not taken to replace what others read.
        is_called = method is None or method.startswith("__")
        (self.written if is_called else self._written_by_method[str(method)]).update(uses.written)
        for name in uses.globals if is_called else uses.globals - uses.written:
            self._read(module, name)
        self._attributes |= uses.attributes
        self._held.update([module] * ("globals" in uses.globals))
        self._add_references(references.imports_of(code, self._modules[module].get("__package__") or ""))
