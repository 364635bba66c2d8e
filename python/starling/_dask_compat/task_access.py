"""Finds the `Access` of a task, from the records of the functions that it calls or is given."""

from __future__ import annotations

import enum
import functools
import sys
import types
from collections.abc import Iterable
from typing import Any, Final

from starling._dask_compat import block_functions
from starling._dask_compat.flat_tasks import flatten_with_keys
from starling._dask_compat.known_functions import Access, ReaderSource, record_of, unwrap_creation
from starling._dask_compat.lazy_tasks import BatchTask, ChainTask, LayerTask
from starling._dask_compat.sources import Repeat, class_name, repeat_for
from starling._protocol import serialization

_DATA_MODULES: Final = ("datetime", "decimal", "flox", "numpy", "pandas", "pyarrow._compute", "pyarrow.lib", "zoneinfo")
"""The objects of these modules, and of those below them, are only data."""
_DATA_CLASSES: Final = (bytearray, complex, range, type(...), enum.Enum)
_PARQUET_OPTIONS: Final = ("dask.PartitionObj", "pyarrow.ParquetFileFormat")
_PARSERS: Final = ("read_csv", "read_fwf", "read_json", "read_table")
_ENGINES: Final = ("ArrowDatasetEngine", "ArrowORCEngine")
_LEAVES: Final = frozenset((*serialization.PLAIN, slice))


class AccessFinder:
    """Examines each layer's pattern, function and container once."""

    def __init__(self) -> None:
        # Each entry keeps its object alive, so that the id stays its own.
        self._by_id: dict[int, tuple[Access, Any]] = {}

    def of_task(self, node: Any) -> Access:
        if type(node) in (BatchTask, ChainTask):
            return max(map(self.of_task, node.tasks))
        if type(node) is LayerTask and (pattern := node.layer.pattern) is not None:
            if pattern.are_variables_immutable:
                return self.of_value(pattern.example.literals)
            return self._of_values(node.literals())
        try:
            task, _ = flatten_with_keys(node.expand() if type(node) is LayerTask else node)
        except ValueError:
            return Access.WRITES
        return self._of_values(task.literals)

    def _of_values(self, values: Iterable[Any]) -> Access:
        objects = [value for value in values if type(value) not in _LEAVES]
        # A program has the same functions for each of its blocks.
        distinct = dict(zip(map(id, objects), objects, strict=True)).values()
        access = max(map(self.of_value, distinct), default=Access.NONE)
        if access is Access.UNKNOWN:
            others = [value for value in objects if not _is_pandas_parser(value)]
            # A parser that no known function feeds may read any path.
            if 0 < len(objects) - len(others) <= sum(map(_feeds_parser, others)):
                return max(map(self.of_value, others))
        return access

    def of_value(self, value: Any) -> Access:
        if type(value) is tuple and _LEAVES.issuperset(map(type, value)):
            return Access.NONE
        if (entry := self._by_id.get(id(value))) is None:
            # A container may contain itself.
            self._by_id[id(value)] = Access.UNKNOWN, value
            entry = self._by_id[id(value)] = self._examine(value), value
        return entry[0]

    def _examine(self, value: Any) -> Access:
        value = unwrap_creation(value)
        kind = type(value)
        if kind is dict:
            return self._of_values(value.values())
        if kind in (tuple, list, set, frozenset):
            return self._of_values(value)
        if kind is functools.partial or block_functions.is_toolz(value, "curry"):
            return self._of_values((value.func, *value.args, *(value.keywords or {}).values()))
        if block_functions.is_toolz(value, "Compose"):
            return self._of_values((value.first, *value.funcs))
        if kind.__name__ == "Aggregation" and kind.__module__ == "flox.aggregations":
            return self._of_values(vars(value).values())
        return self._of_function(value) if callable(value) else self._of_object(value)

    def _of_function(self, function: Any) -> Access:
        record = record_of(function) or record_of(_defining_method(function))
        if record is not None:
            return record.access
        return Access.NONE if _is_data_type(function) else Access.UNKNOWN

    def _of_object(self, value: Any) -> Access:
        return Access.NONE


class SourceFinder(AccessFinder):
    """Judges a read by its source, and not by its function. `READS` means that a second copy of the task is both safe
    and the only cure for a stall. Any other source is `UNKNOWN`, as is a lock, or an object of the user's."""

    def _of_function(self, function: Any) -> Access:
        record = record_of(function)
        if record is None or record.access is not Access.READS:
            return super()._of_function(function)
        if record.source not in (ReaderSource.PARQUET_PARTS, ReaderSource.ORC_PARTS):
            # Its source is among the other values of the task.
            return Access.NONE
        members = dict(vars(function))
        engine = members.pop("engine", None)
        if getattr(engine, "__name__", None) not in _ENGINES or not engine.__module__.startswith("dask."):
            return Access.UNKNOWN
        return self._of_values(members.values())

    def _of_object(self, value: Any) -> Access:
        if repeat_for(value) is Repeat.TASK:
            return Access.READS
        if class_name(value) == "numpy.ndarray" and value.dtype.hasobject:
            return Access.UNKNOWN
        if class_name(value) in _PARQUET_OPTIONS:
            return Access.NONE
        module = f"{type(value).__module__}."
        is_data = isinstance(value, _DATA_CLASSES) or any(module.startswith(f"{name}.") for name in _DATA_MODULES)
        # These modules also have classes of open files.
        if is_data and not hasattr(type(value), "close"):
            return Access.NONE
        if isinstance(value, tuple) and module.startswith(("dask.", "starling.")):
            return self._of_values(value)
        return Access.UNKNOWN


def _is_pandas_parser(value: object) -> bool:
    if type(value) is not types.FunctionType or value.__name__ not in _PARSERS:
        return False
    return value is getattr(sys.modules.get("pandas"), value.__name__, None)


def _feeds_parser(value: object) -> bool:
    record = record_of(value) if callable(value) else None
    return record is not None and record.feeds_parser


def _defining_method(function: object) -> object:
    """For a class method that one of Dask's expressions inherits, such as `Sum.chunk`: that of its base class."""
    if type(function) is not types.MethodType or not isinstance(function.__self__, type):
        return None
    if not function.__self__.__module__.startswith("dask."):
        return None
    for base in function.__self__.__mro__:
        if function.__name__ in vars(base):
            return getattr(base, function.__name__)
    return None


def _is_data_type(function: object) -> bool:
    """True for a class such as `list`, `numpy.float32` or `PCG64`: a container, a dtype or a random generator."""
    if not isinstance(function, type):
        return False
    if function.__module__ == "numpy":
        return issubclass(function, sys.modules["numpy"].generic)
    if function.__module__.startswith("numpy.random."):
        return issubclass(function, sys.modules["numpy.random"].BitGenerator)
    return function.__module__ == "builtins"
