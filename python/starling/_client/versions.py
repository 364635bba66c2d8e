"""The versions of Python and of the packages whose pickles go between a client and its workers."""

from __future__ import annotations

import contextlib
import functools
import platform
import time
import warnings
from collections.abc import Mapping
from typing import Final

from starling import errors
from starling._client.session import Question, Session, Task
from starling._protocol import call_format

PACKAGES: Final = ("cloudpickle", "dask", "numpy", "pandas", "pyarrow")
_PAUSE_SECONDS: Final = 1.0
"""The shortest time between two looks at the workers, of which many may join at once."""
_LOOK_EVERY_SECONDS: Final = 60.0
"""The time after which a worker is noticed that has taken the place of another."""

Versions = Mapping[str, str | None]


@functools.cache
def here(packages: tuple[str, ...] = PACKAGES) -> Versions:
    """The versions in this process's environment; `None` for a package that is missing. Imports none of them."""
    from importlib import metadata

    versions: dict[str, str | None] = {"python": platform.python_version(), **dict.fromkeys(packages)}
    for name in packages:
        with contextlib.suppress(metadata.PackageNotFoundError):
            versions[name] = metadata.version(name)
    return versions


def differences(own: Versions, its: Versions) -> str:
    """The client's packages that a worker lacks or has in another version, in words; empty if there are none. Python
    itself is compared with each call."""
    return ", ".join(
        f"{name} is {version} here and {its.get(name) or 'missing'} there"
        for name, version in own.items()
        if name != "python" and version is not None and its.get(name) != version
    )


def told(worker: str, difference: str) -> str:
    """The message about a worker's :func:`differences`."""
    return f"the worker {worker} has other packages than this client ({difference}): install the same versions for both"


def watch(session: Session) -> None:
    """Compares each worker with this process, also those that join later, until the session ends. Warns once of each
    difference."""
    from starling.client import _PRIORITY_MAX, _options
    from starling.future import call_when_done

    call = call_format.pickle_call(call_format.pickle_function(here), (), {})
    asked: dict[str, Task] = {}
    warned: set[str] = set()

    def compare(worker: str, task: Task) -> None:
        try:
            difference = differences(here(), task.fetch().load(session))
            message = told(worker, difference)
        except errors.VersionMismatch as error:
            difference, message = str(error), f"the worker {worker} refuses tasks: {error}"
        except (errors.StarlingError, errors.FutureCancelledError):
            # The worker has left, or runs no Python. A task that goes there says so.
            return
        if difference and difference not in warned:
            warned.add(difference)
            warnings.warn(message, errors.VersionMismatchWarning, stacklevel=1)

    while not session.is_over:
        with contextlib.suppress(errors.StarlingError):
            names = {worker["address"]: worker["name"] for worker in session.ask("workers")}
            for address in asked.keys() - names.keys():
                session.cancel([asked.pop(address)])
            for address in names.keys() - asked.keys():
                options = _options([address], None, None, _PRIORITY_MAX, False, "versions")
                task = asked[address] = session.submit(f"versions-{address}", call, options, is_listed=False)
                call_when_done(task, functools.partial(compare, names[address], task))
            another = Question(session, "wait_for_workers", {"count": len(names) + 1})
            try:
                another.answer(_LOOK_EVERY_SECONDS)
            except TimeoutError:
                another.withdraw()
        time.sleep(_PAUSE_SECONDS)
