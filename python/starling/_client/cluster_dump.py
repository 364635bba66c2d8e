"""`Client.dump_cluster_state`: collects what a client can learn about its cluster, and writes it to a file."""

from __future__ import annotations

import gzip
import importlib
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, Any, Final

from starling._core.task import ERROR, FINISHED, PENDING

if TYPE_CHECKING:
    from starling.client import Client

_SUFFIXES: Final = {"msgpack": ".msgpack.gz", "yaml": ".yaml"}
_STATES: Final = {PENDING: "waiting", FINISHED: "memory", ERROR: "erred"}
"""Dask's names for the states of tasks."""


def dump(
    client: Client,
    url: str,
    on_scheduler: bool,
    exclude: Collection[str],
    format: str,
    storage_options: Mapping[str, Any],
) -> None:
    """Writes the state, from this process or from the one that emulates Dask's scheduler."""
    if format not in _SUFFIXES:
        raise ValueError(f"Unsupported format {format!r}: give 'msgpack' or 'yaml'")
    try:
        library = importlib.import_module(format)
    except ImportError:
        package, other = ("msgpack", "yaml") if format == "msgpack" else ("PyYAML", "msgpack")
        raise ImportError(f"this format needs {package}: install it, or give format={other!r}") from None
    state = _to_plain(_collect(client, {exclude} if isinstance(exclude, str) else set(exclude)))
    content = gzip.compress(library.packb(state)) if format == "msgpack" else library.safe_dump(state).encode()
    write = _writer(url.removesuffix(_SUFFIXES[format]) + _SUFFIXES[format], dict(storage_options))
    if on_scheduler:
        client.run_on_scheduler(write, content)
    else:
        write(content)


def _collect(client: Client, exclude: set[str]) -> dict[str, Any]:
    def select(fields: dict[str, Any]) -> dict[str, Any]:
        return {name: value for name, value in fields.items() if name not in exclude}

    def fetch(name: str, method: Callable[[], Any], default: Any) -> Any:
        return default if name in exclude else method()

    info, processing = client.scheduler_info(), client.processing()
    logs, stacks = fetch("log", client.get_worker_logs, {}), fetch("call_stack", client.call_stack, {})
    scheduler = {
        **info,
        "workers": {address: select(worker) for address, worker in info["workers"].items()},
        "tasks": {key: select(task) for key, task in fetch("tasks", lambda: _tasks(client, processing), {}).items()},
        "datasets": fetch("datasets", client.list_datasets, ()),
        "events": fetch("events", client.get_events, {}),
        "log": fetch("log", client.get_scheduler_logs, ()),
    }
    workers = {
        address: {
            **worker,
            "address": address,
            "processing": processing.get(address, ()),
            "call_stack": stacks.get(address, {}),
            "log": logs.get(address, ()),
        }
        for address, worker in info["workers"].items()
    }
    return select(
        {
            "scheduler": select(scheduler),
            "workers": {address: select(worker) for address, worker in workers.items()},
            "versions": fetch("versions", client.get_versions, {}),
        }
    )


def _tasks(client: Client, processing: Mapping[str, Collection[Any]]) -> dict[Any, dict[str, Any]]:
    """Describes the tasks of this client's futures."""
    holders, sizes = client.who_has(), client.nbytes(summary=False)
    assigned = {key: address for address, keys in processing.items() for key in keys}
    return {
        key: {
            "key": key,
            "state": "processing" if key in assigned else _STATES.get(task.status, task.status),
            "processing_on": assigned.get(key),
            "who_has": holders.get(key, ()),
            "nbytes": sizes.get(key),
            "exception_text": task.failure.text if task.failure else "",
        }
        for key, task in client._session.listed().items()
    }


def _to_plain(value: Any) -> Any:
    """Converts a value to what both formats can hold, and read back with their default options."""
    if isinstance(value, Mapping):
        return {_to_plain(str(key)): _to_plain(item) for key, item in value.items()}
    if isinstance(value, (list, tuple, set, frozenset)):
        return list(map(_to_plain, value))
    if value is None or type(value) in (bool, bytes, float) or (type(value) is int and abs(value) < 2**63):
        return value
    return str(value).encode(errors="backslashreplace").decode()


def _writer(url: str, storage_options: dict[str, Any]) -> Callable[[bytes], None]:
    """As a closure the function is pickled by value, so a worker of an earlier release can run it."""

    def write(content: bytes) -> None:
        try:
            import fsspec
        except ImportError:
            if "://" in url:
                raise ImportError("writing to a URL needs fsspec: install it, or give a path") from None
            file = open(url, "wb")  # noqa: SIM115
        else:
            file = fsspec.open(url, "wb", **storage_options)
        with file as opened:
            opened.write(content)

    return write
