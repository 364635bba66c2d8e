"""Stubs for the unsupported names that a library imports at the top of a module.

Most programs never reach the code that uses such a name, so the library should load. Calling a stub, or reading
its attributes, gives the advice. Scripts, functions, and imports that have a fallback get the `ImportError` at once.
"""

from __future__ import annotations

import abc
import dis
import sys
from types import FrameType
from typing import Any, Final, NoReturn

_HANDLED: Final = {"BaseException", "Exception", "ImportError", "ModuleNotFoundError"}


class _Unsupported(abc.ABCMeta):
    """Makes each use of the class an error, except in annotations, `isinstance`, `except` and lists of bases."""

    _starling_advice: str

    def __call__(cls, *args: object, **kwargs: object) -> NoReturn:
        raise NotImplementedError(cls._starling_advice)

    def __bool__(cls) -> NoReturn:
        raise NotImplementedError(cls._starling_advice)

    def __getattr__(cls, name: str) -> NoReturn:
        raise AttributeError(cls._starling_advice)

    def __repr__(cls) -> str:
        return f"<{cls._starling_advice}>"


def stub(module: str, member: str, message: str) -> Any:
    """A class that stands for the member, and fails with this message when it is used."""
    members = {"__module__": module, "__class_getitem__": classmethod(lambda cls, _: cls), "_starling_advice": message}
    return _Unsupported(member, (Exception,), members)


def stops_a_library(importer: FrameType | None) -> bool:
    """True if the frame imports at the top of a library's module, and no enclosing import has a fallback."""
    if importer is None or importer.f_code.co_name != "<module>" or not _is_importing(importer):
        return False
    if importer.f_globals.get("__name__", "__main__") in ("__main__", "__mp_main__"):
        return False
    while importer is not None:
        if _is_importing(importer) and _may_handle_import_error(importer):
            return False
        importer = importer.f_back
    return True


def _is_importing(frame: FrameType) -> bool:
    return dis.opname[frame.f_code.co_code[frame.f_lasti]] in ("IMPORT_NAME", "IMPORT_FROM")


def _may_handle_import_error(frame: FrameType) -> bool:
    """True inside `try` or `with`: at the top of a module, or in a function that names a matching exception."""
    code, offset = frame.f_code, frame.f_lasti
    if code.co_name != "<module>" and _HANDLED.isdisjoint(code.co_names):
        return False
    bytecode: Any = dis.Bytecode(code)
    if sys.version_info >= (3, 11):
        return any(entry.start <= offset < entry.end for entry in bytecode.exception_entries)
    return any(it.opname in ("SETUP_FINALLY", "SETUP_WITH") and it.offset < offset < it.argval for it in bytecode)
