"""Makes Dask's tasks for `read_csv` convert only the columns that a computation needs.

Dask converts all of them, except that from 2027.1 on it skips the others if `read_csv` has no options.

The tasks remain Dask's function and pandas' parser, so every option, file system and irregular row has its usual
effect. Only the values of the other columns are no longer checked.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from typing import IO, Any, Final

import numpy as np
import pandas as pd
import pyarrow as pa
from fsspec.implementations.local import LocalFileSystem

from starling._core.journal_hooks import PlanVersion, has_plan
from starling._dask_compat.expressions import InternalsChanged, Task
from starling._dask_compat.frames import (
    CsvRead,
    csv_passes_usecols,
    csv_read_of,
    csv_task_function,
    csv_without_usecols,
    is_csv_function,
)
from starling._dask_compat.fused_tasks import replace_steps, with_call
from starling._dask_compat.graphs import Graph, GraphNode, Lowered
from starling._dask_compat.nested_calls import find_calls, replace_calls
from starling._declines import note_decline
from starling._frames.checks import pandas_quirks
from starling._frames.checks.self_checks import find_signature_change
from starling._frames.expressions import walk
from starling._frames.tasks.fast_paths import run_fast_path
from starling._frames.tasks.file_inspection import CLIENT_FILES_MAX
from starling._protocol.portable_functions import PortableFunction
from starling._settings.native import Mode, read_settings

_SKIPPED_DTYPE: Final = "S1"
"""The dtype of unneeded columns, which pandas converts fastest. With `usecols`, pandas would accept rows that have too
many fields."""
_COMPRESSION_RATIO: Final = 4
"""The assumed size of the text in a compressed file, relative to the size of the file."""
_REMOTE_SIZES_MAX: Final = 4
"""The number of remote files whose sizes are sampled. Each size may cost a request."""
_DATE_SAMPLE_ROWS: Final = 20
"""The number of rows from which a task finds out whether a column has ISO 8601 dates."""


def narrow_reads(lowered: Lowered) -> Graph:
    """A lowering pass that makes the expression's reads of CSV skip their unneeded columns.

    The reads within delayed objects stay as they are, which keeps their fingerprints. The mode `compare` changes no
    read, since Dask's tasks are its reference.
    """
    if lowered.expression is None or read_settings().mode not in (Mode.ON, Mode.REQUIRE):
        return lowered.graph
    expression_names = {expr._name for expr in walk([lowered.expression])}
    expression_tasks = _select_layers(lowered.graph, expression_names)
    if has_plan(PlanVersion.V1):
        narrowed = _narrow_nested_calls(expression_tasks)
    else:
        narrowed = replace_steps(expression_tasks, is_csv_function, _narrow_calls)
    return {**lowered.graph, **narrowed}


def _select_layers(graph: Graph, names: Collection[Hashable]) -> Graph:
    """The tasks of the layers with these names. The key of such a task is a tuple that begins with the name."""
    return {key: node for key, node in graph.items() if type(key) is tuple and key and key[0] in names}


def _narrow_nested_calls(graph: Graph) -> Graph:
    """Returns the tasks that read CSV, with narrowed calls.

    Unlike `replace_steps`, this also finds the read of a series, which is the argument of another call.
    """
    tasks = reading_tasks(graph)
    replacements: dict[int, Task] = {}
    for calls in group_calls(tasks.values()):
        narrowed_calls = _narrow_calls(calls)
        if narrowed_calls is not None:
            replacements.update(zip(map(id, calls), narrowed_calls, strict=True))
    return {key: replace_calls(task, replacements) for key, task in tasks.items()}


def reading_tasks(graph: Graph) -> Graph:
    """The tasks that call Dask's function for a block of CSV.

    The tasks of a layer are alike, so only one of each layer is searched.
    """
    example_by_layer = {key[0]: node for key, node in graph.items() if type(key) is tuple and key}
    reading_layers = {name for name, example in example_by_layer.items() if group_calls([example])}
    return _select_layers(graph, reading_layers)


def group_calls(nodes: Iterable[GraphNode]) -> list[list[Task]]:
    """Finds the calls of Dask's function for a block of CSV within these tasks.

    The calls of a group belong to the same `read_csv`, and select the same columns.
    """
    groups: dict[tuple[int, str], list[Task]] = {}
    for node in nodes:
        for call in find_calls(node, is_csv_function):
            # The function is a `partial` with the options of one `read_csv`. A list of columns cannot be hashed.
            group_key = (id(call.func), repr(call.kwargs.get("columns")))
            groups.setdefault(group_key, []).append(call)
    return list(groups.values())


def _narrow_calls(calls: list[Task]) -> list[Task] | None:
    """Returns a replacement for each call of one group, or None to keep them."""
    try:
        read = csv_read_of(calls[0].func, (call.args for call in calls))
        columns = calls[0].kwargs.get("columns")
        if type(columns) is not list or find_signature_change("FromMapProjectable") or csv_passes_usecols(read):
            return None
        function = block_reader(read, columns)
        if function is not read.function and csv_bytes(read) >= read_settings().nbytes_min:
            return [with_call(call, function, *call.args) for call in calls]
    except InternalsChanged:
        note_decline("the tasks of read_csv have an unknown structure", calls[0].key)
    except OSError:
        note_decline("the size of a file is unknown", calls[0].key)
    return None


def csv_bytes(read: CsvRead) -> int:
    """Estimates the size of the uncompressed text that a read parses."""
    # A block that is a whole file has no length, so the file system must be asked.
    files = [block.file for block in read.blocks if block.length is None]
    if not files:
        return sum(block.length or 0 for block in read.blocks)
    is_local = type(files[0].fs) is LocalFileSystem
    sample_size_max = CLIENT_FILES_MAX if is_local else _REMOTE_SIZES_MAX
    stride = len(files) // (sample_size_max + 1) + 1
    sampled_files = files[::stride]
    sampled_bytes = 0
    for file in sampled_files:
        file_bytes = file.fs.size(file.path) or 0
        sampled_bytes += file_bytes * _COMPRESSION_RATIO if file.compression else file_bytes
    return int(sampled_bytes * len(files) // len(sampled_files))


def block_reader(read: CsvRead, columns: Collection[Hashable]) -> Callable[..., pd.DataFrame]:
    """Returns a replacement for Dask's function for a block, for calls that select no other columns than these.

    If there is nothing to gain, the result is `read.function` itself.
    """
    if csv_passes_usecols(read):
        # With `usecols`, pandas accepts rows with too many fields. Dask's tasks may need all columns, and refuse them.
        read = csv_without_usecols(read)

    # Dask adds the column of `include_path_column` after parsing.
    labels = list(read.sample.columns.drop(read.path_column or []))
    needed = set(columns)
    if not _can_narrow(read, labels):
        return read.function
    # pandas renames a repeated column `x` to `x.1`, which inherits the dtype of `x`. So `x` must keep its dtype.
    needed |= {label.rpartition(".")[0] for label in needed if isinstance(label, str)}
    kept = [label for label in labels if label in needed]
    skipped = [label for label in labels if label not in needed]

    changed_options: dict[str, Any] = {}
    needed_dates = []
    if all_dates := read.options.get("parse_dates"):
        needed_dates = [label for label in all_dates if label in needed]
        changed_options["parse_dates"] = needed_dates
    if read.options.get("engine") == "pyarrow":
        # pyarrow takes an empty list for all columns.
        changed_options["usecols"] = kept or labels[:1]
        plain_dates = []
    else:
        given_dtypes = _given_dtypes(read, kept)
        changed_options["dtype"] = given_dtypes | _skipping_dtypes(read, skipped)
        plain_dates = _select_plain_dates(read, needed_dates, given_dtypes, labels)
    if not skipped and not plain_dates:
        return read.function
    parse = functools.partial(parse_columns, read.reader, changed_options, skipped, plain_dates)
    return csv_task_function(read, parse)


def _given_dtypes(read: CsvRead, kept: list[Hashable]) -> dict[Hashable, Any]:
    """The program's option `dtype` as a dict. A single dtype applies to all kept columns."""
    dtype = read.options.get("dtype")
    if dtype is None:
        return {}
    if isinstance(dtype, dict):
        return dtype
    return dict.fromkeys(kept, dtype)


def _skipping_dtypes(read: CsvRead, skipped: list[Hashable]) -> dict[Hashable, str]:
    """The entries of the option `dtype` with which pandas spends the least time on the skipped columns."""
    if pandas_quirks.PARSES_CSV_SLOWLY:
        # These releases make a Python object of each skipped field, which they need not do for a number.
        numeric_labels = set(read.sample.select_dtypes("number").columns)
        skipped = [label for label in skipped if label not in numeric_labels]
    return dict.fromkeys(skipped, _SKIPPED_DTYPE)


def _select_plain_dates(
    read: CsvRead, dates: list[Hashable], given_dtypes: dict[Hashable, Any], labels: list[Hashable]
) -> list[Hashable]:
    """The columns among `dates` for which `_parse_dates` gives the same result as `read_csv`."""
    # `_parse_dates` does not implement this option of pandas 2.
    if "date_parser" in read.options:
        return []
    # A key that is no label may be the position of a column of dates.
    if not all(key in labels for key in given_dtypes):
        return []
    plain_dates = []
    for label in dates:
        # This test of the dtype is false for times with a zone.
        if label not in given_dtypes and pd.api.types.is_datetime64_dtype(read.sample[label].dtype):
            plain_dates.append(label)
    return plain_dates


def _can_narrow(read: CsvRead, labels: Sequence[Hashable]) -> bool:
    """False for pandas' Python parser, and wherever a label might mean a position or another column."""
    options = read.options
    if not _engine_selects_by_label(options, labels) or read.reader not in (pd.read_csv, pd.read_table):
        return False
    if not _has_simple_delimiter(options):
        return False
    if read.checks_columns or options.get("converters") or options.get("skipfooter"):
        return False
    # The C engine cannot convert `_SKIPPED_DTYPE` to another backend.
    if "dtype_backend" in options and options.get("engine") != "pyarrow":
        return False
    # Merging another mapping into a dict would lose its behaviour, such as the default of a `defaultdict`.
    dtype = options.get("dtype")
    if isinstance(dtype, Mapping) and type(dtype) is not dict:
        return False
    dates = options.get("parse_dates") or []
    if not isinstance(dates, list) or not all(label in labels for label in dates):
        return False
    # With any other index, pandas has taken the first fields of each row as its label.
    return isinstance(read.sample.index, pd.RangeIndex)


def _engine_selects_by_label(options: Mapping[str, Any], labels: Sequence[Hashable]) -> bool:
    """True if the parser is the C or the pyarrow engine, and a label in its options names the expected column."""
    are_labels_strings = all(type(label) is str for label in labels)
    has_given_names = options.get("names") is not None
    if options.get("engine") == "pyarrow":
        usecols = options.get("usecols")
        is_usecols_by_label = usecols is None or (isinstance(usecols, list) and set(usecols) == set(labels))
        return are_labels_strings and is_usecols_by_label and not has_given_names
    # A number among the given names could also be the position of another column.
    return options.get("engine") in (None, "c") and (are_labels_strings or not has_given_names)


def _has_simple_delimiter(options: Mapping[str, Any]) -> bool:
    """True for whitespace or a single byte. For any other delimiter, pandas uses its Python parser."""
    delimiter = options.get("delimiter") or options.get("sep", ",")
    return delimiter == r"\s+" or (isinstance(delimiter, str) and len(delimiter.encode()) == 1)


@PortableFunction
def parse_columns(
    reader: Callable[..., pd.DataFrame],
    changes: dict[str, Any],
    skipped: list[Hashable],
    dates: list[Hashable],
    text: IO[bytes],
    /,
    **options: Any,
) -> pd.DataFrame:
    """Returns `reader(text, **options)`, except that the `skipped` columns may be missing.

    `changes` has the options that skip those columns. `dates` has the columns that `_parse_dates` may parse.
    """

    def parse_all_columns() -> pd.DataFrame:
        text.seek(0)
        return reader(text, **options)

    return run_fast_path(
        "the skipping of unneeded columns of CSV",
        lambda: _parse_needed_columns(reader, options | changes, skipped, dates, text),
        parse_all_columns,
    )


@PortableFunction
def _parse_needed_columns(
    reader: Callable[..., pd.DataFrame],
    options: dict[str, Any],
    skipped: list[Hashable],
    dates: list[Hashable],
    text: IO[bytes],
) -> pd.DataFrame | None:
    """Parses the text with the options that skip columns. Returns None to decline an irregular block."""
    slow_dates = _find_slow_dates(reader, text, options, dates) if dates else []
    if slow_dates is None:
        return None
    if slow_dates:
        other_dates = [label for label in options["parse_dates"] if label not in slow_dates]
        dtypes = options["dtype"] | dict.fromkeys(slow_dates, "str")
        options = options | {"dtype": dtypes, "parse_dates": other_dates}
    try:
        frame = reader(text, **options)
    except pa.ArrowKeyError:
        # This file lacks a column in the `usecols` of the pyarrow engine.
        return None
    # If the first row has too many fields, pandas takes some as the index, and confuses the dtypes.
    if not isinstance(frame.index, pd.RangeIndex):
        return None
    frame = frame.drop(columns=skipped, errors="ignore")
    for label in slow_dates:
        times = _parse_dates(frame[label], options)
        if times is None:
            return None
        frame[label] = times
    return frame


@PortableFunction
def _find_slow_dates(
    reader: Callable[..., pd.DataFrame], text: IO[bytes], options: dict[str, Any], dates: list[Hashable]
) -> list[Hashable] | None:
    """The columns among `dates` whose first values are not in ISO 8601, for which pandas has a fast parser.

    Returns None if those columns cannot be read alone.
    """
    as_strings = {"dtype": "str", "usecols": dates, "parse_dates": False, "nrows": _DATE_SAMPLE_ROWS}
    try:
        sample = reader(text, **options | as_strings)
    except ValueError:
        # pandas refuses `usecols` if the rows have other fields than the header or the option `names`.
        return None
    text.seek(0)
    slow_dates = []
    for label in dates:
        # An ISO date has a hyphen after the four digits of its year. A missing value is no string.
        if any(type(value) is str and value[4:5] != "-" for value in sample[label].tolist()):
            slow_dates.append(label)
    return slow_dates


@PortableFunction
def _parse_dates(strings: pd.Series, options: dict[str, Any]) -> np.ndarray | None:
    """Parses a column of dates as `read_csv` does with these options, but each distinct string only once.

    Returns None unless all strings have one format, and no time zone.
    """
    # `factorize` keeps the order of the strings. That matters, since pandas infers the format from the first.
    codes, distinct = pd.factorize(strings)
    date_format = options.get("date_format")
    if isinstance(date_format, dict):
        date_format = date_format.get(strings.name)
    is_day_first = options.get("dayfirst", False)
    try:
        times = pd.to_datetime(np.asarray(distinct, object), format=date_format, dayfirst=is_day_first)
    except ValueError:
        return None
    # Dask's sample has no time zone. For several zones, pandas 2 returns an index of objects.
    if not isinstance(times, pd.DatetimeIndex) or times.tz is not None:
        return None
    # A missing string has the code -1, which `allow_fill` turns into NaT.
    return np.asarray(times.array.take(codes, allow_fill=True))
