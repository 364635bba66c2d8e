"""Finds the program's debugger, and connects worker processes to it if that is debugpy and its public API allows."""

from __future__ import annotations

import inspect
import os
import sys
import threading
from typing import Any, Final, NamedTuple

from starling._tools.imports import import_from

ADVICE: Final = (
    "breakpoints in tasks are not hit. Start the cluster with processes=False, or repeat a failed call in this process "
    "with client.debug()"
)
_ATTACH_SECONDS: Final = 30.0
"""An editor may ignore further processes."""


class Adapter(NamedTuple):
    """The debug adapter that has launched the program."""

    package_folder: str
    host: str
    port: int
    access_token: str | None
    program_pid: int


def is_attached() -> bool:
    """True if debugpy, or another debugger that is built on pydevd, controls this process now."""
    find_debugger = getattr(sys.modules.get("_pydevd_bundle.pydevd_constants"), "get_global_debugger", None)
    if find_debugger is None or find_debugger() is None:
        return False
    # A Jupyter kernel keeps listening after its debugger was switched off.
    return "debugpy.server.api" not in sys.modules or bool(sys.modules["debugpy"].is_client_connected())


def has_pdb_breakpoints() -> bool:
    """True if pdb runs this thread, and has been told to stop at some line."""
    bdb: Any = sys.modules.get("bdb")
    return bool(bdb and bdb.Breakpoint.bplist) and isinstance(getattr(sys.gettrace(), "__self__", None), bdb.Bdb)


def find_adapter() -> Adapter | None:
    """`None` unless debugpy tells how further processes can join. It does not for a program that listens itself."""
    debugpy: Any = sys.modules.get("debugpy")
    if not is_attached() or not hasattr(debugpy, "get_cli_options"):
        return None
    options = debugpy.get_cli_options()
    if options is None or options.mode != "connect" or not options.config.get("subProcess", True):
        return None
    if "parent_session_pid" not in inspect.signature(debugpy.connect).parameters:
        return None
    host, port = options.address
    return Adapter(os.path.dirname(debugpy.__path__[0]), host, port, options.adapter_access_token, os.getpid())


def connect(adapter: Adapter) -> None:
    """Returns once the editor has set its breakpoints in this process."""
    # Otherwise each process prints advice on frozen modules, which are no concern of a user's breakpoints.
    os.environ.setdefault("PYDEVD_DISABLE_FILE_VALIDATION", "1")
    debugpy = import_from(adapter.package_folder, "debugpy")
    address = adapter.host, adapter.port
    debugpy.connect(address, access_token=adapter.access_token, parent_session_pid=adapter.program_pid)
    timeout = threading.Timer(_ATTACH_SECONDS, debugpy.wait_for_client.cancel)
    timeout.daemon = True
    timeout.start()
    try:
        debugpy.wait_for_client()
    finally:
        timeout.cancel()
    if not debugpy.is_client_connected():
        raise TimeoutError(f"the editor has not answered in {_ATTACH_SECONDS:.0f} s")
