"""Finds out from the call stack whose code accesses a file or an environment variable."""

from __future__ import annotations

import enum
import functools
import os
import re
import sys
import sysconfig
from types import FrameType
from typing import Final, NamedTuple

from starling._code.module_variables import variables_of

SCRIPT_MODULES: Final = ("__main__", "__mp_main__")
_OBSERVER: Final = os.path.dirname(os.path.abspath(__file__))
"""The folder of the hooks."""
_PACKAGE: Final = os.path.join(os.path.dirname(os.path.dirname(_OBSERVER)), "")
"""The folder of the package `starling`, with a final slash."""
_STANDARD_LIBRARY: Final = (f"{os.path.dirname(os.__file__)}/", f"{sysconfig.get_path('stdlib')}/")
_QUIET_STANDARD_MODULES: Final = re.compile(
    r"(importlib[./](_bootstrap|metadata)|ctypes/|logging/|(getpass|inspect|linecache|platform|site|sysconfig|zipimport)\b)"
)
"""The modules of the standard library that look for code, or write logs."""
_QUIET_PACKAGES: Final = re.compile(r"-packages/(importlib_metadata|locket|loguru|partd)/")
_PARQUET_CLEANUP: Final = f"{_PACKAGE}_shuffle/frames/stale_files.py"
"""The module whose tasks are part of a known writer."""
_PARQUET_STAGING: Final = f"{_PACKAGE}_dask_compat/staged_overwrites.py"
"""The module whose tasks look at the old table, which does not count as their input."""
_NUMBA_CACHE: Final = f"{_PACKAGE}_dask_compat/numba_cache.py"
"""The module whose cache files do not affect any result."""
_QUIET_OWN_PATHS: Final = ("_code", "_core/error_files.py", "_resume", "_settings", "_worker/host_variables.py")
_INTERACTIVE_FILE_NAMES: Final = ("<string>", "<stdin>", "<ipython", "<python-input")
"""How the file names of the user's code begin with `python -c`, at a prompt, and in a notebook."""


class CodeOrigin(enum.Enum):
    """Whose code a frame runs."""

    STANDARD_LIBRARY = enum.auto()
    LIBRARY = enum.auto()
    STARLING = enum.auto()
    USER = enum.auto()
    QUIET = enum.auto()
    """Code whose accesses are neither inputs nor outputs of a task."""


class Caller(NamedTuple):
    """What the call stack shows about an access."""

    owner: CodeOrigin | None
    """The origin of the innermost code that is not part of the standard library."""
    function: str | None
    """The name of the user's outermost function, or `<module>`. None if the stack has no code of the user."""
    top_level: CodeOrigin | None
    """The origin of the innermost module that is being imported, if any. The script does not count."""
    is_in_script: bool
    """True if all code of the user on the stack is the script's, and began at its top level."""


def find_caller(frame: FrameType | None, task_frame: FrameType | None = None) -> Caller | None:
    """Walks the stack outwards from `frame`. Returns None for an access by quiet code.

    If this thread works for a task on another thread, the walk continues with that task's stack at `task_frame`.
    """
    owner = function = top_level = None
    has_script_top_level = has_user_module = False
    while frame is not None:
        code = frame.f_code
        origin = origin_of(code.co_filename)
        # The import system is quiet, but `pkgutil.get_data` reads the user's data through it.
        if origin is CodeOrigin.QUIET and owner is None and code.co_name != "get_data":
            return None
        if function is None and code.co_filename in (_PARQUET_CLEANUP, _PARQUET_STAGING, _NUMBA_CACHE):
            return None
        if origin is not CodeOrigin.STANDARD_LIBRARY and origin is not CodeOrigin.QUIET:
            if frame.f_back is None and code.co_filename == "<string>":
                # A worker process begins with `python -c`.
                origin = CodeOrigin.STARLING
            if owner is None:
                owner = origin
            if origin is CodeOrigin.USER:
                function = code.co_name
                if frame.f_globals.get("__name__") not in SCRIPT_MODULES:
                    has_user_module = True
                elif code.co_name == "<module>":
                    has_script_top_level = True
            if code.co_name == "<module>" and top_level is None:
                is_script = frame.f_globals.get("__name__") in SCRIPT_MODULES
                # A string that `exec` runs is also called `<module>`, but has no file.
                if not is_script and not code.co_filename.startswith("<"):
                    top_level = origin
        frame = frame.f_back
        if frame is None:
            frame = task_frame
            task_frame = None
    return Caller(owner, function, top_level, has_script_top_level and not has_user_module)


@functools.lru_cache(8192)
def origin_of(path: str) -> CodeOrigin:
    """Takes the `co_filename` of a code object."""
    if path.startswith(_OBSERVER):
        # Like the standard library, the hooks only pass on the accesses of their callers.
        return CodeOrigin.STANDARD_LIBRARY
    if path.startswith(_PACKAGE):
        is_quiet = path.removeprefix(_PACKAGE).startswith(_QUIET_OWN_PATHS)
        return CodeOrigin.QUIET if is_quiet else CodeOrigin.STARLING
    if "/site-packages/" in path or "/dist-packages/" in path:
        return CodeOrigin.QUIET if _QUIET_PACKAGES.search(path) else CodeOrigin.LIBRARY
    for folder in ("<frozen ", *_STANDARD_LIBRARY):
        if path.startswith(folder):
            is_quiet = _QUIET_STANDARD_MODULES.match(path, len(folder)) is not None
            return CodeOrigin.QUIET if is_quiet else CodeOrigin.STANDARD_LIBRARY
    # Libraries generate functions whose file names are in angle brackets.
    is_generated = path.startswith("<") and not path.startswith(_INTERACTIVE_FILE_NAMES)
    return CodeOrigin.STANDARD_LIBRARY if is_generated else CodeOrigin.USER


def is_users_file(path: object) -> bool:
    """True for a file that belongs neither to Python nor to an installed package."""
    return isinstance(path, str) and not path.startswith("<") and origin_of(path) is CodeOrigin.USER


def is_users_module(name: object) -> bool:
    """True for the name of the script, or of an imported module whose file is the user's."""
    if name in SCRIPT_MODULES:
        return True
    module = sys.modules.get(str(name))
    return is_users_file(variables_of(module).get("__file__"))
