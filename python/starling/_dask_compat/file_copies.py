"""Notices that a worker's copy of a local file differs from the one for which its read was planned.

Each task that reads a local file carries the size that the client saw, in a form that earlier releases ignore. A read
of byte ranges or row groups fails on a shorter file. Any other difference goes to the clients as a warning, which only
the client that has planned the read shows, and only if it is on another machine: a file may grow while it is read.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import os
import sys
from collections.abc import Callable
from stat import S_ISREG
from typing import Any, Final, NamedTuple

from starling._dask_compat import patching

_SIZE: Final = "_starling_size"
"""The attribute of an `OpenFile` or a fragment, and the key of a Parquet part, with the planned size."""
_SIZED_PLAN: Final = "_starling_plan"
_PLANNED_MAX: Final = 500_000

_planned: Final[set[int]] = set()
"""The hashes of the paths and sizes that this process has put into tasks. It is emptied when it is full."""
send_to_clients: Callable[[Difference], object] | None = None
"""Set in a process that may run tasks."""
is_worker = False


class Difference(NamedTuple):
    path: str
    planned_bytes: int
    found_bytes: int
    host: str
    boot_id: str
    """It tells machines of the same name apart."""

    def describe(self, client_host: str) -> str:
        return (
            f"{self.path} has {self.found_bytes} bytes on {self.host}, and had {self.planned_bytes} on {client_host}: "
            "unless it has grown meanwhile, the result is wrong, so copy the same file to all machines"
        )

    def warning_here(self) -> str | None:
        """`None` if the read is another client's, or the worker has read this machine's own file."""
        host = os.uname().nodename
        if hash((self.path, self.planned_bytes)) not in _planned or (self.host, self.boot_id) == (host, _boot_id()):
            return None
        return self.describe(f"this client's machine {host}")


@functools.cache
def install() -> None:
    """In clients and in workers, since a task may be a client too."""
    patching.attach("open_file_size", _create_open_file)
    patching.attach("open_file_pickle", _pickle_open_file)
    patching.attach("open_file_check", _enter_open_file)
    patching.attach("block_size_check", _read_range)
    patching.attach("avro_size_check", _read_avro_range)
    patching.modify("parquet_sizes", _add_sizes_to_plans)
    patching.attach("parquet_size_check", _read_parquet_parts)
    patching.attach("fragment_size", _pickle_fragment)
    patching.attach("fragment_size_check", _unpack_fragment)


@functools.cache
def _boot_id() -> str:
    with contextlib.suppress(OSError), open("/proc/sys/kernel/random/boot_id") as file:
        return file.read().strip()
    return ""


def _size_of(path: object) -> int | None:
    """`None` unless it is a regular file. The reader reports a missing one in its own way."""
    try:
        stat = os.stat(path) if isinstance(path, str) else None
    except (OSError, ValueError):
        return None
    return stat.st_size if stat is not None and S_ISREG(stat.st_mode) else None


def _note_planned(path: str, size: int | None) -> int | None:
    if size is not None:
        if len(_planned) >= _PLANNED_MAX:
            _planned.clear()
        _planned.add(hash((path, size)))
    return size


def _is_local(filesystem: Any) -> bool:
    """For a file system of fsspec or of PyArrow. A subclass may keep its files elsewhere."""
    kind = type(filesystem)
    if kind.__name__ == "ArrowFSWrapper":
        return _is_local(filesystem.fs)
    return kind.__name__ == "LocalFileSystem" and kind.__module__.startswith(("fsspec.", "pyarrow."))


def _check(path: str, planned: int | None, *, is_part: bool) -> None:
    """`is_part` is true if the task reads a byte range or row groups, which were chosen for the planned size."""
    found = None if planned is None else _size_of(path)
    if planned is None or found is None or found == planned:
        return
    host = os.uname().nodename
    if is_part and found < planned:
        raise OSError(
            f"{path} has only {found} bytes on {host}, and its read was planned for {planned}: copy the same file to "
            "all machines, or read it again if it has changed"
        )
    if is_worker and send_to_clients is not None:
        # Each task reports it, since it may be another client's.
        send_to_clients(Difference(path, planned, found, host, _boot_id()))


# Text and bytes, which Dask reads through fsspec's `OpenFile`.


def _measure(file: Any) -> None:
    is_read = set(file.mode) <= set("rbt") and _is_local(file.fs)
    vars(file)[_SIZE] = _size_of(file.path) if is_read else None


def _create_open_file(original: Callable[..., None], file: Any, *args: Any, **kwargs: Any) -> None:
    original(file, *args, **kwargs)
    # An unpickled file gets its size from the client, or has none.
    if not is_worker:
        _measure(file)


def _pickle_open_file(original: Callable[[Any], tuple[Any, ...]], file: Any) -> tuple[Any, ...]:
    if _SIZE not in vars(file):
        # It is from before the first client, or from a task.
        _measure(file)
    reduced, size = original(file), _note_planned(file.path, vars(file)[_SIZE])
    return reduced if size is None or len(reduced) > 2 else (*reduced, {_SIZE: size})


def _enter_open_file(original: Callable[[Any], Any], file: Any) -> Any:
    _check(file.path, vars(file).get(_SIZE), is_part=False)
    return original(file)


def check_range(file: Any, end: int) -> None:
    """For a read of a part of an `OpenFile`, up to the byte `end`."""
    planned = getattr(file, _SIZE, None)
    if planned is not None:
        # A file that was measured only when it was pickled may have shrunk before.
        _check(file.path, max(planned, end), is_part=True)


def _read_range(original: Callable[..., bytes], lazy_file: Any, off: int, bs: int | None, delimiter: Any) -> bytes:
    if bs is not None:
        check_range(lazy_file, off + bs)
    return original(lazy_file, off, bs, delimiter)


def _read_avro_range(original: Callable[..., Any], file: Any, *args: Any) -> Any:
    # Its last range may reach beyond the end of the file.
    check_range(file, 0)
    return original(file, *args)


# Parquet.


def _names_file(part: Any) -> bool:
    """Another engine's parts may have any form."""
    return type(part) is dict and type(part.get("piece")) is tuple and type(part["piece"][0]) is str


def _add_sizes_to_plans(original: Any) -> None:
    """`_plan` is a property or a cached one, depending on Dask's release."""
    read_class = sys.modules["dask.dataframe.dask_expr.io.parquet"].ReadParquetFSSpec

    def plan_with_sizes(read: Any) -> Any:
        if _SIZED_PLAN not in vars(read):
            vars(read)[_SIZED_PLAN] = _with_sizes(_Dataset(read._dataset_info, original.__get__(read, read_class)))
        return vars(read)[_SIZED_PLAN]

    read_class._plan = property(plan_with_sizes)


@dataclasses.dataclass(eq=False)
class _Dataset:
    """The reads that the optimizer derives from one `read_parquet` share its `info`, and so its sizes."""

    info: dict[str, Any]
    plan: dict[str, Any]

    def __hash__(self) -> int:
        return id(self.info)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Dataset) and other.info is self.info and other.plan is self.plan


@functools.lru_cache(maxsize=8)
def _with_sizes(dataset: _Dataset) -> dict[str, Any]:
    """A copy of the plan, since Dask names a read after its own."""
    if dataset.plan["empty"] or not _is_local(dataset.info["fs"]):
        return dataset.plan
    size_of = functools.cache(_size_of)

    def with_size(part: Any) -> Any:
        if isinstance(part, list):
            return list(map(with_size, part))
        if not _names_file(part):
            return part
        path = part["piece"][0]
        return {**part, _SIZE: _note_planned(path, size_of(path))}

    return {**dataset.plan, "parts": with_size(list(dataset.plan["parts"]))}


def without_size(part: dict[str, Any]) -> dict[str, Any]:
    """The part as Dask has planned it, which is how the journals of all releases know it."""
    return {key: value for key, value in part.items() if key != _SIZE}


def check_parquet_parts(filesystem: Any, parts: Any) -> None:
    """For the argument of one task."""
    if _is_local(filesystem):
        for part in filter(_names_file, parts if isinstance(parts, list) else [parts]):
            piece = part["piece"]
            path, row_groups = piece[0], piece[1] if len(piece) > 1 else None
            _check(path, part.get(_SIZE), is_part=row_groups not in (None, [None]))


def _read_parquet_parts(original: Callable[[Any, Any], Any], reader: Any, part: Any) -> Any:
    check_parquet_parts(reader.fs, part)
    return original(reader, part)


def _pickle_fragment(original: Callable[[Any], tuple[Any, ...]], wrapper: Any) -> tuple[Any, ...]:
    """For `filesystem="arrow"`, whose tasks read whole files."""
    reduced = original(wrapper)
    if _SIZE not in vars(wrapper) and _is_local(wrapper._filesystem):
        path = wrapper._fragment_packed[1]
        vars(wrapper)[_SIZE] = _note_planned(path, _size_of(path))
    size = vars(wrapper).get(_SIZE)
    return reduced if size is None or len(reduced) > 2 else (*reduced, {_SIZE: size})


def _unpack_fragment(original: Callable[[Any], None], wrapper: Any) -> None:
    if wrapper._fragment_packed is not None:
        _check(wrapper._fragment_packed[1], vars(wrapper).get(_SIZE), is_part=False)
    original(wrapper)
