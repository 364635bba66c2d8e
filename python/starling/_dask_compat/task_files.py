"""Finds the files that a task of a Dask graph reads, from its literals."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from starling._dask_compat.flat_tasks import OperandKind, flatten_with_keys
from starling._dask_compat.known_functions import Access
from starling._dask_compat.lazy_tasks import LayerTask, LazyTask
from starling._dask_compat.task_access import AccessFinder
from starling._protocol import serialization

_DEPTH_MAX: Final = 12
_ITEMS_MAX: Final = 10_000
"""For each literal, which may be the user's data. The items of a list share what is left."""
_PLAIN: Final = frozenset((*serialization.PLAIN, slice))
_WRAPPED: Final = ("array", "_array", "datastore", "_manager")
"""The attributes through which xarray's lazy arrays lead to their file."""


def find_files(node: Any) -> frozenset[str]:
    """Raises `ValueError` if the task has an unknown form."""
    if type(node) is LayerTask and node.layer.pattern is not None:
        literals = node.literals()
    else:
        literals = flatten_with_keys(node.expand() if isinstance(node, LazyTask) else node)[0].literals
    files: set[str] = set()
    for literal in literals:
        if type(literal) not in _PLAIN:
            files.update(_paths_in(literal, _DEPTH_MAX, _ITEMS_MAX))
    return frozenset(files)


def find_files_of_readers(node: Any, finder: AccessFinder) -> frozenset[str] | None:
    """For a task that also writes: the files among the arguments of its known readers. `None` for an unknown form."""
    try:
        task, _ = flatten_with_keys(node.expand() if isinstance(node, LazyTask) else node)
    except ValueError:
        return None
    structure = task.structure

    def operands_of(call: int, kind: OperandKind) -> list[int]:
        return [index for found, index in map(structure.resolve, structure.calls[call][0]) if found == kind]

    def accesses_of(call: int) -> set[Access]:
        literals = [task.literals[index] for index in operands_of(call, OperandKind.LITERAL)]
        return {finder.of_value(literal) for literal in literals if callable(literal)}

    # The arguments of a reader may be lists, which further calls build.
    stack = [call for call in range(len(structure.calls)) if Access.READS in accesses_of(call)]
    files: set[str] = set()
    seen = set(stack)
    while stack:
        call = stack.pop()
        if Access.WRITES in accesses_of(call):
            return None
        for index in operands_of(call, OperandKind.LITERAL):
            files.update(_paths_in(task.literals[index], _DEPTH_MAX, _ITEMS_MAX))
        stack += set(operands_of(call, OperandKind.CALL)) - seen
        seen.update(stack)
    return frozenset(files)


def _paths_in(value: Any, depth: int, items_max: int) -> Iterator[str]:
    """The files of the sources in a literal. It opens none."""
    package, kind = type(value).__module__.partition(".")[0], type(value).__name__
    if depth == 0:
        return
    if (package, kind) == ("fsspec", "OpenFile"):
        yield value.fs.unstrip_protocol(value.path).removeprefix("file://")
    elif (package, kind) == ("zarr", "Array") and hasattr(value, "store_path"):
        yield str(value.store_path).removeprefix("file://")
    elif (package, kind) == ("dask", "FragmentWrapper"):
        yield value.fragment.path
    elif (package, kind) == ("xarray", "CachingFileManager"):
        yield from (path for path in value._args[:1] if isinstance(path, str))
    elif package == "xarray":
        for name in _WRAPPED if kind not in ("DataArray", "Dataset") else ():
            yield from _paths_in(getattr(value, name, None), depth - 1, items_max)
    elif type(value) is dict and type(value.get("piece")) in (list, tuple):
        # A part of `read_parquet`.
        yield from (path for path in value["piece"][:1] if isinstance(path, str))
    elif type(value) in (list, tuple) and len(value) <= items_max and not _PLAIN.issuperset(map(type, value)):
        for item in value:
            yield from _paths_in(item, depth - 1, items_max // len(value))
