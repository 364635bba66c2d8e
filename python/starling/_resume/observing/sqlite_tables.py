"""Reports which tables of SQLite a connection changes, as the action `change_table`.

SQLite asks a connection's authorizer about each table while it compiles a statement. The audit event of a new
connection comes too early to set one, so `connect` is wrapped. A program's own authorizer replaces ours.

A connection that threads may share gets no callbacks. SQLite calls those with the connection's mutex held, and Python
holds the GIL while it waits for that mutex, so two threads would deadlock. It is reported as `open_shared_database`.
"""

from __future__ import annotations

import functools
import os
import pkgutil
import re
import sys
import types
from collections.abc import Callable
from typing import Any, Final

from starling._dask_compat import patching
from starling._resume.observing import observer
from starling._resume.observing.observer import observing, resolve

# SQLite's codes for authorizers. Python may be built without the module that has them.
_OK: Final = 0
_DELETE: Final = 9
_DROP_TABLE: Final = 11
_INSERT: Final = 18
_UPDATE: Final = 23
_ALTER_TABLE: Final = 26

_PARAMETERS: Final = ("database", "timeout", "detect_types", "isolation_level", "check_same_thread")
"""The first parameters of `sqlite3.connect`."""
_EXCLUSIVE_POOLS: Final = ("NullPool", "QueuePool")

# The authorizer tells neither `REPLACE` from `INSERT`, nor one kind of `ALTER TABLE` from another. The text does.
_REPLACES: Final = re.compile(r"\s*(?:insert\s+or\s+)?replace\s+into\s(?P<table>[^(]*)", re.IGNORECASE)
_ALTERS: Final = re.compile(r"\s*alter\s+table\s(?P<table>.*?)\s(?P<verb>rename|drop|add)\s", re.IGNORECASE | re.DOTALL)

traced_paths: Final[set[str]] = set()
"""The real paths of the databases of finished tasks. Tracing costs a call for each row, and only these need it."""


def install() -> None:
    patching.replace("sqlite_connect", Connect)
    # Pickles name the built-in function by this module. A script may have imported that, and must be able to send it.
    if observer.is_in_worker_process():
        patching.replace("sqlite_native_connect", lambda _: sys.modules["sqlite3"].connect)


def path_of(name: Any) -> str | None:
    """Returns the path for the first argument of `connect`, which may be a URI. None for a database without a file."""
    path, _, _ = os.fsdecode(name).removeprefix("file:").partition("?")
    if path in ("", ":memory:"):
        return None
    return resolve(path)


class Connect:
    """Wraps `sqlite3.connect`. Like the original, it is pickled by name, and does not become a method in a class."""

    def __init__(self, function: Callable[..., Any]) -> None:
        functools.update_wrapper(self, function, updated=())
        self.function = function

    def __reduce__(self) -> tuple[object, ...]:
        return pkgutil.resolve_name, ("sqlite3:connect",)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        connection = self.function(*args, **kwargs)
        arguments = dict(zip(_PARAMETERS, args, strict=False)) | kwargs
        observing(_watch_connection, connection, arguments.get("database"), arguments.get("check_same_thread", True))
        return connection


def _is_for_exclusive_pool(frame: types.FrameType | None) -> bool:
    """True if SQLAlchemy opens the connection for a pool that lends it to one thread at a time."""
    while frame is not None:
        if frame.f_globals.get("__name__") == "sqlalchemy.pool.base" and "pool" in frame.f_locals:
            return type(frame.f_locals["pool"]).__name__ in _EXCLUSIVE_POOLS
        frame = frame.f_back
    return False


def _watch_connection(frame: types.FrameType, connection: Any, name: Any, has_one_thread: object) -> None:
    path = path_of(name)
    library = sys.modules["sqlite3"]
    if path is None or not isinstance(connection, library.Connection):
        return
    if not (has_one_thread or _is_for_exclusive_pool(frame)):
        observer.report(frame, "open_shared_database", path)
        return
    watcher = _ConnectionWatcher(path)
    try:
        library.Connection.set_authorizer(connection, watcher.authorize)
        if os.path.realpath(path) in traced_paths:
            library.Connection.set_trace_callback(connection, watcher.trace)
    except library.Error:
        # The program's subclass of `Connection` has not opened the database yet.
        return


class _ConnectionWatcher:
    """The callbacks of one connection."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._undecided: set[str] = set()
        """The tables for which only a statement's text shows whether it keeps their rows."""

    def authorize(self, action: int, first: str, second: str, database: str | None, _trigger: str | None) -> int:
        """Reports the table that a statement changes, and allows everything."""
        if action not in (_DELETE, _DROP_TABLE, _INSERT, _UPDATE, _ALTER_TABLE):
            return _OK
        # The meaning of the two arguments depends on the action.
        if action == _ALTER_TABLE:
            database = first
            table = second.lower()
        else:
            table = first.lower()
        if database == "main" and not table.startswith("sqlite_"):
            keeps_rows = action in (_INSERT, _ALTER_TABLE)
            if keeps_rows:
                self._undecided.add(table)
            observing(self._report, table, keeps_rows)
        return _OK

    def trace(self, statement: str) -> None:
        """Reports a table again if the statement's text shows that it does not keep the rows as they are."""
        match = _REPLACES.match(statement) or _ALTERS.match(statement)
        if match is None:
            return
        if match.re is _ALTERS and match["verb"].lower() == "add":
            return
        for table in list(self._undecided):
            # The name may be quoted, and may follow that of the schema.
            name_pattern = rf"\W*(main\W+)?{re.escape(table)}(?!\w)"
            if re.match(name_pattern, match["table"], re.IGNORECASE):
                self._undecided.remove(table)
                observing(self._report, table, False)

    def _report(self, frame: types.FrameType, table: str, keeps_rows: bool) -> None:
        observer.report(frame, "change_table", self._path, table, keeps_rows)
