"""Finds the modules that pickles and code objects refer to, without running any of their code."""

from __future__ import annotations

import contextlib
import dis
import functools
import io
import itertools
import pickle
import re
import types
from collections.abc import Iterable, Iterator
from typing import Any, Final

from starling._code.name_uses import nested_code, uses_of
from starling._protocol.wire import Buffer

DYNAMIC: Final = "<dynamic>"
"""Among references: the code imports modules by computed names."""
STRING: Final = "'"
ATTRIBUTE: Final = "."
WRITTEN: Final = "="
ACCESS: Final = "["
_IMPORT_FUNCTIONS: Final = ("import_module", "__import__")
_IMPORT_NAME: Final = dis.opmap["IMPORT_NAME"]
_PICKLE_START: Final = b"\x80\x05"
_NESTED_PICKLE: Final = re.compile(rb"\x80[\x04\x05]\x95.{4}\0{4}", re.DOTALL)
"""Matches the protocol and the first frame header of a pickle that is a bytes object in another."""


class Scanner:
    """Searches pickles for some top-level modules and their submodules.

    A reference is the name of a module, or of a member of one, or `package.*`. After a prefix, it is a `STRING` that a
    dynamic import may use, or an `ATTRIBUTE` that a function in the pickle reads, or a name that is `WRITTEN` there,
    or one of the function's `NameUses.accesses`.
    """

    def __init__(self, top_level_names: Iterable[str]) -> None:
        names = b"|".join(re.escape(name.encode()) for name in sorted({*top_level_names, *_IMPORT_FUNCTIONS}))
        # A short string is the opcode 0x8c, its length and its UTF-8. 0x94 memoizes it.
        self._string = re.compile(rb"\x8c.((?:%b)(?:\.[\w.\x80-\xff]+?)?)\x94" % names, re.DOTALL)
        self._member = re.compile(self._string.pattern + rb"(?:\x8c.([\w.]+)\x94)?", re.DOTALL)

    def may_refer(self, pickled: Buffer) -> bool:
        """False if the pickle certainly has no reference. This is quick."""
        return self._string.search(pickled) is not None

    def outline(self, pieces: Iterable[Buffer]) -> frozenset[tuple[bytes, bytes]]:
        """The names of the modules in a serialized value, each with the string that follows it. This is quick, and
        values with the same outline mostly have the same references."""
        names: list[tuple[bytes, bytes]] = []
        for piece in pieces:
            if piece[:2] == _PICKLE_START:
                names += self._member.findall(piece)
        return frozenset(names)

    def scan(self, pieces: Iterable[Buffer]) -> set[str]:
        """The references of a serialized value, including those of the pickles in it."""
        found: set[str] = set()
        for piece in pieces:
            if piece[:2] == _PICKLE_START and (strings := self._string.findall(piece)):
                names = {name.decode(errors="replace") for name in set(strings)}
                found |= {STRING + name for name in names}
                file = io.BytesIO(piece)
                for start in [0, *(nested.start() for nested in _NESTED_PICKLE.finditer(piece, 1))]:
                    file.seek(start)
                    # The bytes may only start as a pickle does.
                    with contextlib.suppress(Exception):
                        _Recorder(file, found).load()
        return found


class _StubType(type):
    """Accepts whatever a pickle may do with a class, a function or an instance."""

    def __call__(cls, *args: Any, **kwargs: Any) -> Any:
        return cls

    __setitem__ = __setstate__ = append = extend = add = __call__


class _Stub(metaclass=_StubType):
    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        return cls


class _Recorder(pickle.Unpickler):
    """Loads a pickle with stubs for all its objects, except for code. A string that merely equals the name of a module
    is no reference."""

    def __init__(self, file: io.BytesIO, found: set[str]) -> None:
        super().__init__(file, buffers=itertools.repeat(b""))
        self._found = found

    def find_class(self, module: str, name: str) -> Any:
        self._found.add(DYNAMIC if name in _IMPORT_FUNCTIONS else f"{module}.{name.partition('.')[0]}")
        if (module, name) == ("builtins", "getattr"):
            return functools.partial(_record_attribute, self._found)
        if "." in name:
            _record_attribute(self._found, None, name.rpartition(".")[2])
        if not module.startswith(("cloudpickle.", "starling._pickles")):
            return _Stub
        if name == "_builtin_type":
            return lambda kind: types.CodeType if kind == "CodeType" else _Stub
        if name == "_code":
            return lambda make, args, filename: make(*args)
        if name == "_make_function":
            return functools.partial(_record_function, self._found)
        return functools.partial(_record_module, self._found) if name == "subimport" else _Stub


def _record_function(found: set[str], code: types.CodeType, variables: dict[str, Any], *_: Any) -> Any:
    found |= _function_imports(code, variables.get("__package__") or "")
    uses = uses_of(code)
    found.update((ATTRIBUTE + name for name in uses.attributes), (WRITTEN + name for name in uses.written))
    found.update(ACCESS + access for access in uses.accesses)
    return _Stub


def _record_attribute(found: set[str], _: object, name: object) -> Any:
    """A bound method is pickled as a call of `getattr`."""
    found.add(f"{ATTRIBUTE}{name}")
    return _Stub


def _record_module(found: set[str], name: str) -> Any:
    found.add(name)
    return _Stub


def imports_of(code: types.CodeType, package: str) -> frozenset[str]:
    """The references of the imports in this code, at any depth. Relative imports start at `package`."""
    found: set[str] = set()
    for each in nested_code(code):
        if _IMPORT_NAME in each.co_code[::2]:
            found.update(import_statements(each, package))
        if any(name in each.co_names for name in _IMPORT_FUNCTIONS):
            found.add(DYNAMIC)
    if DYNAMIC in found:
        constants = (constant for each in nested_code(code) for constant in each.co_consts)
        items = (item for it in constants for item in (it if isinstance(it, tuple | frozenset) else [it]))
        found.update(STRING + text for text in items if isinstance(text, str))
        # The name is often made from `__name__`.
        found.add(f"{package}.*")
    return frozenset(found)


_function_imports: Final = functools.lru_cache(256)(imports_of)


def import_statements(code: types.CodeType, package: str) -> Iterator[str]:
    """The references of the imports in this code, without those in its functions and classes."""
    steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    for level, members, step in zip(steps, steps[1:], steps[2:], strict=False):
        if step.opcode == _IMPORT_NAME:
            base = package.rsplit(".", level.argval - 1)[0] if level.argval else ""
            yield (name := ".".join(filter(None, (base, step.argval))))
            yield from (f"{name}.{member}" for member in members.argval or ())
