"""Loads the agents from their sources, in any version of Python, and without a trace in `sys.modules`."""

from __future__ import annotations

import builtins
import types
from typing import Any, Final

PACKAGE: Final = "starling._clusters.takeover.agents"
_SHARED_IMPORTS: Final = "starling._clusters.deploy.shared_imports"
_BOOTSTRAP: Final = "exec(sources['loader'], (scope := {})) or scope['load'](sources, module)"


def load(sources: dict[str, str], name: str) -> Any:
    """Runs a module, and returns the result of its `create(sources)`. The keys of `sources` have no package."""
    modules: dict[str, types.ModuleType] = {}

    def import_agent(path: str, *arguments: Any) -> types.ModuleType:
        package, _, member = path.rpartition(".")
        if package != PACKAGE and path != _SHARED_IMPORTS:
            return builtins.__import__(path, *arguments)
        if member not in modules:
            module = modules[member] = types.ModuleType(path)
            vars(module)["__builtins__"] = {**vars(builtins), "__import__": import_agent}
            exec(compile(sources[member], f"<starling {member}>", "exec"), vars(module))
        return modules[member]

    return import_agent(f"{PACKAGE}.{name}").create(sources)


class Loaded:
    """Unpickles as the result of :func:`load`. The pickle has no bytecode, and names nothing but `eval`."""

    def __init__(self, sources: dict[str, str], name: str) -> None:
        self._scope = {"sources": sources, "module": name}

    def __reduce__(self) -> tuple[Any, ...]:
        return eval, (_BOOTSTRAP, self._scope)
