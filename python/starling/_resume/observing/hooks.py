"""Installs what observes a process: the audit hook, and the wrappers of the functions that Python does not audit."""

from __future__ import annotations

import io
import os
import sys
from typing import Final

from starling._dask_compat import patching
from starling._resume.observing import audit_events, libraries, observer, sqlite_tables, stamps, standard_library
from starling._resume.observing.callers import SCRIPT_MODULES, is_users_module

_LISTED_MODULES_MAX: Final = 5

is_active = False


def install() -> None:
    """Begins to observe this process. That cannot be undone, since an audit hook cannot be removed."""
    global is_active
    if is_active:
        return
    is_active = True
    sys.addaudithook(audit_events.handle_event)
    # The script may hold the original function. It is pickled by its module, and only `_io` will still have it.
    io.open.__module__ = "_io"
    patching.replace("io_open", standard_library.ObservedOpen)
    patching.replace("builtin_open", lambda _: io.open)
    for key in ("os_stat", "os_lstat", "os_access"):
        patching.replace(key, standard_library.observe_probe)
    # In Python 3.10, `pathlib` holds references to the original functions.
    patching.replace("pathlib_open", lambda _: io.open)
    patching.replace("pathlib_stat", lambda _: os.stat)
    patching.replace("environment", standard_library.observe_variables)
    sys.meta_path.append(standard_library.MissingModuleFinder())
    libraries.install()
    sqlite_tables.install()
    os.register_at_fork(after_in_child=_stop_in_child)


def install_in_worker() -> None:
    observer.is_worker_process = True
    install()


def _stop_in_child() -> None:
    observer.running.clear()
    observer.scripts.clear()
    # Another thread may have held the lock of `observer.memory` at the fork, so nothing may be reported any more.
    observer.this_thread.is_busy = True


def note_earlier_imports() -> None:
    """Records that the user's modules which this process has already imported may have read files unobserved."""
    packages = {name.partition(".")[0] for name in list(sys.modules) if is_users_module(name)}
    names = sorted(packages.difference(SCRIPT_MODULES))
    if not names:
        return
    listed = ", ".join(names[:_LISTED_MODULES_MAX])
    if len(names) > _LISTED_MODULES_MAX:
        listed += " and others"
    key = f"{stamps.UNSEEN}what {listed} read before the journal was opened"
    observer.memory.add([(key, "")])
