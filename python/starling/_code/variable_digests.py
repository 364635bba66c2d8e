"""Compares the value of a module's variable in the client with that in a worker.

The hashes of `variable_states.py` notice a change within one process. A *digest* is equal in all processes that have an
equal value, so it has no addresses, and does not depend on the order of sets and dicts. What cannot be pickled, such as
a lock or a connection, counts only by its class.
"""

from __future__ import annotations

import ast
import collections
import contextlib
import hashlib
import importlib
import marshal
import pickle
import sys
import types
from collections.abc import Collection, Mapping
from typing import Any, Final

from starling._code import variable_states
from starling._code.module_variables import variables_of
from starling._code.variable_states import Path
from starling._protocol.bundle_format import Details
from starling.errors import VersionMismatch

_MISSING: Final = "missing"
_OBJECTS_MAX: Final = 200_000
"""Of a value with more nested objects, a sample counts. Containers of atoms always count in full."""
_SAMPLE_SIZES: Final = (2000, 100, 10, 2)
"""The items of each container that count, in successive attempts. The last attempt takes one, and has no limit."""
_MARSHAL_VERSION: Final = 2
"""Later versions show which objects are shared or interned."""
_DEPTH_MAX: Final = 50
_EMPTY_FACTORIES: Final = (bool, int, float, str, tuple, list, set, dict, collections.Counter, collections.deque)


class _TooLarge(Exception):
    pass


def digest_of(variables: Mapping[str, Any], path: Path, packages: Collection[str]) -> str:
    """The digest of a variable, or of one of its attributes. `packages` has the top-level names of the user's modules.

    As in `variable_states`, the path of a variable does not cover the attributes that have paths of their own.
    """
    name, *attribute = path
    if name not in variables:
        return _MISSING
    value = variables[name]
    if attribute and attribute[0].startswith("["):
        key = ast.literal_eval(attribute[0][1:-1])
        if type(value) is not dict or key not in value:
            return _MISSING
        value = value[key]
    elif attribute:
        attributes = _Digester(packages).attributes_of(value)
        if attribute[0] not in attributes:
            return _MISSING
        value = attributes[attribute[0]]
    for sample_size in (None, *_SAMPLE_SIZES):
        with contextlib.suppress(_TooLarge):
            return _Digester(packages, sample_size).digest(value, has_attributes=bool(attribute))
    return _Digester(packages, 1).digest(value, has_attributes=bool(attribute))


def verify(details: Details) -> None:
    """On a worker: raises unless its modules have the values that a call expects."""
    for expected in details.variables:
        try:
            module = importlib.import_module(expected.module)
        except ImportError:
            # The task reports that, if it needs the module.
            continue
        # Unlike `variables_of`, `vars` reaches the caller's version of a module of which several are in use.
        if digest_of(vars(module), expected.path, details.packages) != expected.digest:
            name = ".".join((expected.module, *expected.path)).replace(".[", "[", 1)
            raise VersionMismatch(
                f"{name} has another value in this worker than in the program, since workers import the module "
                f"themselves: {expected.advice}. Client(send_modules=False) turns this check off"
            )


class _Digester:
    def __init__(self, packages: Collection[str], sample_size: int | None = None) -> None:
        self._packages = packages
        self._sample_size = sample_size
        self._objects = 0
        self._enclosing: set[int] = set()

    def attributes_of(self, value: Any) -> dict[str, Any]:
        """Returns the attributes of one of the user's classes or instances, and nothing for other values."""
        return variable_states.plain_attributes(value) if self._is_users(value) else {}

    def digest(self, value: Any, has_attributes: bool = True) -> str:
        if type(value) in variable_states.ATOMS:
            return _hash(type(value).__name__, hex(value) if type(value) is int else value)
        self._objects += 1
        if self._objects > _OBJECTS_MAX and self._sample_size != 1:
            raise _TooLarge
        if id(value) in self._enclosing or len(self._enclosing) >= _DEPTH_MAX:
            return "nested"
        self._enclosing.add(id(value))
        try:
            is_instance = has_attributes and not issubclass(type(value), type)
            attributes = self.attributes_of(value) if is_instance else {}
            return _hash(_name_of(type(value)), self._contents(value), self._record(attributes))
        finally:
            self._enclosing.remove(id(value))

    def _contents(self, value: Any) -> object:
        cls = type(value)
        if issubclass(cls, type):
            return _name_of(value)
        if issubclass(cls, types.ModuleType):
            return variables_of(value).get("__name__")
        if cls is types.FunctionType:
            return self._function(value)
        if cls is types.CodeType:
            return value.co_code, value.co_names, self.digest(value.co_consts)
        if issubclass(cls, collections.defaultdict):
            return self._default_dict(value)
        if issubclass(cls, dict):
            return self._unordered(list(dict.items(value)))
        if issubclass(cls, (set, frozenset)):
            return self._unordered([(item, None) for item in list(value)])
        if issubclass(cls, (list, tuple)):
            return self._sequence(list(value))
        if issubclass(cls, (int, float, str, bytes)):
            base = next(base for base in (int, float, str, bytes) if issubclass(cls, base))
            return base.__repr__(value)
        return None if self._is_users(value) else self._library_object(value)

    def _default_dict(self, value: collections.defaultdict[Any, Any]) -> object:
        """Reading a missing key adds an item, so items with the default value do not count."""
        factory: Any = value.default_factory
        is_constant = type(factory) is types.FunctionType and not (factory.__code__.co_names or factory.__closure__)
        items = list(dict.items(value))
        if factory is None:
            return self._unordered(items)
        if not is_constant and factory not in _EMPTY_FACTORIES:
            # Calling the factory might have effects, so no item is known to be the program's.
            return None
        default = factory()
        return self._unordered(
            [(key, item) for key, item in items if type(item) is not type(default) or item != default]
        )

    def _function(self, function: types.FunctionType) -> object:
        if not self._is_users_module(function.__module__):
            return _name_of(function)
        cells = []
        for cell in function.__closure__ or ():
            # The cell may be empty.
            with contextlib.suppress(ValueError):
                cells.append(cell.cell_contents)
        return list(map(self.digest, (function.__code__, function.__defaults__, function.__kwdefaults__, cells)))

    def _library_object(self, value: Any) -> object:
        cls = type(value)
        if cls is getattr(sys.modules.get("numpy"), "ndarray", None):
            data = self.digest(value.tolist()) if value.dtype.hasobject else hashlib.blake2b(value.tobytes()).digest()
            return str(value.dtype), value.shape, data
        if cls.__module__.startswith("pandas"):
            pandas = sys.modules["pandas"]
            if issubclass(cls, (pandas.DataFrame, pandas.Series, pandas.Index)):
                return self._pandas_object(value, pandas)
        if cls is bytearray or cls.__module__.partition(".")[0] in variable_states.VALUE_MODULES:
            return repr(value)
        try:
            # A client of a service may be reducible, and have a lock or a socket deeper within.
            pickle.dumps(value)
            reduced = value.__reduce_ex__(4)
        except Exception:
            return None
        if isinstance(reduced, str):
            return reduced
        # The later parts are iterators over the items of a container.
        return list(map(self.digest, [*reduced[:3], *(list(items or ()) for items in reduced[3:5])]))

    def _pandas_object(self, value: Any, pandas: types.ModuleType) -> object:
        """The pickle of a frame also shows how it was built."""
        if isinstance(value, pandas.DataFrame):
            parts = [value.index, value.columns, *(column.array for _, column in value.items())]
        elif isinstance(value, pandas.Series):
            parts = [value.index, value.array]
        else:
            parts = [value]
        digests = []
        for part in parts:
            levels = map(part.get_level_values, range(part.nlevels)) if isinstance(part, pandas.Index) else [part]
            digests += [self._column(pandas.Series(level, copy=False), pandas) for level in levels]
        return digests

    def _column(self, column: Any, pandas: types.ModuleType) -> object:
        # pandas would hash other objects than strings by their text, which may have an address.
        if column.dtype != object:
            # An extension type may have values that cannot be hashed.
            with contextlib.suppress(TypeError, ValueError, NotImplementedError):
                hashes = pandas.util.hash_pandas_object(column, index=False).to_numpy()
                return str(column.dtype), hashlib.blake2b(hashes.tobytes()).digest()
        return self._sequence(column.tolist())

    def _sequence(self, items: list[Any]) -> object:
        if variable_states.ATOMS.issuperset(map(type, items)):
            return hashlib.blake2b(marshal.dumps(items, _MARSHAL_VERSION)).digest()
        if self._sample_size is None and len(items) > _OBJECTS_MAX:
            raise _TooLarge
        return len(items), list(map(self.digest, items[: self._sample_size]))

    def _unordered(self, items: list[tuple[Any, Any]]) -> object:
        """For pairs of a key and a value. Their order, and so their sample, depends only on the keys."""
        keys = [self._sort_key(key) for key, _ in items]
        order = sorted(range(len(items)), key=keys.__getitem__)
        if len(set(keys)) < len(keys):
            # Keys that count only by their class give no order.
            return sorted(key + self.digest(item[1]).encode() for key, item in zip(keys, items, strict=True))
        return self._sequence(sorted(keys)), self._sequence([items[index][1] for index in order])

    def _sort_key(self, key: Any) -> bytes:
        if variable_states.ATOMS.issuperset(map(type, key if type(key) is tuple else [key])):
            return marshal.dumps(key, _MARSHAL_VERSION)
        return self.digest(key).encode()

    def _record(self, attributes: dict[str, Any]) -> list[str]:
        return sorted(self.digest(name) + self.digest(value) for name, value in attributes.items())

    def _is_users(self, value: Any) -> bool:
        cls = value if issubclass(type(value), type) else type(value)
        return cls.__module__ in variable_states.RECORD_MODULES or self._is_users_module(cls.__module__)

    def _is_users_module(self, name: object) -> bool:
        return _module_name(name) == "__main__" or str(name).partition(".")[0] in self._packages


def _name_of(member: Any) -> tuple[str, str]:
    return _module_name(member.__module__), member.__qualname__


def _module_name(name: object) -> str:
    """The processes of a local cluster import the script under another name."""
    return "__main__" if name == "__mp_main__" else str(name)


def _hash(*parts: object) -> str:
    return hashlib.blake2b(ascii(parts).encode(), digest_size=16).hexdigest()
