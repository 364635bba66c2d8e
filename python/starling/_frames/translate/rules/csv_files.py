"""Lets the engine read local CSV itself, plain or in gzip. That needs no Python, and takes half to all of the time of
tasks, but gives no blocks.

The engine uses the types that Dask inferred, and fails wherever pandas might read another value. Tasks then take over.
"""

from __future__ import annotations

import contextlib
import csv
import functools
import gzip
import io
import itertools
import os
import re
import weakref
import zlib
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pandas as pd
import pyarrow as pa
from fsspec.implementations.local import LocalFileSystem
from pandas.api.types import infer_dtype

from starling._dask_compat.frames import CsvRead, csv_na_strings
from starling._frames.checks import pandas_quirks
from starling._frames.decline import Decline, require
from starling._frames.dtypes import BOOL, FLOAT64, INT64, Dtype, Kind, arrow_type, is_numpy, kind_of
from starling._frames.tasks.file_inspection import FileInspector, split_files
from starling._frames.translate import operators
from starling._frames.translate.column import Column
from starling._frames.translate.frame import Frame
from starling._frames.translate.sql import Statement
from starling._frames.translate.translator import FileTable, Translator
from starling._protocol.portable_functions import PortableFunction
from starling._sql.arrow_exchange import CsvFiles, is_number

TABLE: Final = "files"
_OPTIONS: Final = {
    *("header", "sep", "delimiter", "dtype", "usecols", "parse_dates"),
    *("na_values", "keep_default_na", "encoding", "engine", "low_memory"),
}
_COMPRESSED_EXTENSIONS: Final = (".gz", ".bz2", ".xz", ".zst")
"""The engine decompresses the files with these extensions, in any case, and no others."""
_SAMPLE_ROWS: Final = 20
_ISO_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d([ T]\d\d:\d\d:\d\d(\.\d+)?)?")
_LITERAL_WORDS: Final = "'true', 'false', 'inf', 'infinity'"
"""pandas infers booleans or floats from these words in any case, and Dask converts those to strings."""
_UNCHANGED_WORDS: Final = "'True', 'False', 'inf'"

_refused: Final[weakref.WeakSet[Any]] = weakref.WeakSet()
"""Dask's function for each `read_csv` whose shortcut has failed."""


def add_shortcut(translate: Translator, read: CsvRead, frame: Frame, labels: Sequence[Any]) -> None:
    """Offers the engine's reader for those columns of the scan that it supports, if it supports the files."""
    with contextlib.suppress(Decline):
        columns = {label: it for label, it in zip(labels, frame.columns, strict=True) if isinstance(it, Column)}
        source, texts = _open_table(translate.inspector, read, {label: it.dtype for label, it in columns.items()})
        table, values = translate.ctes.new_name("table"), {columns[label].sql: it for label, it in texts.items()}
        translate.tables[table] = FileTable(source, source.paths, len(source.paths) == len(read.blocks))
        translate.ctes.add_shortcut(frame.relation, values, table, functools.partial(record_refusal, read))


def select_columns(inspector: FileInspector, read: CsvRead, labels: Sequence[Any]) -> tuple[str, CsvFiles]:
    """A query for these columns of Dask's tasks, and the files that it reads as `TABLE`."""
    source, texts = _open_table(inspector, read, {label: read.sample[label].dtype for label in labels})
    require(len(texts) == len(labels), "a column that only pandas parses")
    outputs = ", ".join(f"{texts[label]} AS out{i}" for i, label in enumerate(labels))
    return Statement(f"SELECT {outputs} FROM {TABLE}").sql, source


def record_refusal(read: CsvRead) -> None:
    _refused.add(read.function)


def _open_table(inspector: FileInspector, read: CsvRead, dtypes: dict[Any, Dtype]) -> tuple[CsvFiles, dict[Any, str]]:
    """The files, and the SQL for each of these columns that the engine can parse."""
    paths, delimiter, nulls = _require_local_files(read), _require_delimiter(read), _require_nulls(read)
    _require_same_files(inspector, read)
    names = _require_names(read.header, delimiter)
    # With one column, a line of spaces is blank for pandas, and a value for the engine.
    require(len(names) > 1, "CSV with one column")
    rows, positions = _first_rows(paths[0], delimiter, len(names)), {name: i for i, name in enumerate(names)}
    types, texts = [pa.string()] * len(names), {}
    for label, dtype in dtypes.items():
        with contextlib.suppress(Decline):
            if (i := positions.get(label)) is not None:
                sample = [row[i] for row in rows if row[i] not in nulls]
                types[i], texts[label] = _field(f"field{i}", dtype, read, label, sample)
    schema = pa.schema([(f"field{i}", it) for i, it in enumerate(types)])
    return CsvFiles(paths, schema, delimiter, nulls), texts


def _require_local_files(read: CsvRead) -> list[str]:
    options, files = read.options, [block.file for block in read.blocks if block.is_first]
    require(read.function not in _refused and read.has_all_blocks, "CSV that the engine has refused, or a part of it")
    require(all(type(it.fs) is LocalFileSystem for it in files), "remote CSV")
    require(all(_has_same_codec(it.path, it.compression) for it in files), "CSV with this compression")
    require(
        options.keys() <= _OPTIONS
        and read.reader in (pd.read_csv, pd.read_table)
        and options.get("header") in ("infer", 0)
        and options.get("encoding") in (None, "utf-8", "utf8", "UTF-8")
        and options.get("engine") in (None, "c"),
        "read_csv with these options",
    )
    require(isinstance(read.sample.index, pd.RangeIndex), "CSV with more fields than names")
    paths = [file.path for file in files]
    require(len(set(paths)) == len(paths), "a file that is listed twice")
    return paths


def _has_same_codec(path: str, compression: str | None) -> bool:
    """True if the engine, which goes by the name, reads the text that Dask reads with this `compression`.

    Python's readers of xz and zstd stop at padding or at an empty frame, where the engine goes on. With bzip2, nearly
    all time is spent in the codec.
    """
    if compression is None:
        return not path.lower().endswith(_COMPRESSED_EXTENSIONS)
    return compression == "gzip" and path.lower().endswith(".gz")


def _require_delimiter(read: CsvRead) -> str:
    delimiter = read.options.get("delimiter") or read.options.get("sep", "," if read.reader is pd.read_csv else "\t")
    require(delimiter in tuple(",;|\t"), "this delimiter")
    return str(delimiter)


def _require_names(header: bytes, delimiter: str) -> list[str]:
    try:
        return list(pd.read_csv(pa.BufferReader(header), sep=delimiter).columns)
    except ValueError:
        raise Decline("a header that is not exactly the first line") from None


def _require_nulls(read: CsvRead) -> list[str]:
    extra = read.options.get("na_values")
    extra = [] if extra is None else [extra] if isinstance(extra, str) else extra
    # pandas matches a number in any spelling.
    is_supported = isinstance(extra, (list, tuple, set)) and all(type(it) is str and not is_number(it) for it in extra)
    require(is_supported, "these na_values")
    return sorted({*extra, *(csv_na_strings() if read.options.get("keep_default_na", True) else ())})


def _first_rows(path: str, delimiter: str, width: int) -> list[list[str]]:
    """Returns a sample of the first rows, which shows how the file spells its values.

    With that sample, the engine does not start on a file that it would refuse at once.
    """
    try:
        with io.TextIOWrapper(_open_text(path), encoding="utf-8", newline="") as file:
            rows = list(filter(None, itertools.islice(csv.reader(file, delimiter=delimiter), 1, _SAMPLE_ROWS)))
    except (OSError, EOFError, zlib.error, UnicodeError, csv.Error):
        raise Decline("a file that the client cannot read") from None
    require(all(len(row) == width for row in rows), "irregular CSV")
    return rows


def _field(name: str, dtype: Dtype, read: CsvRead, label: Any, sample: list[str]) -> tuple[pa.DataType, str]:
    """The type as which the engine parses a field, and the SQL for the column."""
    kind, dtypes = kind_of(dtype), read.options.get("dtype")
    is_inferred = dtypes is None or (isinstance(dtypes, dict) and label not in dtypes)
    if kind is Kind.STRING:
        # Booleans with blanks and very large integers are objects too.
        require(not is_inferred or infer_dtype(read.sample[label]) == "string", "objects")
        return pa.string(), _without_literals(name) if is_inferred else name
    if kind in (Kind.INTEGER, Kind.UNSIGNED) and not (is_numpy(dtype) and dtype == np.uint64):
        value = Column(name, dtype)
        return arrow_type(dtype), (operators.never_null(value) if is_numpy(dtype) else value).sql
    if is_numpy(dtype) and dtype == BOOL:
        has_digits = not is_inferred and sample[:1] in (["0"], ["1"])
        number = f"CASE WHEN {name} IN (0, 1) THEN {name} END" if has_digits else f"CAST({name} AS BIGINT)"
        return (
            pa.int64() if has_digits else pa.bool_(),
            f"({operators.never_null(Column(f'({number})', INT64)).sql} <> 0)",
        )
    if is_numpy(dtype) and kind is Kind.FLOAT:
        return pa.float64(), name if dtype == FLOAT64 else f"CAST({name} AS REAL)"
    require(str(dtype) == pandas_quirks.PARSED_TIME_DTYPE and all(map(_ISO_TIME.fullmatch, sample)), f"{dtype} in CSV")
    return arrow_type(dtype), name


def _without_literals(text: str) -> str:
    """Fails for a number or a boolean. If a block has only such values, Dask gives `7.0` for `007`."""
    refusal = f"CAST(CAST(concat({text}, ' is a literal among text') AS BIGINT) AS VARCHAR)"
    is_short = f"octet_length({text}) <= {len('infinity')}"
    is_word = f"{is_short} AND lower({text}) IN ({_LITERAL_WORDS}) AND {text} NOT IN ({_UNCHANGED_WORDS})"
    is_literal = f"CASE WHEN {text} < ':' THEN TRY_CAST(btrim({text}) AS DOUBLE) IS NOT NULL ELSE {is_word} END"
    return f"(CASE WHEN {is_literal} THEN {refusal} ELSE {text} END)"


def _require_same_files(inspector: FileInspector, read: CsvRead) -> None:
    last_blocks = (block for block in read.blocks if block.is_last)
    files = tuple((it.file.path, None if it.length is None else it.offset + it.length) for it in last_blocks)
    calls = [(chunk, read.header) for chunk in split_files(files)]
    for problem in inspector.inspect((files, read.header), _find_problem, calls):
        require(not problem, problem)


@PortableFunction
def _find_problem(files: Sequence[tuple[str, int | None]], header: bytes) -> str | None:
    """Checks files, each with its size at the call of `read_csv`. Returns a reason to decline, or an empty string."""
    try:
        for path, nbytes in files:
            with _open_text(path) as file:
                # Dask's tasks would read the old byte ranges, and the engine the whole file.
                if nbytes is not None and os.fstat(file.fileno()).st_size != nbytes:
                    return "a file that has changed since read_csv"
                # pandas matches columns by name, and the engine by position.
                if file.read(len(header)) != header:
                    return "CSV files with different headers"
    except (gzip.BadGzipFile, EOFError, zlib.error):
        return "a file that is not valid gzip"
    except OSError:
        return None
    return ""


@PortableFunction
def _open_text(path: str) -> Any:
    """The bytes that the engine would parse."""
    return gzip.open(path) if path.lower().endswith(".gz") else open(path, "rb")
