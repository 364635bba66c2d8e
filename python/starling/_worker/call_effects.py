"""What a call of `Client.run` can change in its process, judged by its bytecode and the objects that it reaches."""

from __future__ import annotations

import dis
import functools
import pathlib
import types
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from starling._core.task_context import get_worker
from starling.plugins._file_hooks import without_hook

_FILE_MODULES: Final = frozenset({
    "builtins", "contextlib", "datetime", "errno", "fnmatch", "genericpath", "glob", "io", "_io", "os", "pathlib",
    "posix", "posixpath", "shutil", "stat", "tempfile", "time",
})  # fmt: skip
_STATE_NAMES: Final = frozenset({
    "__import__", "chdir", "chroot", "delattr", "dup2", "environ", "environb", "eval", "exec", "fchdir", "getattr",
    "globals", "nice", "putenv", "redirect_stderr", "redirect_stdout", "register_archive_format", "register_at_fork",
    "register_unpack_format", "sched_setaffinity", "setattr", "setgid", "setpriority", "setuid", "sys", "tzset",
    "umask", "unsetenv", "vars",
})  # fmt: skip
"""The members of those modules, and the built-in functions, through which a call could change its process."""
_MUTATING_METHODS: Final = frozenset({"add", "append", "extend", "insert", "setattr", "setdefault", "update"})
_SHARED_STORES: Final = frozenset({"DELETE_ATTR", "DELETE_GLOBAL", "STORE_ATTR", "STORE_GLOBAL"})
_OPERANDS_OF_STORES: Final = {"STORE_GLOBAL": 1, "STORE_ATTR": 2, "STORE_SUBSCR": 3}
"""The number of instructions before each of these at which a simple assignment loads its value."""
_PLAIN_TYPES: Final = (type(None), bool, int, float, str, bytes, pathlib.PurePath)
_PLAIN_WORKER_ATTRIBUTES: Final = frozenset({"address", "id", "local_directory", "name", "nthreads"})


def unwrap(function: Any) -> tuple[Any, list[Any]]:
    """The function within partial calls and `dask_worker`'s wrapper, and the arguments that those add."""
    arguments: list[Any] = []
    while isinstance(function, functools.partial):
        if getattr(function.func, "__name__", None) == "_with_worker":
            function = function.args[0]
        else:
            arguments += [*function.args, *function.keywords.values()]
            function = function.func
    return function, arguments


def only_uses_files(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    """True if the call certainly changes nothing in its process: it reaches only plain data and the standard library's
    functions for files."""
    function, bound = unwrap(function)
    seen: set[int] = set()
    return _is_harmless(function, seen) and all(_is_plain_copy(each) for each in (*bound, *args, *kwargs.values()))


def has_assignments(function: Callable[..., Any]) -> bool:
    """True if the function's own code assigns to, or adds to, anything but its local variables."""
    for instruction in _own_instructions(function):
        if instruction.opname in _SHARED_STORES or instruction.opname == "STORE_SUBSCR":
            return True
        if instruction.opcode in dis.hasname and instruction.argval in _MUTATING_METHODS:
            return True
    return False


def stores_values(function: Callable[..., Any]) -> bool:
    """Like :func:`has_assignments`, but deleting something or setting it to `None` does not count."""
    instructions = _own_instructions(function)
    for index, instruction in enumerate(instructions):
        if instruction.opcode in dis.hasname and instruction.argval in _MUTATING_METHODS:
            return True
        if instruction.opname in _OPERANDS_OF_STORES:
            value = instructions[index - _OPERANDS_OF_STORES[instruction.opname]]
            if value.opname != "LOAD_CONST" or value.argval is not None:
                return True
    return False


def is_constant_result(function: Callable[..., Any], result: object) -> bool:
    """True if the result may only report success, as `True` or `"ok"` does."""
    constants = [each.argval for each in _own_instructions(function) if each.opcode in dis.hasconst]
    members = list(result.values()) if isinstance(result, dict) and result else [result]
    return all(isinstance(member, bool) or any(member is each for each in constants) for member in members)


def _own_instructions(function: Callable[..., Any]) -> list[dis.Instruction]:
    code = getattr(unwrap(function)[0], "__code__", None)
    return list(_instructions(code)) if isinstance(code, types.CodeType) else []


def _is_plain_copy(value: object) -> bool:
    """For an argument, which the call has to itself."""
    if type(value) in (list, tuple, set):
        return all(map(_is_plain_copy, value))  # type: ignore[call-overload]
    return isinstance(value, _PLAIN_TYPES)


def _is_harmless(value: Any, seen: set[int]) -> bool:
    if isinstance(value, _PLAIN_TYPES) or id(value) in seen:
        return True
    seen.add(id(value))
    value = without_hook(value)
    if type(value) in (tuple, frozenset):
        return all(_is_harmless(each, seen) for each in value)
    if isinstance(value, types.ModuleType):
        return _is_file_module(value.__name__)
    if isinstance(value, types.MethodType):
        return isinstance(value.__self__, pathlib.PurePath)
    if not isinstance(value, (type, types.FunctionType, types.BuiltinFunctionType)):
        return False
    if _is_file_module(value.__module__):
        return value.__name__ not in _STATE_NAMES
    return isinstance(value, types.FunctionType) and _has_harmless_code(value, seen)


def _has_harmless_code(function: types.FunctionType, seen: set[int]) -> bool:
    reached = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
    try:
        reached += [cell.cell_contents for cell in function.__closure__ or ()]
    except ValueError:
        return False
    takes_worker = "dask_worker" in function.__code__.co_varnames
    for instruction in _instructions(function.__code__):
        operation, name = instruction.opname, instruction.argval
        if operation in _SHARED_STORES or (operation == "STORE_DEREF" and name in function.__code__.co_freevars):
            return False
        if instruction.opcode not in dis.hasname:
            continue
        if name in _STATE_NAMES or name.startswith("__") or (operation == "IMPORT_NAME" and not _is_file_module(name)):
            return False
        if operation == "LOAD_GLOBAL" and name in function.__globals__:
            reached.append(function.__globals__[name])
        elif takes_worker and name not in _PLAIN_WORKER_ATTRIBUTES and name in dir(get_worker()):
            return False
    return all(_is_harmless(each, seen) for each in reached)


def _is_file_module(name: object) -> bool:
    return str(name).partition(".")[0] in _FILE_MODULES


def _instructions(code: types.CodeType) -> Iterator[dis.Instruction]:
    """Yields the instructions of the code, including those of nested functions and comprehensions."""
    yield from dis.get_instructions(code)
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from _instructions(constant)
