"""Finds where a module of the client differs from what a worker gets by importing its source. Runs none of its code."""

from __future__ import annotations

import ast
import collections
import contextlib
import dis
import marshal
import os
import sys
import types
from collections.abc import Iterable, Iterator, Mapping, Set
from pathlib import Path
from typing import Any, Final, NamedTuple

from starling._code.module_variables import variables_of
from starling._code.name_uses import nested_code

_BYTECODE_HEADER_BYTES: Final = 16
_ASSIGN_ANY_NAME: Final = frozenset(("exec", "globals", "locals", "setattr", "vars"))
_STORES: Final = ("STORE_NAME", "DELETE_NAME", "STORE_GLOBAL", "DELETE_GLOBAL")
_STORE_GLOBAL: Final = dis.opmap["STORE_GLOBAL"]
_DEFINITIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


def parse(text: str) -> ast.Module:
    """The tree of a module, which is empty if the text is not valid."""
    try:
        return ast.parse(text)
    except (SyntaxError, ValueError):
        return ast.Module([], [])


def code_of_functions(module: object) -> list[types.CodeType]:
    """The code of a module's functions, and of the methods of its classes."""
    members = list(variables_of(module).values())
    members += [member for kind in members if issubclass(type(kind), type) for member in list(vars(kind).values())]
    return [member.__code__ for member in members if type(member) is types.FunctionType]


def lacks_functions(code: types.CodeType, functions: Iterable[types.CodeType]) -> bool:
    """True if one of these functions is not in the code of a module."""
    return not set(map(_behavior, functions)) <= set(map(_behavior, nested_code(code)))


def _behavior(code: types.CodeType) -> tuple[object, ...]:
    """What a function does, regardless of its position in the file."""
    return code.co_code, code.co_names, tuple(it for it in code.co_consts if not isinstance(it, types.CodeType))


def differs_from_bytecode(code: types.CodeType, cached: str | None, read_at: float) -> bool:
    """True if the `.pyc` file shows that the import ran other code than that of the source, as read at this time."""
    with contextlib.suppress(OSError, EOFError, ValueError, TypeError):
        # An import replaces an outdated file, if it can. A later one is from another process, or from this source.
        is_current = cached and not sys.dont_write_bytecode and os.access(os.path.dirname(cached), os.W_OK)
        if cached and is_current and os.path.getmtime(cached) <= read_at:
            return bool(marshal.loads(Path(cached).read_bytes()[_BYTECODE_HEADER_BYTES:]) != code)
    return False


def constants_of(tree: ast.Module, code: types.CodeType) -> dict[str, object]:
    """The variables that the import of a module leaves at an immutable literal, other than counters and caches."""
    has_star = any(type(node) is ast.alias and node.name == "*" for node in _import_time_nodes(tree))
    if has_star or any(_ASSIGN_ANY_NAME.intersection(each.co_names) for each in nested_code(code)):
        return {}
    stores = collections.Counter(step.argval for step in dis.get_instructions(code) if step.opname in _STORES)
    called = _used_names(_import_time_nodes(tree))
    with_setter, computed = set(), set()
    for function in list(nested_code(code))[1:]:
        if _STORE_GLOBAL in function.co_code[::2]:
            stored, loaded = _operands(function, "STORE_GLOBAL"), _operands(function, "LOAD_GLOBAL")
            with_setter |= stored
            computed |= stored if function.co_name in called else stored & loaded
    constants: dict[str, object] = {}
    for node in tree.body:
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
            with contextlib.suppress(ValueError, TypeError):
                hash(value := ast.literal_eval(node.value))
                targets = node.targets if isinstance(node, ast.Assign) else [node.target]
                names = {it.id for it in targets if isinstance(it, ast.Name) and stores[it.id] == 1} - computed
                constants |= dict.fromkeys(names - with_setter if value is None else names, value)
    return constants


def _operands(code: types.CodeType, instruction: str) -> set[str]:
    return {step.argval for step in dis.get_instructions(code) if step.opname == instruction}


def changed_constants(constants: dict[str, object], variables: dict[str, Any]) -> list[str]:
    """The constants that have another value among a module's variables, or none."""

    def is_same(found: object, literal: object) -> bool:
        return type(found) is type(literal) and repr(found) == repr(literal)

    return [name for name, literal in constants.items() if not is_same(variables.get(name, is_same), literal)]


class ModuleChanges(NamedTuple):
    """The variables of a module that edits affect. It may name too many, since attributes are matched by name alone."""

    values: Set[str] = frozenset()
    """Importing the module again gives them other values."""
    calls: Set[str] = frozenset()
    """Calling them may give other results. A reload has this effect also on the old functions."""
    is_replaced: bool = False
    """True if the new version is another module object, so that the old one and its functions remain as they were."""


def changes_of(old: ast.Module, new: ast.Module, package: str, imported: Mapping[str, ModuleChanges]) -> ModuleChanges:
    """What differs between two imports of a module, given the changes of the modules that it imports."""
    values, calls = _edited_names(old, new), set[str]()
    for node in _import_time_nodes(new):
        if isinstance(node, ast.Import | ast.ImportFrom):
            taken = _changes_by_import(node, package, imported)
            values |= taken.values
            calls |= taken.calls
    # A dot marks an attribute.
    foreign_values = {f".{name}" for each in imported.values() for name in each.values}
    foreign_calls = {f".{name}" for each in imported.values() for name in each.calls}
    count = -1
    while count != (count := len(values) + len(calls)):
        for statement in new.body:
            nodes = list(_import_time_nodes(statement))
            used, makes_call = _used_names(nodes), any(isinstance(node, ast.Call) for node in nodes)
            if used & (values | foreign_values) or (makes_call and used & (calls | foreign_calls)):
                values |= _bound_names(statement)
            elif _used_names(ast.walk(statement)) & (values | foreign_values | calls | foreign_calls):
                calls |= _bound_names(statement)
    return ModuleChanges(values, calls)


def _edited_names(old: ast.Module, new: ast.Module) -> set[str]:
    """The variables of the old version whose statements differ in the new one."""
    before, after = ({ast.dump(node): node for node in tree.body} for tree in (old, new))
    edited = (node for dump, node in (before | after).items() if dump not in before or dump not in after)
    return set[str]().union(*map(_bound_names, edited)) & set[str]().union(*map(_bound_names, old.body))


def _changes_by_import(
    node: ast.Import | ast.ImportFrom, package: str, imported: Mapping[str, ModuleChanges]
) -> ModuleChanges:
    """The changed variables that an import statement binds."""
    base = ""
    if isinstance(node, ast.ImportFrom):
        start = package.rsplit(".", node.level - 1)[0] if node.level else ""
        base = ".".join(filter(None, (start, node.module)))
    theirs = imported.get(base, ModuleChanges())
    if node.names[0].name == "*":
        return theirs
    values, calls = set(), set()
    for alias in node.names:
        if alias.name in theirs.values or imported.get(f"{base}.{alias.name}".lstrip("."), ModuleChanges()).is_replaced:
            values.add(alias.asname or alias.name)
        elif alias.name in theirs.calls:
            calls.add(alias.asname or alias.name)
    return ModuleChanges(values, calls)


def _import_time_nodes(node: ast.AST) -> Iterator[ast.AST]:
    """The node and those in it, without annotations, the bodies of functions, and the block of a script."""
    yield node
    is_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda)
    is_skipped = is_function or (isinstance(node, ast.If) and ast.unparse(node.test) == "__name__ == '__main__'")
    for field, value in ast.iter_fields(node):
        if field not in ("annotation", "returns") and not (is_skipped and field == "body"):
            for child in value if isinstance(value, list) else [value]:
                if isinstance(child, ast.AST):
                    yield from _import_time_nodes(child)


def _used_names(nodes: Iterable[ast.AST]) -> set[str]:
    loads = (it for it in nodes if isinstance(it, ast.Name | ast.Attribute) and isinstance(it.ctx, ast.Load))
    return {node.id if isinstance(node, ast.Name) else f".{node.attr}" for node in loads}


def _bound_names(statement: ast.stmt) -> set[str]:
    """The variables that a statement assigns, or whose items, attributes or methods it may change them by."""
    if isinstance(statement, _DEFINITIONS):
        return {statement.name}
    names = set()
    for node in _import_time_nodes(statement):
        if isinstance(node, ast.alias):
            names.add(node.asname or node.name)
        elif isinstance(node, _DEFINITIONS):
            names.add(node.name)
        elif isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Load):
            names.add(node.id)
        elif isinstance(node, ast.Subscript | ast.Attribute) and isinstance(node.value, ast.Name):
            is_changed = not isinstance(node.ctx, ast.Load) or isinstance(statement, ast.Expr)
            names |= {node.value.id} if is_changed else set()
    return names
