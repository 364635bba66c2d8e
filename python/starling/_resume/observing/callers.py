"""Tells from the call stack on whose behalf a file or a variable is accessed."""

from __future__ import annotations

import enum
import functools
import os
import re
import sys
import sysconfig
from types import FrameType
from typing import Final, NamedTuple

from starling._code.importer import variables_of

SCRIPT_MODULES: Final = ("__main__", "__mp_main__")
_OBSERVER: Final = os.path.dirname(os.path.abspath(__file__))
_PACKAGE: Final = os.path.join(os.path.dirname(os.path.dirname(_OBSERVER)), "")
_STANDARD_LIBRARY: Final = (f"{os.path.dirname(os.__file__)}/", f"{sysconfig.get_path('stdlib')}/")
_QUIET_STANDARD_MODULES: Final = re.compile(
    r"(importlib[./](_bootstrap|metadata)|ctypes/|logging/|(getpass|inspect|linecache|platform|site|sysconfig|zipimport)\b)"
)
"""These look for code, or write logs."""
_QUIET_PACKAGES: Final = re.compile(r"-packages/(importlib_metadata|locket|loguru|partd)/")
_PARQUET_CLEANUP: Final = f"{_PACKAGE}_shuffle/frames/stale_files.py"
"""Its tasks are part of a known writer."""
_NUMBA_CACHE: Final = f"{_PACKAGE}_dask_compat/numba_cache.py"
"""Its files do not affect any result."""
_QUIET_OWN_PATHS: Final = ("_code", "_core/error_files.py", "_resume", "_settings", "_worker/host_variables.py")


class CodeOrigin(enum.Enum):
    STANDARD_LIBRARY = enum.auto()
    LIBRARY = enum.auto()
    STARLING = enum.auto()
    USER = enum.auto()
    QUIET = enum.auto()
    """Code whose accesses neither are inputs nor outputs of a task."""


class Caller(NamedTuple):
    owner: CodeOrigin | None
    """The innermost code that is not part of the standard library."""
    function: str | None
    """The outermost function or module of the user."""
    top_level: CodeOrigin | None
    """Whose module is being imported, if any. The script does not count."""
    is_in_script: bool
    """True if all code of the user on the stack is the script's, and began at its top level."""


def find_caller(frame: FrameType | None, task_frame: FrameType | None = None) -> Caller | None:
    """`None` for a quiet access. For a thread that works for a task, `task_frame` is where that task is."""
    owner = function = top_level = None
    has_script = has_module = False
    while frame is not None:
        code = frame.f_code
        origin = origin_of(code.co_filename)
        # `pkgutil.get_data` reads through a loader.
        if origin is CodeOrigin.QUIET and owner is None and code.co_name != "get_data":
            return None
        if function is None and code.co_filename in (_PARQUET_CLEANUP, _NUMBA_CACHE):
            return None
        if origin is not CodeOrigin.STANDARD_LIBRARY and origin is not CodeOrigin.QUIET:
            is_script = origin is CodeOrigin.USER and frame.f_globals.get("__name__") in SCRIPT_MODULES
            # A worker process begins with `python -c`.
            if frame.f_back is None and code.co_filename == "<string>":
                origin, is_script = CodeOrigin.STARLING, False
            owner = owner or origin
            if origin is CodeOrigin.USER:
                function, has_module = code.co_name, has_module or not is_script
            if code.co_name == "<module>" and frame.f_globals.get("__name__") not in SCRIPT_MODULES:
                top_level = top_level or (None if code.co_filename.startswith("<") else origin)
            has_script |= is_script and code.co_name == "<module>"
        if (frame := frame.f_back) is None:
            frame, task_frame = task_frame, None
    return Caller(owner, function, top_level, has_script and not has_module)


@functools.lru_cache(8192)
def origin_of(path: str) -> CodeOrigin:
    if path.startswith(_OBSERVER):
        return CodeOrigin.STANDARD_LIBRARY
    if path.startswith(_PACKAGE):
        return CodeOrigin.QUIET if path.startswith(_QUIET_OWN_PATHS, len(_PACKAGE)) else CodeOrigin.STARLING
    if "/site-packages/" in path or "/dist-packages/" in path:
        return CodeOrigin.QUIET if _QUIET_PACKAGES.search(path) else CodeOrigin.LIBRARY
    for folder in ("<frozen ", *_STANDARD_LIBRARY):
        if path.startswith(folder):
            return CodeOrigin.QUIET if _QUIET_STANDARD_MODULES.match(path, len(folder)) else CodeOrigin.STANDARD_LIBRARY
    # Libraries generate functions under such names. Those of `python -c` and of notebooks are the user's.
    is_generated = path.startswith("<") and not path.startswith(("<string>", "<stdin>", "<ipython", "<python-input"))
    return CodeOrigin.STANDARD_LIBRARY if is_generated else CodeOrigin.USER


def is_users_file(path: object) -> bool:
    """True for a file that belongs neither to Python nor to an installed package."""
    return isinstance(path, str) and not path.startswith("<") and origin_of(path) is CodeOrigin.USER


def is_users_module(name: object) -> bool:
    return name in SCRIPT_MODULES or is_users_file(variables_of(sys.modules.get(str(name))).get("__file__"))
