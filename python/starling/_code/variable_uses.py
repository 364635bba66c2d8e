"""Follows the code of a call through the user's modules, to find the variables that it reads and writes.

Globals are resolved exactly. Attributes are matched by name alone, so this may find too many.
"""

from __future__ import annotations

import collections
import functools
import gc
import re
import types
from collections.abc import Iterable, Mapping
from typing import Any, Final

from starling._code import references
from starling._code.module_variables import variables_of
from starling._code.name_uses import ANY_ATTRIBUTE, SELF_NAMES, NameUses, uses_of

_OBJECTS_MAX: Final = 20_000
_CHILDREN_MAX: Final = 500
_DEPTH_MAX: Final = 5
_ACCESS: Final = re.compile(r"([^.\[]*)(.*)", re.DOTALL)
_METHOD_TYPES: Final = (types.FunctionType, property, classmethod, staticmethod, functools.cached_property)
_PLAIN_BASE_MODULES: Final = ("abc", "builtins", "typing")
"""The modules whose base classes call no ordinary method of a subclass."""
_LIBRARY_MUTATORS: Final = frozenset(
    "heapify heappop heappush heappushpop heapreplace insort insort_left insort_right".split()  # noqa: SIM905
)
_CONSTRUCTORS: Final = ("__init__", "__post_init__", "__setattr__", "__setstate__")


class VariableUses:
    """Takes the variables of each module by its name, and the references of a call."""

    def __init__(self, modules: Mapping[str, Mapping[str, Any]], found: Iterable[str]) -> None:
        self._modules = modules
        self.written: set[str] = set()
        """The names of the globals and attributes that the call may assign, or change in place."""
        self.computed: set[str] = set()
        """The names in `written` whose values the call computes. See `NameUses.computed`."""
        self._reads: set[tuple[str, str]] = set()
        self._attributes: set[str] = set()
        # The modules that the code has as objects.
        self._held: set[str] = set()
        self._seen: dict[int, object] = {}
        self._pending: collections.deque[tuple[object, int, str | None]] = collections.deque()
        # What each method writes, which counts once any code names that method.
        self._written_by_method: dict[str, set[str]] = collections.defaultdict(set)
        # The methods of each class that no code has named yet.
        self._unnamed_methods: dict[type, dict[str, object]] = {}
        # The attributes that are named outside of methods.
        self._entry_attributes: set[str] = set()
        # For each name, the parts of its value that are used. An empty string stands for the whole value.
        self._parts: dict[str, set[str]] = collections.defaultdict(set)
        # The ids of the objects that others refer to, and of those in the closure of a function that may change them.
        self._nested: set[int] = set()
        self._enclosed: set[int] = set()
        self._functions: list[tuple[str, NameUses]] = []
        # The modules whose code looks up globals by computed names.
        self._dynamic: set[str] = set()
        self._add_references(found)
        # The functions that are pickled by value count as one.
        self._sent_arguments = {name for name, parts in self._parts.items() if "" in parts}
        self._sent_callees = set(self._parts)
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
            if module in self._dynamic:
                # Such code mostly chooses a function or a setting. Containers tend to be the program's own records.
                read[module].update(
                    name for name, value in list(variables.items()) if not issubclass(type(value), (dict, list, set))
                )
        for module, name in self._reads:
            read[module].add(name)
        return read

    def used_parts(self, value: object) -> frozenset[str] | None:
        """The attributes of this value that the call reads, or for a dict, its keys as in `name_uses.key_part`. `None`
        if it may read any."""
        names = [name for module, name in self._reads if self._modules[module].get(name) is value]
        parts = {part for name in names for part in self._parts.get(name, [""])}
        if not parts or "" in parts or id(value) in self._nested or ANY_ATTRIBUTE in self._attributes:
            return None
        if type(value) is dict:
            return frozenset(parts) if all(part.startswith("[") for part in parts) else None
        if not all(part.startswith(".") for part in parts) or "__dict__" in self._attributes:
            return None
        attributes = frozenset(part[1:] for part in parts)
        if not issubclass(type(value), type) and attributes <= variables_of(value).keys():
            return attributes
        # A method reads the attributes that it names, unless it passes its object on or belongs to a library.
        cls = value if isinstance(value, type) else type(value)
        is_passed_on = not SELF_NAMES.isdisjoint(self._parts) or self._has_library_base(cls)
        return None if is_passed_on else frozenset(self._attributes)

    def may_fill(self, name: str, value: object) -> bool:
        """True if the call may hand this variable to a function that changes its argument or its closure."""
        if id(value) in self._enclosed:
            return True
        mutators = self._mutators
        if name in self._sent_arguments and not mutators.isdisjoint(self._sent_callees):
            return True
        callers = (uses for _, uses in self._functions if name in uses.accesses)
        return any(not mutators.isdisjoint(uses.globals | uses.attributes) for uses in callers)

    def fills_itself(self, value: object) -> bool:
        """True for a lazy object: a method that the call may run sets attributes by computed names."""
        for base in type(value).__mro__:
            for name, member in list(vars(base).items()) if str(base.__module__) in self._modules else ():
                is_called = name in self._attributes or (name.startswith("__") and name not in _CONSTRUCTORS)
                if is_called and type(member) is types.FunctionType and "__dict__" in uses_of(member.__code__).written:
                    return True
        return False

    @functools.cached_property
    def _mutators(self) -> set[str]:
        """The names of the functions that change an argument, and of their callers."""
        mutators = {name for name, uses in self._functions if uses.changes_argument} | _LIBRARY_MUTATORS
        count = 0
        while count < len(mutators):
            count = len(mutators)
            mutators |= {name for name, uses in self._functions if mutators & (uses.globals | uses.attributes)}
        return mutators

    def _has_library_base(self, cls: type) -> bool:
        modules = (str(base.__module__) for base in cls.__mro__)
        return any(name not in self._modules and name not in _PLAIN_BASE_MODULES for name in modules)

    def _add_access(self, access: str) -> None:
        if match := _ACCESS.fullmatch(access):
            self._parts[match[1]].add(match[2])

    def _add_references(self, found: Iterable[str]) -> None:
        for reference in found:
            if reference.startswith(references.ATTRIBUTE):
                self._attributes.add(reference[1:])
                self._entry_attributes.add(reference[1:])
            elif reference.startswith(references.ACCESS):
                self._add_access(reference[1:])
            elif reference.startswith(references.WRITTEN):
                self.written.add(reference[1:])
            elif (name := reference.removeprefix(references.STRING)) in self._modules:
                self._held.add(name)
            module, _, member = reference.rpartition(".")
            if module in self._modules:
                self._add_access(member)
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
            self._add_named_methods()
            if not self._pending:
                self._add_methods_of_unknown_use()
            if not self._pending:
                break
            while self._pending:
                value, depth, method = self._pending.popleft()
                if depth or method:
                    self._nested.add(id(value))
                if id(value) not in self._seen and depth <= (_DEPTH_MAX if len(self._seen) < _OBJECTS_MAX else 0):
                    self._seen[id(value)] = value
                    self._visit(value, depth, method)
        for method in self._attributes & self._written_by_method.keys():
            self.written |= self._written_by_method[method]

    def _add_named_methods(self) -> None:
        for methods in self._unnamed_methods.values():
            for name in self._attributes & methods.keys():
                self._pending.append((methods.pop(name), 0, name))

    def _add_methods_of_unknown_use(self) -> None:
        """Unless the call itself names a method of a class, a library or the callers of an actor may use any."""
        for cls, methods in self._unnamed_methods.items():
            is_named = any(name in self._entry_attributes and name[:2] != "__" for name in _methods_of(cls))
            if not is_named or self._has_library_base(cls) or ANY_ATTRIBUTE in self._attributes:
                self._pending += ((member, 0, name) for name, member in methods.items())
                methods.clear()

    def _visit(self, value: Any, depth: int, method: str | None) -> None:
        """`method` is the name under which a class has the value."""
        cls, children = type(value), []
        if issubclass(cls, types.ModuleType):
            self._held.update({str(variables_of(value).get("__name__"))} & self._modules.keys())
        elif issubclass(cls, type):
            for base in (it for it in value.__mro__ if str(it.__module__) in self._modules):
                self._read(base.__module__, base.__name__)
                self._nested.update([id(base)] * (base is not value))
                unnamed = self._unnamed_methods.setdefault(value, {})
                for name, member in list(vars(base).items()):
                    if issubclass(type(member), _METHOD_TYPES) and name[:2] != "__" and name not in unnamed:
                        unnamed[name] = member
                    elif name != "__annotate_func__":
                        # That function of Python 3.14 encloses all members of its class, but calls none.
                        self._pending.append((member, 0, name))
        elif cls is types.FunctionType:
            if (module := str(value.__globals__.get("__name__"))) in self._modules:
                self._add_function(value.__code__, module, method)
            if module not in self._modules or uses_of(value.__code__).changes_argument:
                self._enclosed.update(map(id, gc.get_referents(*value.__closure__ or ())))
            children = [*(value.__closure__ or ()), value.__defaults__, value.__kwdefaults__, vars(value)]
        elif cls is not types.FrameType:
            children = [cls, *gc.get_referents(value)[:_CHILDREN_MAX]]
            if callable(value) and "__wrapped__" in variables_of(value):
                # A decorator may return an object in place of a closure.
                self._enclosed.update(map(id, [*children, *variables_of(value).values()]))
        self._pending += ((child, depth + 1, method) for child in children)

    def _add_function(self, code: types.CodeType, module: str, method: str | None) -> None:
        uses = uses_of(code)
        # A library may call any method. Unless code names it, it is not taken to replace what others read.
        is_called = method is None or method.startswith("__")
        (self.written if is_called else self._written_by_method[str(method)]).update(uses.written)
        self.computed.update(uses.computed)
        self._functions.append((code.co_name, uses))
        for access in uses.accesses:
            self._add_access(access)
        if method is None:
            self._entry_attributes |= uses.attributes
        for name in uses.globals if is_called else uses.globals - uses.written:
            self._read(module, name)
        self._attributes |= uses.attributes
        self._dynamic.update([module] * ("globals" in uses.globals))
        self._add_references(references.imports_of(code, self._modules[module].get("__package__") or ""))


def _methods_of(cls: type) -> list[str]:
    members = (item for base in cls.__mro__ for item in list(vars(base).items()))
    return [name for name, member in members if issubclass(type(member), _METHOD_TYPES)]
