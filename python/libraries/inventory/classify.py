"""Finds Starling's support for each public name, member and parameter of Dask.

The code shows that an entry works if the stand-in has the name or member, or if the function has the parameter and
reads it. It shows that an entry is refused if asking for it gives advice. Any other entry needs a row in `table`.
"""

from __future__ import annotations

import ast
import contextlib
import fnmatch
import functools
import inspect
import pkgutil
import textwrap
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from inventory import dask_api, table
from starling import _distributed
from starling._distributed import refused
from starling._distributed.names import NAMES
from starling._settings.support import Support, warns, works

_PRESENT: Final = works("")
_Pairs = set[tuple[Any, Any]]


class Entry(NamedTuple):
    """A name such as `distributed.wait`, a member such as `Client.map`, or a parameter such as `Client.map(key=)`."""

    name: str
    support: Support | None
    """`None` if it is unclassified."""
    row: str | None = None
    """The pattern of the row of the table that applies."""
    is_missing: bool = False
    """True if asking for it raises an error with advice."""


@functools.cache
def entries() -> list[Entry]:
    """All entries of the installed packages."""
    found: list[Entry] = []
    compared: _Pairs = set()
    for module in dask_api.module_names():
        try:
            names = dask_api.names_of(module)
        except ImportError:
            # It needs a package that is not installed, such as Bokeh or CuPy.
            names = {"*": None}
        for name, theirs in names.items():
            if (path := f"{module}.{name}") not in NAMES:
                found.append(_missing(path, refused.advice_for(module, name)))
                continue
            found.append(_entry(path, _PRESENT))
            ours = _distributed.resolve(path)
            if callable(theirs) and theirs is not ours and _is_new(compared, theirs, ours):
                found += _compare(table.title_of(path), theirs, ours, compared)
    return found


def _is_new(compared: _Pairs, theirs: Any, ours: Any) -> bool:
    """False for a pair that was compared under another name, or in another class that inherits it."""
    is_new = (theirs, ours) not in compared
    compared.add((theirs, ours))
    return is_new


def _compare(title: str, theirs: Any, ours: Any, compared: _Pairs) -> Iterator[Entry]:
    yield from _parameters(title, theirs, ours)
    if not (inspect.isclass(theirs) and inspect.isclass(ours)):
        return
    for member in dask_api.members_of(theirs):
        name = f"{title}.{member}"
        if not _has_member(ours, member):
            yield _missing(name, _advice_of_instance(ours, member))
            continue
        yield _entry(name, _PRESENT)
        their_method, our_method = getattr(theirs, member, None), getattr(ours, member, None)
        if inspect.isroutine(their_method) and our_method and _is_new(compared, their_method, our_method):
            yield from _parameters(name, their_method, our_method)


def _parameters(title: str, theirs: Any, ours: Any) -> Iterator[Entry]:
    if not (inspect.isroutine(theirs) or inspect.isclass(theirs)):
        return
    functions = _constructors(ours) if inspect.isclass(ours) else [ours]
    receivers = [each for pattern, names in table.RECEIVERS.items() if _matches(title, pattern) for each in names]
    for parameter in dask_api.parameters_of(theirs):
        name = f"{title}({parameter}=)"
        if (owner := next((each for each in functions if parameter in _signature(each)), None)) is not None:
            yield _entry(name, _PRESENT if _is_used(owner, parameter) else None)
        elif functions and _takes_keywords(functions[0]):
            yield _entry(name, next(filter(None, (_received(each, parameter) for each in receivers)), None))
        else:
            # No row can make up for a `TypeError`, unless programs never pass the keyword.
            is_excused = any(_matches(name, pattern) for pattern in table.NEVER_PASSED)
            yield _entry(name, None) if is_excused else Entry(name, None)


def _received(receiver: str, parameter: str) -> Support | None:
    """The support that a table of the package states, or that a function which gets the keywords shows."""
    target = pkgutil.resolve_name(receiver)
    if isinstance(target, dict):
        return target.get(parameter)
    if isinstance(target, tuple):
        return _PRESENT if parameter in target else None
    functions = _constructors(target) if inspect.isclass(target) else [target]
    is_used = any(parameter in _signature(function) and _is_used(function, parameter) for function in functions)
    return _PRESENT if is_used else None


def _entry(name: str, support: Support | None) -> Entry:
    for pattern, row in table.ROWS.items():
        if _matches(name, pattern):
            return Entry(name, row, pattern)
    return Entry(name, support)


def _matches(name: str, pattern: str) -> bool:
    return any(fnmatch.fnmatchcase(name, each) for each in table.expand(pattern))


def _missing(name: str, advice: str | None) -> Entry:
    return Entry(name, warns(advice), is_missing=True) if advice else _entry(name, None)


def _advice_of_instance(cls: type, member: str) -> str | None:
    """The advice that an instance gives for a member that it lacks."""
    with contextlib.suppress(TypeError):
        try:
            getattr((BaseException if issubclass(cls, BaseException) else object).__new__(cls), member)
        except AttributeError as error:
            return str(error).partition(f".{member}: ")[2]
    return None


def _has_member(cls: type, member: str) -> bool:
    """True if the class has the member, declares it, or assigns it to its instances."""
    return hasattr(cls, member) or any(
        member in vars(base).get("__annotations__", ()) or member in _assigned_attributes(base)
        for base in cls.__mro__
        if base.__module__.startswith("starling")
    )


def _assigned_attributes(cls: type) -> set[str]:
    constructor = vars(cls).get("__init__")
    if not _has_source(constructor):
        return set()
    nodes = (node for node in ast.walk(_tree(constructor)) if isinstance(node, ast.Attribute))
    return {node.attr for node in nodes if isinstance(node.ctx, ast.Store) and ast.unparse(node.value) == "self"}


def _constructors(cls: type) -> list[Any]:
    """The class's `__init__`, and those of its bases as far as it passes keywords on."""
    functions = []
    for base in cls.__mro__:
        if inspect.isfunction(function := vars(base).get("__init__")):
            functions.append(function)
            if not _takes_keywords(function):
                break
    return functions


def _signature(function: Any) -> dict[str, inspect.Parameter]:
    try:
        return dict(inspect.signature(function).parameters)
    except (TypeError, ValueError):
        return {}


def _takes_keywords(function: Any) -> bool:
    return any(parameter.kind is parameter.VAR_KEYWORD for parameter in _signature(function).values())


def _is_used(function: Any, parameter: str) -> bool:
    """False if the function is one of ours, and does not read the parameter."""
    if not _has_source(function):
        return True
    definition = _tree(function).body[0]
    assert isinstance(definition, (ast.FunctionDef, ast.AsyncFunctionDef))
    names = {node.id for statement in definition.body for node in ast.walk(statement) if isinstance(node, ast.Name)}
    return parameter in names or "locals" in names


def _has_source(function: Any) -> bool:
    """True for a function of the package, unless it is generated, as the constructor of a data class is."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    return code is not None and code.co_filename.endswith(".py") and function.__module__.startswith("starling")


@functools.cache
def _tree(definition: Any) -> ast.Module:
    return ast.parse(textwrap.dedent(inspect.getsource(definition)))
