"""The steps of Dask's Parquet readers that come before the conversion to pandas.

The functions raise `InternalsChanged` for an unknown structure.
"""

from __future__ import annotations

import copy
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from starling._dask_compat import file_copies
from starling._dask_compat.expressions import import_private, selected_partitions
from starling._dask_compat.frames import _reading
from starling._protocol.portable_functions import PortableFunction

_Reader: Final = import_private("dask.dataframe.io.parquet.core", "ParquetFunctionWrapper")


def is_parquet_function(function: Any) -> bool:
    """True for the function of the tasks of a `ReadParquetFSSpec`."""
    return type(function) is _Reader


def path_of_part(part: Any) -> str | None:
    """None unless the argument of that function names one file."""
    with _reading("the plan of read_parquet"):
        path = part["piece"][0] if type(part) is dict else None
    return path if type(path) is str else None


@PortableFunction
def read_from(filesystem: Any, reader: Any, part: Any) -> Any:
    """`reader(part)` with the files of another file system."""
    reader = copy.copy(reader)
    if "fs" not in vars(reader):
        raise AttributeError("the reader has no file system")
    reader.fs = filesystem
    return reader(part)


def fsspec_reader(read: Any, columns: list[str]) -> Any:
    """The function that a `ReadParquetFSSpec` calls with a part, for these columns and the index."""
    with _reading("the reader of read_parquet"):
        return read._io_func.project_columns(columns)


def fsspec_parts(read: Any) -> list[Any]:
    """The argument of the reader for each partition."""
    with _reading("the plan of read_parquet"):
        return [] if read._plan["empty"] else [read._plan["parts"][number] for number in selected_partitions(read)]


@PortableFunction
def read_tables(reader: Any, part: Any) -> list[Any]:
    """The Arrow tables from which `reader(part)` builds its frame, after any filters. They may have more columns."""
    file_copies.check_parquet_parts(reader.fs, part)
    tables = []
    for item in part if isinstance(part, list) else [part]:
        options = {"schema": None, "filters": None, "partitions": (), **reader.common_kwargs, **item.get("kwargs", {})}
        path, groups, keys = item["piece"]
        groups = list(groups) if isinstance(groups, (list, tuple)) else [groups]
        columns = list(reader.columns)
        tables.append(reader.engine._read_table(path, reader.fs, groups, columns, partition_keys=keys, **options))
    return tables


class ArrowRead(NamedTuple):
    """The task of a `ReadParquetPyarrowFS` for one partition."""

    table_task: Any
    to_pandas: Any
    options: dict[str, Any]
    """The keyword arguments of `to_pandas`, which also takes the table."""


def arrow_reads(read: Any, columns: list[str] | None = None, partitions: Sequence[int] = ()) -> list[ArrowRead]:
    """By default for the columns and partitions that the expression selects."""
    with _reading("the tasks of read_parquet"):
        numbers = partitions or selected_partitions(read)
        if columns is not None:
            read = read.substitute_parameters({"columns": columns, "_series": False})
        tasks = (read._filtered_task(None, number) for number in numbers)
        return [ArrowRead(task.args[0], task.func, dict(task.kwargs)) for task in tasks]


class ArrowFiles(NamedTuple):
    """What a `ReadParquetPyarrowFS` has found out about its files."""

    filesystem: Any
    paths: list[str]
    sizes: list[int | None]
    schema: Any


def arrow_files(read: Any) -> ArrowFiles:
    info = read._dataset_info
    with _reading("the dataset of read_parquet"):
        return ArrowFiles(read.fs, [it.fragment.path for it in info["fragments"]], info["file_sizes"], info["schema"])


def dataset_version(read: Any) -> str:
    """A token that changes with the files."""
    with _reading("the dataset of read_parquet"):
        return str(read.checksum)
