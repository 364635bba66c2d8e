"""Progress bars and performance reports."""

from __future__ import annotations

import contextlib
import importlib
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from starling.client import Client, get_client
from starling.future import Future, as_completed, futures_of

_REFRESH_SECONDS: Final = 0.1


def progress(*futures: Any, notebook: bool | None = None, **unused: Any) -> None:
    """Shows a progress bar. In a notebook it returns immediately, and elsewhere it waits for the tasks.

    Parameters
    ----------
    *futures
        Futures or persisted collections, possibly nested in lists and dicts.
    notebook
        True for an HTML bar, false for a text bar on standard error. The default is true in a Jupyter kernel.
    **unused
        Accepted for compatibility with Dask, and ignored.

    Examples
    --------
    >>> progress(client.map(abs, range(100)), notebook=False)
    """
    found = [future for given in futures for future in futures_of(given)]
    if notebook is None:
        notebook = "ipykernel" in sys.modules
    if not notebook:
        _track_progress(found, _print)
        print(file=sys.stderr)
        return
    ipython: Any = importlib.import_module("IPython.display")
    shown = ipython.display(ipython.HTML(_bar(0, 0, len(found))), display_id=True)
    arguments = (found, lambda *counts: shown.update(ipython.HTML(_bar(*counts))))
    threading.Thread(target=_track_progress, args=arguments, name="starling-progress", daemon=True).start()


def _track_progress(futures: Sequence[Future], show: Callable[[int, int, int], None]) -> None:
    """Calls `show` with the counts of done, failed and total tasks, until all are done."""
    failed, shown_at = 0, 0.0
    for done, future in enumerate(as_completed(futures), 1):
        failed += future.status != "finished"
        if done == len(futures) or time.monotonic() - shown_at >= _REFRESH_SECONDS:
            show(done, failed, len(futures))
            shown_at = time.monotonic()


def _format_counts(done: int, failed: int, total: int) -> str:
    return f"{done} of {total} tasks" + (f", {failed} failed" if failed else "")


def _print(done: int, failed: int, total: int) -> None:
    marks = "#" * (40 * done // total)
    print(f"\r[{marks:40}] {_format_counts(done, failed, total)}", end="", file=sys.stderr, flush=True)


def _bar(done: int, failed: int, total: int) -> str:
    return f'<progress value="{done}" max="{max(1, total)}"></progress> {_format_counts(done, failed, total)}'


@contextlib.contextmanager
def performance_report(
    filename: str | os.PathLike[str] = "dask-report.html",
    stacklevel: int = 1,
    mode: str | None = None,
    storage_options: object = None,
    *,
    client: Client | None = None,
) -> Iterator[None]:
    """Writes an HTML report on the tasks run within the block: a timeline per worker, totals by function, and failures.

    Parameters
    ----------
    filename
        A local path. URLs are not supported.
    client
        The client to use; by default the one from :func:`starling.get_client`.
    storage_options
        Must be empty.
    stacklevel, mode
        Accepted for compatibility with Dask, and ignored: the page shows no source code, and needs no other file.

    Examples
    --------
    >>> with performance_report("report.html"):
    ...     client.submit(sum, range(10)).result()
    45
    >>> Path("report.html").exists()
    True
    """
    if storage_options or "://" in os.fspath(filename):
        raise ValueError("a report is written to a local file: give a path, and upload the file afterwards")
    session = (client or get_client())._session
    token = session.rpc("begin_report", path=os.path.abspath(filename))
    try:
        yield
    finally:
        if not session.is_over:
            session.rpc("end_report", token=token)
