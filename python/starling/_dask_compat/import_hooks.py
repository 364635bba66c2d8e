"""Code that runs once the program has imported a module, which it may never do."""

from __future__ import annotations

import functools
import sys
import types
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, cast

if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec

Hook = Callable[[types.ModuleType], None]

_hooks: dict[str, Hook] = {}


def after_import(name: str, hook: Hook) -> None:
    """Calls `hook` with the module: at once if it is imported, and otherwise right after its import."""
    _hooks[name] = hook
    if _finder not in sys.meta_path:
        sys.meta_path.insert(0, _finder)
    if (module := sys.modules.get(name)) is not None:
        hook(module)


def wrap(owner: Any, name: str, wrapper: Callable[..., Any]) -> None:
    """Has `wrapper` called in place of a function, with that function as its first argument. Also in the modules of the
    same package that have imported it. A function that this release of the package lacks is passed over."""
    if (own := getattr(owner, name, None)) is None:
        return

    @functools.wraps(own)
    def wrapped(*args: Any, **kwargs: Any) -> Any:
        return wrapper(own, *args, **kwargs)

    package = own.__module__.partition(".")[0] + "."
    modules = [module for known, module in sys.modules.copy().items() if known.startswith(package)]
    for holder in (owner, *modules):
        if getattr(holder, "__dict__", {}).get(name) is own:
            setattr(holder, name, wrapped)


class _Finder:
    """Finds these modules where the other finders do, and gives them a :class:`_Loader`."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: types.ModuleType | None = None
    ) -> ModuleSpec | None:
        if name not in _hooks:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None:
                spec.loader = spec.loader and cast(Any, _Loader(spec.loader, _hooks[name]))
                return spec
        return None


class _Loader:
    """Loads a module by its own loader, and then calls the hook."""

    def __init__(self, own: Any, hook: Hook) -> None:
        self._own, self._hook = own, hook

    def exec_module(self, module: types.ModuleType) -> None:
        assert module.__spec__ is not None
        module.__loader__ = module.__spec__.loader = self._own
        self._own.exec_module(module)
        self._hook(module)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._own, name)


_finder: Final = _Finder()
