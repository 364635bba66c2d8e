"""Fails a read if a local file is shorter on a worker than on the client that planned the read.

Each task that reads a local file carries the *planned size*, which the client saw, in a form that earlier releases
ignore. A longer file is read as on Dask, since it may simply have grown.
"""

from __future__ import annotations

import dataclasses
import functools
import os
import sys
from collections.abc import Callable
from stat import S_ISREG
from typing import Any, Final

from starling._dask_compat import patching

_SIZE: Final = "_starling_size"
"""The name under which the planned size is stored: as an attribute of fsspec's `OpenFile` or Dask's `FragmentWrapper`,
or as a key in the dict that describes a part of a Parquet read."""
_SIZED_PLAN: Final = "_starling_plan"

is_worker = False
may_have_own_copies = False
"""True in a worker's process, unless it belongs to a local cluster."""


@functools.cache
def install() -> None:
    """Patches Dask and fsspec to record and check sizes. Workers need both halves too, since a task may plan reads."""
    patching.attach("open_file_size", _create_open_file)
    patching.attach("open_file_pickle", _pickle_open_file)
    patching.attach("open_file_check", _enter_open_file)
    patching.attach("block_size_check", _read_range)
    patching.attach("avro_size_check", _read_avro_range)
    patching.modify("parquet_sizes", _add_sizes_to_plans)
    patching.attach("parquet_size_check", _read_parquet_parts)
    patching.attach("fragment_size", _pickle_fragment)
    patching.attach("fragment_size_check", _unpack_fragment)


def _size_of(path: object) -> int | None:
    """Returns the size of a regular file, or else `None`. A missing file is left for the actual read to report."""
    try:
        stat = os.stat(path) if isinstance(path, str) else None
    except (OSError, ValueError):
        return None
    return stat.st_size if stat is not None and S_ISREG(stat.st_mode) else None


def is_local(filesystem: Any) -> bool:
    """True for the `LocalFileSystem` of fsspec or PyArrow, but not for subclasses, whose files may not be local."""
    kind = type(filesystem)
    if kind.__name__ == "ArrowFSWrapper":
        return is_local(filesystem.fs)
    return kind.__name__ == "LocalFileSystem" and kind.__module__.startswith(("fsspec.", "pyarrow."))


def _check(path: str, planned: int | None, *, is_part: bool) -> None:
    """`is_part` is true if the task reads a byte range or row groups, which were chosen for the planned size."""
    found = None if planned is None else _size_of(path)
    if planned is None or found is None or found >= planned:
        return
    # Otherwise the program's own file was replaced, and reading all of it gives the right answer.
    if is_part or may_have_own_copies:
        raise OSError(
            f"{path} has only {found} bytes on {os.uname().nodename}, and its read was planned for {planned}: copy the "
            "same file to all machines, or read it again if it has changed"
        )


# Text and bytes, which Dask reads through fsspec's `OpenFile`.


def _measure(file: Any) -> None:
    is_read = set(file.mode) <= set("rbt") and is_local(file.fs)
    vars(file)[_SIZE] = _size_of(file.path) if is_read else None


def _create_open_file(original: Callable[..., None], file: Any, *args: Any, **kwargs: Any) -> None:
    original(file, *args, **kwargs)
    # An unpickled file gets its size from the client, or has none.
    if not is_worker:
        _measure(file)


def _pickle_open_file(original: Callable[[Any], tuple[Any, ...]], file: Any) -> tuple[Any, ...]:
    if _SIZE not in vars(file):
        # The `OpenFile` has no size yet if it was created in a task, or before the first client installed the patches.
        _measure(file)
    reduced = original(file)
    size = vars(file)[_SIZE]
    # The third item of a `__reduce__` tuple is the object's state. The size goes there, unless that item is in use.
    if size is None or len(reduced) > 2:
        return reduced
    return (*reduced, {_SIZE: size})


def _enter_open_file(original: Callable[[Any], Any], file: Any) -> Any:
    _check(file.path, vars(file).get(_SIZE), is_part=False)
    return original(file)


def check_range(file: Any, end: int) -> None:
    """Checks the size of an `OpenFile` before a task reads a byte range that ends at the offset `end`."""
    planned = getattr(file, _SIZE, None)
    if planned is not None:
        # `end` can exceed `planned`: the size may have been taken only at pickling, and the file may have shrunk since
        # Dask chose the ranges.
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


def _has_file_path(part: Any) -> bool:
    """True if a part has the form `{"piece": (path, ...)}`. A custom Parquet engine may use any other form."""
    return type(part) is dict and type(part.get("piece")) is tuple and type(part["piece"][0]) is str


def _add_sizes_to_plans(original: Any) -> None:
    """Replaces `ReadParquetFSSpec._plan` by a property that adds the file sizes to Dask's plan.

    `original` is a `property` or a `cached_property`, depending on Dask's release. Calling `__get__` works for both.
    """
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
    """Returns a copy of the plan in which each part has the size of its file.

    Dask's own plan must stay unchanged, since the name (the token) of the read depends on it.
    """
    if dataset.plan["empty"] or not is_local(dataset.info["fs"]):
        return dataset.plan
    size_of = functools.cache(_size_of)

    def with_size(part: Any) -> Any:
        if isinstance(part, list):
            return list(map(with_size, part))
        if not _has_file_path(part):
            return part
        path = part["piece"][0]
        return {**part, _SIZE: size_of(path)}

    return {**dataset.plan, "parts": with_size(list(dataset.plan["parts"]))}


def without_size(part: dict[str, Any]) -> dict[str, Any]:
    """Returns the part without the planned size, so that its fingerprint in a journal is the same in all releases."""
    return {key: value for key, value in part.items() if key != _SIZE}


def check_parquet_parts(filesystem: Any, parts: Any) -> None:
    """Checks the sizes of the files that one task reads. `parts` is a single part or a list of parts."""
    if is_local(filesystem):
        for part in filter(_has_file_path, parts if isinstance(parts, list) else [parts]):
            piece = part["piece"]
            path = piece[0]
            row_groups = piece[1] if len(piece) > 1 else None
            _check(path, part.get(_SIZE), is_part=row_groups not in (None, [None]))


def _read_parquet_parts(original: Callable[[Any, Any], Any], reader: Any, part: Any) -> Any:
    check_parquet_parts(reader.fs, part)
    return original(reader, part)


def _pickle_fragment(original: Callable[[Any], tuple[Any, ...]], wrapper: Any) -> tuple[Any, ...]:
    """For `filesystem="arrow"`, whose tasks read whole files."""
    reduced = original(wrapper)
    if _SIZE not in vars(wrapper) and is_local(wrapper._filesystem):
        path = wrapper._fragment_packed[1]
        vars(wrapper)[_SIZE] = _size_of(path)
    size = vars(wrapper).get(_SIZE)
    # As in `_pickle_open_file`, the size travels as the object's state.
    if size is None or len(reduced) > 2:
        return reduced
    return (*reduced, {_SIZE: size})


def _unpack_fragment(original: Callable[[Any], None], wrapper: Any) -> None:
    if wrapper._fragment_packed is not None:
        _check(wrapper._fragment_packed[1], vars(wrapper).get(_SIZE), is_part=False)
    original(wrapper)
