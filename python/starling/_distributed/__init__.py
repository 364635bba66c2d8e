"""A shim that exposes Starling as `distributed`, for programs and libraries that import Dask's client by that name.

The shim consists of empty modules that resolve each name lazily through `names.py`. `refused.py` has the error messages
for deliberately unsupported names.
"""

from __future__ import annotations

import functools
import opcode
import pkgutil
import sys
import types
from importlib.machinery import ModuleSpec
from typing import Any, Final, NoReturn

from starling._dask_compat import patching
from starling._distributed.module_names import SubmoduleFinder, claim_modules
from starling._distributed.names import NAMES
from starling._distributed.refused import REFUSED, advice_for
from starling._distributed.stubs import stops_a_library, stub
from starling._protocol.call_format import StandIn

_PACKAGES: Final = {name.partition(".")[0] for name in NAMES}


def as_distributed() -> None:
    """Makes `import distributed` and `dask.distributed` resolve to Starling, so that libraries use its client.

    This also applies inside the tasks that this program submits afterwards. The packages that start Dask
    clusters, such as `dask_gateway`, still get the real one, and Starling runs inside their clusters.

    Raises
    ------
    ImportError
        The real `distributed` has already been imported.

    Examples
    --------
    >>> as_distributed()
    >>> import dask.distributed
    >>> dask.distributed.Client is Client
    True
    """
    from starling._distributed.platforms import PlatformFinder, shim

    present = shim.get("distributed") or sys.modules.get("distributed")
    if present is not None and not getattr(present, "__starling__", False):
        raise ImportError(
            "distributed is imported already: call starling.as_distributed() before that, "
            "or start the program by `python -m starling`"
        )
    # From now on, no task switches this off.
    StandIn.is_used, StandIn.switch = True, None
    if present is None:
        from starling._settings import jobqueue

        _install()
        jobqueue.install_defaults()
        sys.meta_path.insert(0, PlatformFinder)
        patching.replace("mpi_close_signal", _load_close_signal)


def _load_close_signal(_original: object) -> object:
    return pkgutil.resolve_name("starling._clusters.servers.shutdown:send_close_signal")


_inactive_modules: dict[str, types.ModuleType] = {}
"""In a slot: the modules of the inactive `distributed` package, either the real one or the shim."""


def switch(is_wanted: bool) -> None:
    """In a slot, which may serve several clients: switches `distributed` between the shim and the real package."""
    prefixes = tuple(f"{package}." for package in (*_PACKAGES, "dask.distributed"))
    names = [name for name in list(sys.modules) if f"{name}.".startswith(prefixes)]
    present = {name: sys.modules.pop(name) for name in names}
    sys.modules.update(_inactive_modules)
    _inactive_modules.clear()
    _inactive_modules.update(present)
    if (dask := sys.modules.get("dask")) is not None:
        dask.__dict__.pop("distributed", None)
        if "dask.distributed" in sys.modules:
            dask.__dict__["distributed"] = sys.modules["dask.distributed"]
    StandIn.is_used = is_wanted
    if is_wanted and "distributed" not in sys.modules:
        _install()
    claim_modules(is_wanted)


def _install() -> None:
    modules: dict[str, types.ModuleType] = {}
    for name in (*NAMES, *REFUSED):
        parent, _, member = name.rpartition(".")
        module = _add_module(modules, parent)
        if name in NAMES and not member.startswith("_"):
            module.__all__.append(member)
    sys.modules.update(modules)
    if SubmoduleFinder not in sys.meta_path:
        SubmoduleFinder.new_module = _new_module
        sys.meta_path.append(SubmoduleFinder)
    claim_modules(True)


def _add_module(modules: dict[str, types.ModuleType], name: str) -> types.ModuleType:
    """Returns the shim module with this name, creating it and its parents if necessary."""
    if name not in modules:
        module = modules[name] = _new_module(name)
        parent, _, member = name.rpartition(".")
        # `distributed.worker_client` is a module for imports, and a function as an attribute.
        if parent and name not in NAMES:
            setattr(_add_module(modules, parent), member, module)
    return modules[name]


def _new_module(name: str) -> types.ModuleType:
    module = types.ModuleType(name, "A part of Starling under the name that Dask gives it.")
    vars(module).update(
        __all__=[],
        __dir__=lambda: {*vars(module), *module.__all__},
        __getattr__=functools.partial(_load_member, module),
        __path__=[],
        __spec__=ModuleSpec(name, None, is_package=True),
        __starling__=True,
    )
    return module


def _load_member(module: types.ModuleType, member: str) -> Any:
    name = f"{module.__name__}.{member}"
    if name not in NAMES:
        if (advice := advice_for(module.__name__, member)) and _is_import_statement() and stops_a_library(_caller()):
            return stub(module.__name__, member, f"Starling has no {member}: {advice}")
        missing(module.__name__, member)
    return vars(module).setdefault(member, resolve(name))


def resolve(name: str) -> Any:
    """Imports the object behind a dotted name of the shim."""
    return pkgutil.resolve_name(NAMES[name])


def missing(module: str, member: str) -> NoReturn:
    """Raises the error for a name that a module does not have, with advice if there is some."""
    advice = advice_for(module, member)
    if advice is None:
        raise AttributeError(f"module {module!r} has no attribute {member!r}")
    # `hasattr` needs an `AttributeError`, but `from ... import` would replace its message.
    raise (ImportError if _is_import_statement() else AttributeError)(f"Starling has no {member}: {advice}")


def _is_import_statement() -> bool:
    """True if the attribute lookup comes from a `from ... import` statement."""
    frame = _caller()
    return frame.f_code.co_code[frame.f_lasti] == opcode.opmap["IMPORT_FROM"]


def _caller() -> types.FrameType:
    """The frame that has asked for an attribute of a module."""
    frame = sys._getframe()
    while frame.f_back and frame.f_globals.get("__name__") in (__name__, "starling", "dask.distributed"):
        frame = frame.f_back
    return frame
