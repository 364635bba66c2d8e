"""Checks that the portable functions of one release of the package find what they need in another release.

    portable_pickles.py dump FILE     pickles every portable function of the package on `PYTHONPATH`
    portable_pickles.py check FILE    loads them, and prints a line for each thing that this package lacks

A pickle names the functions, classes and modules that the code has as globals, so loading it checks those. Attributes
and local imports are looked up only when their line runs, so `check` finds them in the bytecode.
"""

import builtins
import dis
import functools
import gc
import importlib
import pickle
import re
import sys
import types
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import starling
from starling._protocol.portable_functions import PortableFunction

DECORATOR = re.compile(r"^\s*@PortableFunction\b", re.MULTILINE)
UNKNOWN = object()
"""Stands for a value that is known only when the function runs."""


def pickle_portable_functions() -> dict[str, bytes]:
    """Returns the pickle of every portable function of the package, by `module:qualified name`."""
    package = Path(starling.__file__).parent
    decorator_count = 0
    for path in sorted(package.rglob("*.py")):
        source = path.read_text()
        if "PortableFunction" in source:
            decorator_count += len(DECORATOR.findall(source))
            parts = path.relative_to(package.parent).with_suffix("").parts
            importlib.import_module(".".join(parts).removesuffix(".__init__"))
    # The garbage collector also knows those that are in a table or a class, and not a global of a module.
    functions = [value for value in gc.get_objects() if type(value) is PortableFunction]
    pickles = {}
    for function in functions:
        pickles[f"{function.__module__}:{function._function.__qualname__}"] = pickle.dumps(function)
    assert len(pickles) >= decorator_count > 0, f"found {len(pickles)} of {decorator_count} portable functions"
    return pickles


def find_problems(pickled: bytes) -> list[str]:
    """Returns what the pickled function, or any function that travels with it, would not find in this process."""
    try:
        loaded = pickle.loads(pickled)
    except (AttributeError, ImportError) as error:
        return [f"cannot be loaded: {error}"]
    problems = []
    for function in find_functions_sent_by_value(loaded, seen=set()):
        problems += CodeChecker(function.__globals__, variables={}).check(function.__code__)
    return problems


def find_functions_sent_by_value(value: object, seen: set[int]) -> Iterator[types.FunctionType]:
    if id(value) in seen:
        return
    seen.add(id(value))
    children: list[object] = []
    if isinstance(value, types.FunctionType):
        # A function that was pickled by its name has the globals of its module here. Any other has a copy of its own.
        module = sys.modules.get(value.__globals__.get("__name__", ""))
        if module is None or value.__globals__ is not vars(module):
            yield value
            children = [child for name, child in value.__globals__.items() if name != "__builtins__"]
    elif isinstance(value, dict):
        children = list(value.values())
    elif isinstance(value, (list, tuple, set, frozenset)):
        children = list(value)
    elif isinstance(value, functools.partial):
        children = [value.func, value.args, value.keywords]
    for child in children:
        yield from find_functions_sent_by_value(child, seen)


def is_in_package(module_name: object) -> bool:
    return isinstance(module_name, str) and module_name.partition(".")[0] == "starling"


def is_our_namespace(value: object) -> bool:
    """True for a module or a class of the package."""
    if isinstance(value, types.ModuleType):
        return is_in_package(value.__name__)
    return isinstance(value, type) and is_in_package(value.__module__)


class CodeChecker:
    """Reads bytecode from top to bottom, and follows the value on top of the stack as far as it is known."""

    def __init__(self, scope: dict[str, Any], variables: dict[str, object]) -> None:
        self.scope = scope
        self.variables = variables
        """The local variables that were assigned a known value, such as an imported module."""
        self.problems: list[str] = []
        self.location = ""

    def check(self, code: types.CodeType) -> list[str]:
        self.location = code.co_name
        top: object = UNKNOWN
        last_import: object = UNKNOWN
        last_constant = None
        for instruction in dis.get_instructions(code):
            operation = instruction.opname
            argument = instruction.argval
            if operation == "EXTENDED_ARG":
                continue
            if operation == "LOAD_GLOBAL":
                top = self.load_global(argument)
            elif operation in ("LOAD_ATTR", "LOAD_METHOD"):
                top = self.load_attribute(top, argument)
            elif operation == "LOAD_CONST":
                last_constant = argument
                top = self.import_module(argument) if top is sys.modules else UNKNOWN
            elif operation == "BINARY_SUBSCR" or instruction.argrepr == "[]":
                # After `sys.modules["starling"]`, the module is on top already.
                top = top if isinstance(top, types.ModuleType) else UNKNOWN
            elif operation == "IMPORT_NAME":
                last_import = self.import_module(argument)
                # The constant has the names after `from ... import`. Without any, `import a.b` gives `a`.
                top = last_import if last_constant or last_import is UNKNOWN else starling
            elif operation == "IMPORT_FROM":
                top = self.import_member(last_import, argument)
            else:
                top = self.access_variable(operation, argument, top)
        for constant in code.co_consts:
            if isinstance(constant, types.CodeType):
                self.problems += CodeChecker(self.scope, dict(self.variables)).check(constant)
        return self.problems

    def load_global(self, name: str) -> object:
        if name not in self.scope and not hasattr(builtins, name):
            self.problems.append(f"{self.location} uses the undefined global {name}")
        return self.scope.get(name, UNKNOWN)

    def load_attribute(self, owner: Any, name: str) -> object:
        if owner is sys and name == "modules":
            return sys.modules
        if not is_our_namespace(owner):
            return UNKNOWN
        if not hasattr(owner, name):
            self.problems.append(f"{self.location} uses the missing attribute {owner.__name__}.{name}")
        return getattr(owner, name, UNKNOWN)

    def import_module(self, name: str) -> object:
        if name == "sys":
            return sys
        if not is_in_package(name):
            return UNKNOWN
        try:
            return importlib.import_module(name)
        except ImportError:
            self.problems.append(f"{self.location} imports the missing module {name}")
            return UNKNOWN

    def import_member(self, module: Any, name: str) -> object:
        is_package = is_our_namespace(module) and "__path__" in vars(module)
        if is_package and not hasattr(module, name):
            return self.import_module(f"{module.__name__}.{name}")
        return self.load_attribute(module, name)

    def access_variable(self, operation: str, argument: Any, top: object) -> object:
        """Follows the loads and stores of local variables. Any other instruction leaves an unknown value on top."""
        # From Python 3.13 on, one instruction may name two variables.
        names = argument if isinstance(argument, tuple) else (argument,)
        if operation.startswith(("STORE_FAST", "STORE_DEREF")) and top is not UNKNOWN:
            self.variables[names[0]] = top
        if "LOAD_FAST" in operation or operation == "LOAD_DEREF":
            return self.variables.get(names[-1], UNKNOWN)
        return UNKNOWN


def main(command: str, file: str) -> None:
    if command == "dump":
        Path(file).write_bytes(pickle.dumps(pickle_portable_functions()))
        return
    for name, pickled in pickle.loads(Path(file).read_bytes()).items():
        for problem in find_problems(pickled):
            print(f"{name}: {problem}")


if __name__ == "__main__":
    main(*sys.argv[1:])
