"""Progress bars and performance reports."""

from __future__ import annotations

import contextlib
import importlib
import os
import sys
import threading
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from starling.client import Client, get_client
from starling.future import futures_of

if TYPE_CHECKING:
    from starling._computations.explicit_progress import TaskProgress


def progress(*futures: Any, notebook: bool | None = None, **unused: Any) -> None:
    """Shows a progress bar. In a notebook it returns immediately, and elsewhere it waits for the tasks.

    It counts the tasks of the futures, and all that they depend on. The setting `starling.progress` does not affect it.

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
    from starling._computations.explicit_progress import TaskProgress, track_progress

    tasks = [future._task for given in futures for future in futures_of(given)]
    if notebook is None:
        notebook = "ipykernel" in sys.modules
    if not notebook:
        track_progress(tasks, _print)
        print(file=sys.stderr)
        return
    ipython: Any = importlib.import_module("IPython.display")
    shown = ipython.display(ipython.HTML(_bar(TaskProgress(0, 0, len(tasks)))), display_id=True)
    arguments = (tasks, lambda counts: shown.update(ipython.HTML(_bar(counts))))
    threading.Thread(target=track_progress, args=arguments, name="starling-progress", daemon=True).start()


def _format_counts(counts: TaskProgress) -> str:
    return f"{counts.done} of {counts.total} tasks" + (f", {counts.failed} failed" if counts.failed else "")


def _print(counts: TaskProgress) -> None:
    marks = "#" * (40 * counts.done // counts.total)
    print(f"\r[{marks:40}] {_format_counts(counts)}", end="", file=sys.stderr, flush=True)


def _bar(counts: TaskProgress) -> str:
    return f'<progress value="{counts.done}" max="{max(1, counts.total)}"></progress> {_format_counts(counts)}'


@contextlib.contextmanager
def performance_report(
    filename: str | os.PathLike[str] = "dask-report.html",
    stacklevel: int = 1,
    mode: str | None = None,
    storage_options: object = None,
    *,
    client: Client | None = None,
) -> Iterator[None]:
    """Writes an HTML report on the tasks run within the block.

    The report has a timeline per worker, totals by function, a flame graph of the Python tasks, and the failures.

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
        raise ValueError("a report is written to a local file: pass a path, and upload the file afterwards")
    from starling._diagnostics import report_profile

    session, path, began = (client or get_client())._session, os.path.abspath(filename), time.time()
    token = session.rpc("begin_report", path=path)
    try:
        yield
    finally:
        if not session.is_over:
            ended = time.time()
            session.rpc("end_report", token=token)
            report_profile.add(session, path, began, ended)
