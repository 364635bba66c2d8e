"""The private parts of pandas, and of dask.dataframe's readers and partition functions, that the engine uses.

As in `expressions`, a missing name is a stub. The functions raise `InternalsChanged` for an unknown structure.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import numpy as np
import pandas as pd

from starling._dask_compat.expressions import InternalsChanged, import_private, is_missing
from starling._dask_compat.releases import version_of
from starling._protocol.portable_functions import PortableFunction

ArrowDatasetEngine: Final = import_private("dask.dataframe.io.parquet.arrow", "ArrowDatasetEngine")
boundary_slice: Final = import_private("dask.dataframe.methods", "boundary_slice")
concat_partitions: Final = import_private("dask.dataframe.core", "_concat")
finalize_std: Final = import_private("dask.dataframe.groupby", "_finalize_std")
finalize_var: Final = import_private("dask.dataframe.groupby", "_finalize_var")
partitioning_index: Final = import_private("dask.dataframe.shuffle", "partitioning_index")
shuffle_group: Final = import_private("dask.dataframe.shuffle", "shuffle_group")
TARGETS: Final = "_partitions"
"""The column in which Dask's shuffle has the new partition of each row."""

_read_csv: Final = import_private("dask.dataframe.io.csv", "_read_csv")
_NA_STRINGS: Final = import_private("pandas._libs.parsers", "STR_NA_VALUES")


@contextlib.contextmanager
def _reading(structure: str) -> Iterator[None]:
    try:
        yield
    except (AttributeError, LookupError, TypeError, ValueError) as error:
        raise InternalsChanged(f"{structure} has an unknown structure ({type(error).__name__})") from error


def hidden_folder(dataset: str, *owner: object) -> str:
    """The folder for the temporary files of a `to_parquet`. Readers skip it, and its owner removes it."""
    return f"{dataset.rstrip('/')}/.starling-{hashlib.blake2b(repr(owner).encode(), digest_size=16).hexdigest()}"


class ParquetDataset(NamedTuple):
    """What `read_parquet` has found out about its files."""

    filesystem: Any
    dataset: Any
    """A `pyarrow.dataset.Dataset`."""
    partition_names: list[str]
    index_names: list[str] | None
    meta: pd.DataFrame
    """With all columns, also those that the expression does not select."""


def parquet_dataset(read: Any) -> ParquetDataset:
    info = read._dataset_info
    with _reading("the dataset of read_parquet"):
        return ParquetDataset(info["fs"], info["ds"], info["partition_names"], info["index"], info["base_meta"])


def parquet_part_paths(read: Any) -> list[str]:
    """The file of each part, in order. A part is a file or some of its row groups, and a partition has one or more."""
    plan = read._plan
    with _reading("the plan of read_parquet"):
        partitions = [] if plan["empty"] else plan["parts"]
        return [part["piece"][0] for each in partitions for part in (each if isinstance(each, list) else [each])]


class CsvBlock(NamedTuple):
    file: Any
    """An `fsspec.core.OpenFile`."""
    offset: int
    length: int | None
    is_first: bool
    is_last: bool
    arguments: tuple[Any, ...]
    """For :attr:`CsvRead.function`. The first is the task that reads the bytes."""


class CsvRead(NamedTuple):
    """The arguments of a `read_csv`."""

    blocks: list[CsvBlock]
    blocksize: int | None
    reader: Any
    options: dict[str, Any]
    header: bytes
    sample: pd.DataFrame
    path_column: str | None
    checks_columns: bool
    """The option `enforce`."""
    has_all_blocks: bool
    """False if partitions may have been selected."""
    function: Callable[..., pd.DataFrame]
    """Takes a block's arguments and the keyword `columns`, and returns the partition."""


def is_csv_function(function: Any) -> bool:
    """True for the function of the tasks of a `read_csv`."""
    return type(function) is functools.partial and function.func is _read_csv


def csv_read(from_map: Any) -> CsvRead | None:
    """None if this `from_map` is not a `read_csv`."""
    if is_missing(_read_csv):
        raise InternalsChanged("dask.dataframe.io.csv._read_csv is missing")
    if not is_csv_function(from_map.func):
        return None
    with _reading("the expression of read_csv"):
        calls, selected = list(zip(*from_map.iterables, strict=True)), from_map.operand("_partitions")
        read = csv_read_of(from_map.func, calls if selected is None else [calls[number] for number in selected])
    return read._replace(has_all_blocks=selected is None)


def csv_read_of(function: Any, calls: Iterable[tuple[Any, ...]]) -> CsvRead:
    """From the function and the positional arguments of its tasks."""
    with _reading("the tasks of read_csv"):
        keywords = function.keywords
        return CsvRead(
            [
                CsvBlock(task.args[0], task.args[1], task.args[2], part[1], part[2], (task, part))
                for task, part in calls
            ],
            blocksize=keywords.get("blocksize"),
            reader=keywords["reader"],
            options=keywords["kwargs"],
            header=keywords["header"],
            sample=keywords["head"],
            path_column=keywords["colname"],
            checks_columns=keywords["enforce"],
            has_all_blocks=False,
            function=function,
        )


def csv_task_function(read: CsvRead, reader: Callable[..., pd.DataFrame]) -> Callable[..., pd.DataFrame]:
    """:attr:`CsvRead.function` with a replacement for `pandas.read_csv`."""
    return functools.partial(read.function, reader=reader)


def csv_passes_usecols(read: CsvRead) -> bool:
    """True if :attr:`CsvRead.function` gives its `columns` to pandas as `usecols`, and so parses no others."""
    has_default_options = read.options in ({}, {"header": "infer"}) and read.path_column is None
    return has_default_options and version_of("dask") >= (2027, 1)


def csv_without_usecols(read: CsvRead) -> CsvRead:
    """The same read, whose function parses all columns and selects afterwards. Any further option has that effect."""
    options = read.options | {"usecols": None}
    return read._replace(options=options, function=functools.partial(read.function, kwargs=options))


def csv_na_strings() -> list[str]:
    """The fields that pandas reads as missing values."""
    with _reading("pandas._libs.parsers.STR_NA_VALUES"):
        return sorted(_NA_STRINGS)


def from_pandas_data(from_pandas: Any) -> Any:
    """The frame or series that the program has passed."""
    with _reading("the expression of from_pandas"):
        return from_pandas.operand("frame")._data


@PortableFunction
def blocks_of(frame: pd.DataFrame) -> list[tuple[Any, Any]]:
    """The array of each of the frame's blocks, and the positions of its columns."""
    return [(block.values, block.mgr_locs.as_array) for block in frame._mgr.blocks]


@PortableFunction
def frame_from_blocks(blocks: Sequence[tuple[Any, Any]], index: pd.Index, columns: pd.Index) -> pd.DataFrame:
    """The inverse of :func:`blocks_of`. It does not copy."""
    if not pd.__version__.startswith("2."):
        from pandas.api.internals import create_dataframe_from_blocks

        return create_dataframe_from_blocks(blocks, index, columns)
    from pandas._libs.internals import BlockPlacement
    from pandas.core.internals.blocks import new_block
    from pandas.core.internals.managers import BlockManager

    built = [new_block(values, BlockPlacement(positions), ndim=2) for values, positions in blocks]
    manager = BlockManager(built, [columns, index])
    return pd.DataFrame._from_mgr(manager, manager.axes)


@PortableFunction
def concat_block_arrays(arrays: list[Any]) -> Any:
    """Concatenates the rows of blocks that have the same dtype."""
    first = arrays[0]
    if isinstance(first, np.ndarray):
        return np.concatenate(arrays, axis=-1)
    return first._concat_same_type(arrays, axis=1) if first.ndim == 2 else first._concat_same_type(arrays)


@PortableFunction
def buffers_of(array: Any) -> list[np.ndarray] | None:
    """The NumPy arrays that hold all values of a block or an index, or None if the values have no fixed width."""
    kinds = pd.arrays
    if type(array) is np.ndarray:
        return None if array.dtype.hasobject else [array]
    if type(array) in (kinds.IntegerArray, kinds.FloatingArray, kinds.BooleanArray):
        return [array._data, array._mask]
    if type(array) in (pd.Categorical, kinds.DatetimeArray, kinds.TimedeltaArray, kinds.PeriodArray):
        return [array._ndarray]
    return None


@PortableFunction
def array_from_buffers(template: Any, buffers: list[np.ndarray]) -> Any:
    """The inverse of :func:`buffers_of`, for an array like the template."""
    if type(template) is np.ndarray:
        return buffers[0]
    return type(template)(*buffers) if len(buffers) == 2 else template._from_backing_data(buffers[0])
