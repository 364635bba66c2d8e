"""Finds the line of the user's program that has started a computation.

That line, such as `analysis.py:12`, is the computation's name. The call usually reaches Starling through libraries such
as Dask and xarray, so their frames are skipped.
"""

from __future__ import annotations

import functools
import os
import re
import sys
import types
from typing import Final, NamedTuple

_LIBRARIES: Final = frozenset(("starling", "dask", "distributed", "xarray"))
"""The packages that are also recognized by name, since they may be installed from a source tree."""
_PACKAGE_FOLDERS: Final = frozenset(("site-packages", "dist-packages"))
_STANDARD_LIBRARY: Final = os.path.dirname(os.__file__) + os.sep
_FOREIGN_PREFIXES: Final = (_STANDARD_LIBRARY, "<frozen ", "<timed ", "<magic-timeit>")
"""IPython's `%time` and `%timeit` compile their code under the last two names. The enclosing cell is a better name."""
_MARIMO_CELL: Final = re.compile(r"__marimo__cell_(\w+?)_\.py")
_FILES_MAX: Final = 1024


class CallSite(NamedTuple):
    file: str
    line: int
    function: str
    cell: str | None
    """IPython's name for the cell, such as `In[3]`, which changes when the cell runs again."""

    @property
    def name(self) -> str:
        file = os.path.basename(self.file)
        if marimo_cell := _MARIMO_CELL.fullmatch(file):
            file = f"cell {marimo_cell[1]}"
        return f"{self.cell or file}:{self.line}"


def find_call_site() -> CallSite:
    """Returns the innermost call outside installed packages.

    If the program is itself installed, or runs on a thread of a library, the stack has no such call. The result is then
    the innermost call outside Starling, Dask, distributed and xarray.
    """
    frame: types.FrameType | None = sys._getframe(1)
    installed = None
    while frame is not None:
        module = frame.f_globals.get("__name__")
        if type(module) is not str or module.partition(".")[0] not in _LIBRARIES:
            if not _is_installed(frame.f_code.co_filename):
                return _site_of(frame)
            installed = installed or frame
        frame = frame.f_back
    return CallSite("<unknown>", 0, "", None) if installed is None else _site_of(installed)


@functools.lru_cache(_FILES_MAX)
def _is_installed(file: str) -> bool:
    return file.startswith(_FOREIGN_PREFIXES) or not _PACKAGE_FOLDERS.isdisjoint(file.split(os.sep))


def _site_of(frame: types.FrameType) -> CallSite:
    code = frame.f_code
    return CallSite(code.co_filename, frame.f_lineno or 0, code.co_name, cell_of(code.co_filename))


def cell_of(file: str) -> str | None:
    """A name such as `In[3]`, if this is the file of a cell of IPython."""
    get_ipython = getattr(sys.modules.get("IPython"), "get_ipython", None)
    if get_ipython is None:
        return None
    format_name = getattr(getattr(get_ipython(), "compile", None), "format_code_name", None)
    label = format_name and format_name(file)
    return str(label[-1]) if label else None
