"""Makes Dask's tasks for `read_csv` convert only the columns that a computation needs. Dask converts all of them.

The tasks remain Dask's function and pandas' parser, so every option, file system and irregular row has its usual
effect. Only the values of the other columns are no longer checked.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final

import numpy as np
import pandas as pd
from fsspec.implementations.local import LocalFileSystem

from starling._dask_compat.expressions import InternalsChanged, Task
from starling._dask_compat.frames import CsvRead, csv_read_of, csv_task_function, is_csv_function
from starling._dask_compat.fused_tasks import replace_steps, with_call
from starling._dask_compat.graphs import Graph, Lowered
from starling._dask_compat.nested_calls import find_calls, replace_calls
from starling._frames.checks import pandas_quirks
from starling._frames.checks.self_checks import find_signature_change
from starling._frames.expressions import walk
from starling._frames.settings import has_journal
from starling._frames.tasks.file_inspection import CLIENT_FILES_MAX
from starling._protocol.portable_functions import PortableFunction
from starling._settings.native import Mode, read_settings

_SKIPPED: Final = "S1"
"""The dtype that pandas converts fastest. With `usecols`, it would accept rows that have too many fields."""
_COMPRESSION_RATIO: Final = 4
_REMOTE_SIZES_MAX: Final = 4
"""Each size may cost a request."""
_DATE_SAMPLE_ROWS: Final = 20
_DATE_OPTIONS: Final = frozenset(("date_parser", "dtype_backend"))
"""They affect dates, and `_parse_dates` lacks them."""


def narrow_reads(lowered: Lowered) -> Graph:
    """A lowering pass for the expression's own reads, and not those of delayed objects that it takes. With `compare`,
    Dask's tasks stay the reference."""
    if lowered.expression is None or read_settings().mode not in (Mode.ON, Mode.REQUIRE):
        return lowered.graph
    names = {expr._name for expr in walk([lowered.expression])}
    own = {key: node for key, node in lowered.graph.items() if type(key) is tuple and key and key[0] in names}
    narrow = replace_steps(own, is_csv_function, _narrow_tasks) if has_journal() else _narrow_nested_calls(own)
    return {**lowered.graph, **narrow}


def _narrow_nested_calls(graph: Graph) -> Graph:
    """Also finds the read of a series, which is the argument of another call."""
    nodes = reading_tasks(graph)
    replacements: dict[int, Task] = {}
    for calls in group_calls(nodes.values()):
        replacements.update(zip(map(id, calls), _narrow_tasks(calls) or (), strict=False))
    return {key: replace_calls(node, replacements) for key, node in nodes.items()}


def reading_tasks(graph: Graph) -> Graph:
    """The tasks that call Dask's function for a block. One of each layer stands for all."""
    layered = {key: node for key, node in graph.items() if type(key) is tuple and key}
    examples = {key[0]: node for key, node in layered.items()}
    names = {name for name, node in examples.items() if group_calls([node])}
    return {key: node for key, node in layered.items() if key[0] in names}


def group_calls(nodes: Iterable[Any]) -> list[list[Task]]:
    """The calls of Dask's function for a block within these tasks, by their `read_csv` and their columns."""
    groups: dict[tuple[int, str], list[Task]] = {}
    for node in nodes:
        for call in find_calls(node, is_csv_function):
            groups.setdefault((id(call.func), repr(call.kwargs.get("columns"))), []).append(call)
    return list(groups.values())


def _narrow_tasks(tasks: list[Task]) -> list[Task] | None:
    with contextlib.suppress(OSError, InternalsChanged):
        read, columns = csv_read_of(tasks[0].func, (task.args for task in tasks)), tasks[0].kwargs.get("columns")
        if type(columns) is list and not find_signature_change("FromMapProjectable"):
            function = block_reader(read, columns)
            if function is not read.function and csv_bytes(read) >= read_settings().nbytes_min:
                return [with_call(task, function, *task.args) for task in tasks]
    return None


def csv_bytes(read: CsvRead) -> int:
    """An estimate of the size of the text."""
    whole_files = [block.file for block in read.blocks if block.length is None]
    if not whole_files:
        return sum(block.length or 0 for block in read.blocks)
    count_max = CLIENT_FILES_MAX if type(whole_files[0].fs) is LocalFileSystem else _REMOTE_SIZES_MAX
    sample = whole_files[:: len(whole_files) // (count_max + 1) + 1]
    nbytes = sum((file.fs.size(file.path) or 0) * (_COMPRESSION_RATIO if file.compression else 1) for file in sample)
    return int(nbytes * len(whole_files) // len(sample))


def block_reader(read: CsvRead, columns: Collection[Any]) -> Callable[..., Any]:
    """Dask's function for a block, for calls that select no other columns than these."""
    labels, options, needed = list(read.sample.columns.drop(read.path_column or [])), read.options, set(columns)
    if not _can_narrow(read, labels):
        return read.function
    # A repeated name `x` becomes `x.1`, and inherits the dtype of `x`.
    needed |= {label.rpartition(".")[0] for label in needed if isinstance(label, str)}
    kept, skipped = [it for it in labels if it in needed], [it for it in labels if it not in needed]
    dates = [label for label in options.get("parse_dates") or () if label in needed]
    changes: dict[str, Any] = {"parse_dates": dates} if options.get("parse_dates") else {}
    if options.get("engine") == "pyarrow":
        changes, dates = changes | {"usecols": kept or labels[:1]}, []
    else:
        dtype = options.get("dtype")
        dtypes = dtype if isinstance(dtype, dict) else {} if dtype is None else dict.fromkeys(kept, dtype)
        numbers = set(read.sample.select_dtypes("number").columns) if pandas_quirks.PARSES_CSV_SLOWLY else set()
        changes["dtype"] = dtypes | {label: _SKIPPED for label in skipped if label not in numbers}
        has_plain_dates = _DATE_OPTIONS.isdisjoint(options) and all(label in labels for label in dtypes)
        dates = [
            it
            for it in dates
            if has_plain_dates and it not in dtypes and pd.api.types.is_datetime64_dtype(read.sample[it].dtype)
        ]
    if not skipped and not dates:
        return read.function
    return csv_task_function(read, functools.partial(parse_columns, read.reader, changes, skipped, dates))


def _can_narrow(read: CsvRead, labels: Sequence[Any]) -> bool:
    """False for pandas' Python parser, and wherever a label might mean a position or another column."""
    options, dates, dtype = read.options, read.options.get("parse_dates") or [], read.options.get("dtype")
    delimiter = options.get("delimiter") or options.get("sep", ",")
    has_names = all(type(label) is str for label in labels)
    if options.get("engine") == "pyarrow":
        usecols = options.get("usecols")
        is_by_name = usecols is None or (isinstance(usecols, list) and set(usecols) == set(labels))
        is_supported = has_names and is_by_name and options.get("names") is None
    else:
        is_supported = options.get("engine") in (None, "c") and (has_names or options.get("names") is None)
    return (
        is_supported
        and read.reader in (pd.read_csv, pd.read_table)
        and (delimiter == r"\s+" or (isinstance(delimiter, str) and len(delimiter.encode()) == 1))
        and not (read.checks_columns or options.get("converters") or options.get("skipfooter"))
        and (type(dtype) is dict or not isinstance(dtype, Mapping))
        and isinstance(dates, list)
        and all(label in labels for label in dates)
        and isinstance(read.sample.index, pd.RangeIndex)
    )


@PortableFunction
def parse_columns(
    reader: Any, changes: dict[str, Any], skipped: list[Any], dates: list[Any], text: Any, /, **options: Any
) -> pd.DataFrame:
    """`reader(text, **options)`, which may lack the `skipped` columns. `changes` are the options that skip them."""
    # Whatever fails here, the unchanged call gives pandas' own result or error.
    with contextlib.suppress(Exception):
        narrow = options | changes
        if slow_dates := dates and _find_slow_dates(reader, text, narrow, dates):
            narrow["dtype"] = narrow["dtype"] | dict.fromkeys(slow_dates, "str")
            narrow["parse_dates"] = [label for label in narrow["parse_dates"] if label not in slow_dates]
        frame = reader(text, **narrow)
        # If the first row has too many fields, pandas takes some as the index, and confuses the dtypes.
        if isinstance(frame.index, pd.RangeIndex):
            frame = frame.drop(columns=skipped, errors="ignore")
            for label in slow_dates:
                frame[label] = _parse_dates(frame[label], options)
            return frame
    text.seek(0)
    return reader(text, **options)


@PortableFunction
def _find_slow_dates(reader: Any, text: Any, options: dict[str, Any], dates: list[Any]) -> list[Any]:
    """The columns of dates that do not begin as in ISO 8601."""
    as_text = {"dtype": "str", "usecols": dates, "parse_dates": False, "nrows": _DATE_SAMPLE_ROWS}
    sample = reader(text, **options | as_text)
    text.seek(0)
    return [label for label in dates if any(type(it) is str and it[4:5] != "-" for it in sample[label].tolist())]


@PortableFunction
def _parse_dates(strings: pd.Series, options: dict[str, Any]) -> np.ndarray:
    """Parses each distinct string once. They keep their order, since pandas infers the format from the first."""
    codes, distinct = pd.factorize(strings)
    formats = options.get("date_format")
    date_format = formats.get(strings.name) if isinstance(formats, dict) else formats
    times = pd.to_datetime(np.asarray(distinct, object), format=date_format, dayfirst=options.get("dayfirst", False))
    if times.tz is not None:
        raise ValueError("Dask's sample has no time zone")
    return np.asarray(times.array.take(codes, allow_fill=True))
