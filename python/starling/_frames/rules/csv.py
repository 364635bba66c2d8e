"""Translates `read_csv` of local files. The engine uses the types that Dask inferred, without inference or error
recovery."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

import pandas as pd
import pyarrow as pa
from fsspec.implementations.local import LocalFileSystem
from pandas.api.types import infer_dtype, is_object_dtype

from starling._dask_compat.frames import CsvRead, csv_na_strings, csv_read
from starling._frames import operators, pandas_quirks
from starling._frames.by_value import pickled_by_value
from starling._frames.column import Value, require_column, table_column
from starling._frames.decline import Decline, UnsupportedColumn, require
from starling._frames.dtypes import Dtype, Kind, arrow_type, dtypes_of, kind_of, labels_of
from starling._frames.expressions import Expr
from starling._frames.file_inspection import split_files
from starling._frames.frame import Frame
from starling._frames.translator import FileTable, Translator, rule
from starling._sql.arrow_exchange import CsvFiles

_OPTIONS: Final = {"header", "sep", "delimiter", "dtype", "usecols", "parse_dates"}
_PARSED: Final = ("int64", "Int64", "float64", pandas_quirks.PARSED_TIME_DTYPE)


@dataclass(frozen=True, kw_only=True)
class ObjectStrings(UnsupportedColumn):
    """A string column that pandas 2 reads as `object`. It is unsupported until Dask's `ArrowStringConversion` is
    applied."""

    converted: Value


@rule("FromMapProjectable")
def _read(translate: Translator, expr: Expr) -> Frame:
    read = _require_csv(expr)
    paths, options = csv_files(expr), read.options
    delimiter = options.get("delimiter") or options.get("sep", ",")
    is_supported = options.keys() <= _OPTIONS and options.get("header") in ("infer", 0) and delimiter in tuple(",;|\t")
    require(is_supported and read.reader is pd.read_csv and not read.path_column, "read_csv with these options")
    require(isinstance(read.sample.index, pd.RangeIndex), "CSV with more fields than names")
    _require_same_files(translate, read)

    names = list(pd.read_csv(pa.BufferReader(read.header), sep=delimiter).columns)
    # With one column, a line of spaces is blank for pandas, and a value for the engine.
    require(len(names) > 1 and set(labels_of(expr._meta)) <= set(names), "CSV with this header")
    dtypes = dict(zip(labels_of(expr._meta), dtypes_of(expr._meta), strict=True))
    types = [arrow_type(dtypes[name]) if str(dtypes.get(name)) in _PARSED else pa.string() for name in names]
    schema = pa.schema([(f"field{i}", item) for i, item in enumerate(types)])
    # Booleans with blanks and very large integers are objects too.
    objects = [
        name for name, dtype in dtypes.items() if is_object_dtype(dtype) and infer_dtype(read.sample[name]) == "string"
    ]
    dtypes |= dict.fromkeys(objects, pd.StringDtype("pyarrow"))
    frame = translate.scan(
        expr,
        FileTable(CsvFiles(paths, schema, delimiter, csv_na_strings()), paths, len(paths) == expr.npartitions),
        [_column(f"field{names.index(name)}", dtype) for name, dtype in dtypes.items()],
        [UnsupportedColumn("the row numbers of CSV")],
        UnsupportedColumn("the order of CSV", is_layout=True),
        UnsupportedColumn("the blocks of CSV", is_layout=True),
        is_costly=True,
    )
    columns = (
        ObjectStrings("the dtype object", has_no_fallback=True, converted=value) if name in objects else value
        for name, value in zip(dtypes, frame.columns, strict=True)
    )
    return replace(frame, columns=tuple(columns))


def _require_csv(expr: Expr) -> CsvRead:
    read = csv_read(expr)
    if read is None or expr.operand("_partitions") is not None:
        raise Decline("from_map")
    return read


def csv_files(expr: Expr) -> list[str]:
    """The paths that a `from_map` reads. Declines unless they are local CSV files."""
    files = [block.file for block in _require_csv(expr).blocks if block.is_first]
    require(
        all(type(item.fs) is LocalFileSystem and not item.compression for item in files), "compressed or remote CSV"
    )
    paths = [file.path for file in files]
    require(len(set(paths)) == len(paths), "a file that is listed twice")
    return paths


def _require_same_files(translate: Translator, read: CsvRead) -> None:
    last_blocks = (block for block in read.blocks if block.is_last)
    files = tuple((it.file.path, None if it.length is None else it.offset + it.length) for it in last_blocks)
    calls = [(chunk, read.header) for chunk in split_files(files)]
    for problem in translate.inspector.inspect((files, read.header), _find_problem, calls):
        require(not problem, problem)


@pickled_by_value
def _find_problem(files: Sequence[tuple[str, int | None]], header: bytes) -> str | None:
    """Checks files, each with its size at the call of `read_csv`. Returns a reason to decline, or an empty string."""
    try:
        for path, nbytes in files:
            with open(path, "rb", buffering=0) as file:
                # Dask's tasks would read the old byte ranges, and the engine the whole file.
                if nbytes is not None and os.fstat(file.fileno()).st_size != nbytes:
                    return "a file that has changed since read_csv"
                # pandas matches columns by name, and the engine by position.
                if file.read(len(header)) != header:
                    return "CSV files with different headers"
    except OSError:
        return None
    return ""


def _column(name: str, dtype: Dtype) -> Value:
    column = table_column(name, dtype)
    if isinstance(column, UnsupportedColumn) or kind_of(dtype) is Kind.STRING:
        return column
    if str(dtype) not in _PARSED:
        return UnsupportedColumn(f"{dtype} in CSV")
    return operators.never_null(require_column(column)) if str(dtype) == "int64" else column
