"""`Client.dump_cluster_state`: collects what a client can learn about its cluster, and writes it to a file."""

from __future__ import annotations

import gzip
import importlib
from collections.abc import Callable, Collection, Mapping
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from starling._core.task import ERROR, FINISHED, PENDING

if TYPE_CHECKING:
    from starling.client import Client

_SUFFIXES: Final = {"msgpack": ".msgpack.gz", "yaml": ".yaml"}
_PACKAGES: Final = {"msgpack": "msgpack", "yaml": "PyYAML"}
"""The package to install for each format, whose module has the format's name."""
_STATES: Final = {PENDING: "waiting", FINISHED: "memory", ERROR: "erred"}
"""Dask's names for the states of tasks."""

_KeysByWorker: TypeAlias = Mapping[str, Collection[Any]]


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
        raise ValueError(f"Unsupported format {format!r}: pass 'msgpack' or 'yaml'")
    library = _import_serializer(format)
    excluded = {exclude} if isinstance(exclude, str) else set(exclude)
    state = _to_plain(_StateCollector(client, excluded).collect())
    content = gzip.compress(library.packb(state)) if format == "msgpack" else library.safe_dump(state).encode()

    suffix = _SUFFIXES[format]
    write = _make_writer(url.removesuffix(suffix) + suffix, dict(storage_options))
    if on_scheduler:
        client.run_on_scheduler(write, content)
    else:
        write(content)


def _import_serializer(format: str) -> ModuleType:
    try:
        return importlib.import_module(format)
    except ImportError:
        package = _PACKAGES[format]
        other_format = "yaml" if format == "msgpack" else "msgpack"
        raise ImportError(f"this format needs {package}: install it, or pass format={other_format!r}") from None


class _StateCollector:
    """Asks the cluster for its state. The fields with an excluded name are left out of each section, worker and
    task."""

    def __init__(self, client: Client, excluded: set[str]) -> None:
        self._client = client
        self._excluded = excluded

    def collect(self) -> dict[str, Any]:
        info = self._client.scheduler_info()
        processing = self._client.processing()
        workers = self._describe_workers(info["workers"], processing)
        state = {
            "scheduler": self._describe_scheduler(info, processing),
            "workers": workers,
            "versions": self._fetch("versions", self._client.get_versions, {}),
        }
        return self._drop_excluded(state)

    def _describe_workers(self, workers: Mapping[str, Any], processing: _KeysByWorker) -> dict[str, Any]:
        logs = self._fetch("log", self._client.get_worker_logs, {})
        call_stacks = self._fetch("call_stack", self._client.call_stack, {})
        described = {}
        for address, worker in workers.items():
            fields = {
                **worker,
                "address": address,
                "processing": processing.get(address, ()),
                "call_stack": call_stacks.get(address, {}),
                "log": logs.get(address, ()),
            }
            described[address] = self._drop_excluded(fields)
        return described

    def _describe_scheduler(self, info: Mapping[str, Any], processing: _KeysByWorker) -> dict[str, Any]:
        client = self._client
        fields = {
            **info,
            "workers": {address: self._drop_excluded(worker) for address, worker in info["workers"].items()},
            "tasks": self._fetch("tasks", lambda: self._describe_tasks(processing), {}),
            "datasets": self._fetch("datasets", client.list_datasets, ()),
            "events": self._fetch("events", client.get_events, {}),
            "log": self._fetch("log", client.get_scheduler_logs, ()),
        }
        return self._drop_excluded(fields)

    def _describe_tasks(self, processing: _KeysByWorker) -> dict[Any, dict[str, Any]]:
        """Describes the tasks of this client's futures."""
        who_has = self._client.who_has()
        nbytes = self._client.nbytes(summary=False)
        processing_on = {}
        for address, keys in processing.items():
            for key in keys:
                processing_on[key] = address

        described = {}
        for key, task in self._client._session.listed().items():
            fields = {
                "key": key,
                "state": "processing" if key in processing_on else _STATES.get(task.status, task.status),
                "processing_on": processing_on.get(key),
                "who_has": who_has.get(key, ()),
                "nbytes": nbytes.get(key),
                "exception_text": task.failure.text if task.failure else "",
            }
            described[key] = self._drop_excluded(fields)
        return described

    def _fetch(self, name: str, request: Callable[[], Any], default: Any) -> Any:
        """Makes the request only if the field with this name is wanted."""
        return default if name in self._excluded else request()

    def _drop_excluded(self, fields: Mapping[str, Any]) -> dict[str, Any]:
        return {name: value for name, value in fields.items() if name not in self._excluded}


def _to_plain(value: Any) -> Any:
    """Converts a value to types that both formats can write, and can read back with their default options."""
    if isinstance(value, Mapping):
        return {_to_plain(str(key)): _to_plain(item) for key, item in value.items()}
    if isinstance(value, (list, tuple, set, frozenset)):
        return [_to_plain(item) for item in value]
    if value is None or type(value) in (bool, bytes, float):
        return value
    # msgpack's integers have 64 bits.
    if type(value) is int and abs(value) < 2**63:
        return value
    # A lone surrogate is not valid in UTF-8.
    return str(value).encode(errors="backslashreplace").decode()


def _make_writer(url: str, storage_options: dict[str, Any]) -> Callable[[bytes], None]:
    """Returns a function that writes the file. A closure is pickled by value, so older workers can run it too."""

    def write(content: bytes) -> None:
        try:
            import fsspec
        except ImportError:
            if "://" in url:
                raise ImportError("writing to a URL needs fsspec: install it, or pass a path") from None
            file = open(url, "wb")  # noqa: SIM115
        else:
            file = fsspec.open(url, "wb", **storage_options)
        with file as opened:
            opened.write(content)

    return write
