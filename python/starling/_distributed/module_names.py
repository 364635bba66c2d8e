"""Makes modules and classes appear under Dask's names, for libraries that look at those."""

from __future__ import annotations

import importlib
import sys
import types
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from typing import Any, ClassVar, Final

from starling._distributed.refused import advice_for
from starling._distributed.stubs import stops_a_library

_CLASSES: Final = {
    "distributed.client": ("starling.client:Client", "starling.asynchronous:AsyncClient", "starling.future:Future"),
    "distributed.deploy.local": ("starling.local_cluster:LocalCluster",),
}
"""The classes that libraries recognize by their module, by the module of the shim that they claim."""
_ALIAS_PREFIX: Final = "dask.distributed."


class _ModuleName(str):
    """The `__module__` of such a class. A pickle gets the real name, which also loads where there is no shim."""

    __slots__ = ("real",)
    real: str

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return str, (self.real,)


def claim_modules(is_claimed: bool) -> None:
    """Sets the `__module__` of the classes to that of the shim, which must be installed, or back to the real one."""
    for module, sources in _CLASSES.items():
        for real, _, name in (source.partition(":") for source in sources):
            cls = getattr(importlib.import_module(real), name)
            if is_claimed:
                # Pickle checks that it finds the class there.
                setattr(sys.modules[module], name, cls)
                cls.__module__ = _ModuleName(module)
                cls.__module__.real = real
            else:
                cls.__module__ = real


class SubmoduleFinder:
    """Imports `dask.distributed.NAME` as the shim's module `distributed.NAME`, and explains the modules that the shim
    lacks. A library that cannot load without such a module gets an empty one."""

    new_module: ClassVar[Callable[[str], types.ModuleType]]

    @classmethod
    def find_spec(cls, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        loader: Any = cls
        if name.startswith(_ALIAS_PREFIX) and hasattr(sys.modules.get(name.removeprefix("dask.")), "__starling__"):
            return ModuleSpec(name, loader, is_package=True)
        module = name.removeprefix("dask.")
        advice = hasattr(sys.modules.get("distributed"), "__starling__") and advice_for(module, "*")
        # Only an import raises. A probe by `importlib.util.find_spec` gets `None`.
        if advice and sys._getframe(2).f_code.co_name == "_find_and_load_unlocked":
            if stops_a_library(_importer_of_module()):
                return ModuleSpec(name, loader, is_package=True)
            raise ModuleNotFoundError(f"Starling has no module {module}: {advice}", name=name)
        return None

    @staticmethod
    def create_module(spec: ModuleSpec) -> None:
        return None

    @classmethod
    def exec_module(cls, module: types.ModuleType) -> None:
        name = module.__name__.removeprefix("dask.")
        if not hasattr(sys.modules.get(name), "__starling__"):
            sys.modules[name] = cls.new_module(name)
        sys.modules[module.__name__] = sys.modules[name]


def _importer_of_module() -> types.FrameType | None:
    """The frame of the import that has called the finder. `None` if it only tries whether a member is a module."""
    frame: types.FrameType | None = sys._getframe(2)
    while frame is not None and frame.f_code.co_filename.startswith("<frozen importlib"):
        frame = None if frame.f_code.co_name == "_handle_fromlist" else frame.f_back
    return frame
