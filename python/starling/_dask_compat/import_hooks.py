"""Post-import hooks: callbacks that run if and when a module is imported."""

from __future__ import annotations

import importlib
import sys
import types
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, cast

if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec

Hook = Callable[[types.ModuleType], None]

_hooks: dict[str, dict[Hook, None]] = {}
"""For each module, its hooks in the order in which they were added."""


def after_import(name: str, hook: Hook) -> None:
    """Calls `hook` with the module: at once if it is imported, and otherwise right after its import."""
    _hooks.setdefault(name, {})[hook] = None
    if _finder not in sys.meta_path:
        sys.meta_path.insert(0, _finder)
    if sys.modules.get(name) is not None:
        # This waits if another thread is still importing the module.
        hook(importlib.import_module(name))


class _Finder:
    """A meta path finder that delegates to the other finders, and wraps the loaders of modules that have hooks."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: types.ModuleType | None = None
    ) -> ModuleSpec | None:
        if name not in _hooks:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None:
                spec.loader = spec.loader and cast(Any, _Loader(spec.loader, name))
                return spec
        return None


class _Loader:
    """Delegates to a module's original loader, and then calls the module's hooks."""

    def __init__(self, original: Any, name: str) -> None:
        self._original, self._name = original, name

    def exec_module(self, module: types.ModuleType) -> None:
        assert module.__spec__ is not None
        module.__loader__ = module.__spec__.loader = self._original
        self._original.exec_module(module)
        for hook in list(_hooks[self._name]):
            hook(module)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._original, name)


_finder: Final = _Finder()
