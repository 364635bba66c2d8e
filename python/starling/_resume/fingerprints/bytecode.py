"""Hashes a code object by what it does, without its file name and line numbers."""

from __future__ import annotations

import dis
import functools
import marshal
import types
from typing import Any, Final, NamedTuple

from starling._resume.journal.records import digest

MARSHAL_VERSION: Final = 2
"""The version of `marshal` for all that is hashed. The output of later versions depends on reference counts."""
_LOCATION_VARIABLES: Final = frozenset(("__file__", "__name__"))
"""The global variables that say where a program is and how it was started. Their values are not hashed."""


class InspectedCode(NamedTuple):
    """What a code object and the code that is nested in it contain."""

    hash: bytes
    global_names: tuple[str, ...]
    """The global variables that the code may read, sorted."""
    strings: tuple[str, ...]
    """The string constants, some of which may be paths."""


@functools.lru_cache(1024)
def inspect_code(code: types.CodeType) -> InspectedCode:
    global_names: set[str] = set()
    strings: list[str] = []
    constants = _normalize_constant(code.co_consts, global_names, strings)
    for instruction in dis.get_instructions(code):
        if instruction.opname in ("LOAD_GLOBAL", "LOAD_NAME"):
            global_names.add(instruction.argval)

    # Python 3.10 has no exception table.
    exception_table = getattr(code, "co_exceptiontable", b"")
    signature = (code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags)
    names = (code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars)
    behavior = (code.co_code, exception_table, repr(constants), signature, names)
    return InspectedCode(
        hash=digest(marshal.dumps(behavior, MARSHAL_VERSION)),
        global_names=tuple(sorted(global_names - _LOCATION_VARIABLES)),
        strings=tuple(strings),
    )


def _normalize_constant(constant: Any, global_names: set[str], strings: list[str]) -> Any:
    """Returns a value whose `repr` is the same in each run. Adds the constant's global names and strings."""
    if isinstance(constant, types.CodeType):
        nested = inspect_code(constant)
        global_names.update(nested.global_names)
        strings.extend(nested.strings)
        return (..., nested.hash)
    if isinstance(constant, frozenset):
        # The order of a set depends on the hash seed.
        members = [repr(_normalize_constant(member, global_names, strings)) for member in constant]
        return (..., sorted(members))
    if isinstance(constant, tuple):
        return tuple(_normalize_constant(item, global_names, strings) for item in constant)
    if isinstance(constant, str):
        strings.append(constant)
    return constant
