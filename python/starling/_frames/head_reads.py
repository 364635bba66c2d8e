"""Lets a `head` of files read only its rows, where Dask reads the whole partition.

Dask's optimizer moves a `head` down to the read, through all steps that keep the rows. A filter stops it.
"""

from __future__ import annotations

import contextlib
import functools
import os
from collections.abc import Callable
from typing import Any, ClassVar, Final

import pandas as pd
from fsspec.implementations.local import LocalFileSystem

from starling._dask_compat.expressions import Blockwise, BlockwiseIO, Task
from starling._dask_compat.frames import ArrowDatasetEngine, CsvRead, csv_read_of, is_csv_function, parquet_dataset
from starling._dask_compat.nested_calls import find_calls, replace_calls
from starling._dask_compat.parquet_reads import is_parquet_function, path_of_part
from starling._frames.checks.self_checks import find_signature_change
from starling._frames.csv_blocks import block_arguments
from starling._frames.decline import Decline, require
from starling._frames.expressions import Expr, operation_of, substitute, walk
from starling._frames.run.loop import logger
from starling._frames.tasks import first_rows
from starling._frames.tasks.csv_tasks import csv_bytes

_CSV_OPTIONS: Final = {
    *("header", "names", "usecols", "index_col", "skiprows", "sep", "delimiter", "skipinitialspace", "quotechar"),
    *("quoting", "escapechar", "encoding", "engine", "low_memory", "dtype", "parse_dates", "na_values"),
    *("keep_default_na", "thousands", "decimal"),
}
_ENCODINGS: Final = (None, "utf-8", "utf8", "UTF-8", "utf-8-sig", "latin1", "latin-1", "ISO-8859-1", "cp1252")
"""In these, a byte of 10 is always a line break."""
_ROWS_MAX: Final = 1000
_CSV_FIELDS_MAX: Final = 2**18
"""pandas infers dtypes anew for each chunk of a block, which has twice as many fields or more."""
_SIZE_DIVISOR: Final = 8
"""A partition below this fraction of `starling.native-min-size` is read whole."""
_OTHER_STEPS: Final = ("Partitions", "RepartitionToFewer")
"""The steps that follow or precede a `head`, and that, like blockwise steps, keep no state under their names."""


class FirstRows(BlockwiseIO):  # type: ignore[misc]
    """The partitions of a read, each of which may lack the rows after the first `count`."""

    _parameters: ClassVar = ["tasks", "example", "bounds"]

    @functools.cached_property
    def _name(self) -> str:
        return f"first_rows-{self.deterministic_token}"

    @property
    def _meta(self) -> Any:
        return self.example

    def _divisions(self) -> tuple[Any, ...]:
        return tuple(self.bounds)

    def _task(self, name: Any, index: int) -> Any:
        task = self.tasks.items[index]
        return Task(name, task.func, *task.args, **task.kwargs)

    def __dask_tokenize__(self) -> str:
        return str(self.tasks.token)


class _Tasks:
    """An opaque wrapper, which Dask neither traverses nor hashes."""

    def __init__(self, items: list[Task], token: str) -> None:
        self.items, self.token = items, token

    def __dask_tokenize__(self) -> str:
        return self.token


def shorten_reads(lowered: Expr, nbytes_min: int) -> Expr:
    """Takes the optimized sequence of a computation's results, before fusion. The keys of the result may be others."""
    steps = list(walk(lowered.operands))
    if not all(isinstance(step, Blockwise) or operation_of(step) in _OTHER_STEPS for step in steps):
        return lowered
    heads = {}
    for head in (step for step in steps if operation_of(step) == "BlockwiseHead"):
        try:
            heads[head._name] = head.substitute_parameters({"frame": _first_rows(head.frame, head.n, nbytes_min)})
        except Decline as decline:
            logger.debug("head reads whole partitions: %s", decline)
    return substitute([lowered], heads)[0] if heads else lowered


def _first_rows(frame: Expr, count: Any, nbytes_min: int) -> FirstRows:
    require(type(count) is int and 0 < count <= _ROWS_MAX, "this number of rows")
    is_selection = operation_of(frame) == "Partitions"
    source, numbers = (frame.frame, frame.partitions) if is_selection else (frame, range(frame.npartitions))
    read = source.operand("_expr") if operation_of(source) == "FusedIO" else source
    require(operation_of(read) in ("FromMapProjectable", "ReadParquetFSSpec"), "another step precedes it")
    require(not find_signature_change(operation_of(read)), "a change in Dask")
    shorten: Callable[[Task, int, int], Task]
    if operation_of(read) == "ReadParquetFSSpec":
        is_function, shorten = is_parquet_function, functools.partial(_shorten_parquet, _partition_names(read))
    else:
        is_function, shorten = is_csv_function, _shorten_csv
    tasks, is_changed = [], False
    for number in numbers:
        task, calls = source._task((source._name, number), number), {}
        for call in find_calls(task, is_function):
            with contextlib.suppress(Decline, OSError):
                # With one row of each fused file, pandas might take their labels for a range.
                calls[id(call)] = shorten(call, count + 1, nbytes_min // _SIZE_DIVISOR)
        tasks.append(replace_calls(task, calls))
        is_changed |= bool(calls)
    require(is_changed, "small files, or these options or dtypes")
    return FirstRows(_Tasks(tasks, f"{count} of {frame._name}"), frame._meta, frame.divisions)


def _partition_names(read: Expr) -> list[str]:
    """Declines unless the reader takes the rows of local files as they are."""
    dataset = parquet_dataset(read)
    require(read.engine is ArrowDatasetEngine and type(dataset.filesystem) is LocalFileSystem, "remote Parquet")
    is_plain = set(read.operand("kwargs") or ()) <= {"dtype_backend"} and not read.operand("filters")
    require(is_plain, "read_parquet with these options")
    return list(dataset.partition_names)


def _shorten_parquet(partition_names: list[str], call: Task, count: int, nbytes_min: int) -> Task:
    (part,) = call.args
    path = path_of_part(part)
    require(path and os.path.getsize(path) >= nbytes_min, "a small file, or several")
    return Task(call.key, first_rows.read_parquet_rows, call.func, count, partition_names, part)


def _shorten_csv(call: Task, count: int, nbytes_min: int) -> Task:
    read, columns = csv_read_of(call.func, [call.args]), call.kwargs["columns"]
    (block,) = read.blocks
    is_whole_prefix = block.is_last or (block.length or 0) >= first_rows.PREFIX_BYTES
    require(block.is_first and is_whole_prefix and csv_bytes(read) >= nbytes_min, "a small block, or a later one")
    # The rows of Dask's sample have the values that have decided its dtypes.
    count = max(count, len(read.sample))
    require(count * len(read.sample.columns) <= _CSV_FIELDS_MAX, "this number of rows")
    parse = functools.partial(first_rows.parse_first_rows, read.reader, count, _inferred_dtypes(read, columns))
    ((block_task, part),) = block_arguments(read)
    whole_block = functools.partial(block_task.func, *block_task.args)
    return Task(call.key, first_rows.read_csv_rows, read.function, parse, block.file, whole_block, part, columns)


def _inferred_dtypes(read: CsvRead, columns: list[Any]) -> dict[Any, Any]:
    """The dtypes that pandas finds from the values of a block. Declines if later rows could change the first ones."""
    options, given = read.options, read.options.get("dtype")
    require(
        options.keys() <= _CSV_OPTIONS
        and read.reader in (pd.read_csv, pd.read_table)
        and options.get("engine") in (None, "c")
        and options.get("encoding") in _ENCODINGS
        and not any(callable(value) for name, value in options.items() if name != "dtype"),
        "read_csv with these options",
    )
    inferred = {}
    for label in columns:
        if label == read.path_column:
            continue
        dtype = read.sample[label].dtype
        require(not isinstance(dtype, pd.CategoricalDtype), "later rows may have more categories")
        if given is None or (isinstance(given, dict) and label not in given) or dtype.kind == "M":
            # After a later word, the column has strings, which Dask converts to `True`.
            require(dtype.kind != "b", "inferred booleans")
            inferred[label] = dtype
    return inferred
