"""`read_csv` of local files, with the types that Dask has inferred. The engine detects and repairs nothing."""

from __future__ import annotations

import os
from typing import Any, Final

import pandas as pd
import pyarrow as pa
from dask.dataframe.io.csv import _read_csv
from fsspec.implementations.local import LocalFileSystem
from pandas._libs.parsers import STR_NA_VALUES

from starling._frames import operators
from starling._frames.column import Value, known, stored
from starling._frames.decline import Decline, Hole, require
from starling._frames.dtypes import Dtype, Kind, arrow_type, dtypes_of, kind_of, labels_of
from starling._frames.expressions import Expr
from starling._frames.frame import Frame
from starling._frames.translator import FileTable, Translator, rule
from starling._sql.arrow_exchange import CsvFiles

_OPTIONS: Final = {"header", "sep", "delimiter", "dtype", "usecols", "parse_dates"}
_PARSED: Final = ("int64", "Int64", "float64", "datetime64[us]")


@rule("FromMapProjectable")
def _read(translate: Translator, expr: Expr) -> Frame:
    paths = csv_files(expr)
    reader = expr.func.keywords
    options = reader["kwargs"]
    delimiter = options.get("delimiter") or options.get("sep", ",")
    is_plain = options.keys() <= _OPTIONS and options.get("header") in ("infer", 0) and delimiter in tuple(",;|\t")
    require(is_plain and reader["reader"] is pd.read_csv and not reader["colname"], "read_csv with these options")
    require(isinstance(reader["head"].index, pd.RangeIndex), "CSV with more fields than names")
    _require_unchanged(expr)
    _require_header(paths, reader["header"])

    names = list(pd.read_csv(pa.BufferReader(reader["header"]), sep=delimiter).columns)
    # With one column, a line of spaces is blank for pandas, and a value for the engine.
    require(len(names) > 1 and set(labels_of(expr._meta)) <= set(names), "CSV with this header")
    dtypes = dict(zip(labels_of(expr._meta), dtypes_of(expr._meta), strict=True))
    types = [arrow_type(dtypes[name]) if str(dtypes.get(name)) in _PARSED else pa.string() for name in names]
    schema = pa.schema([(f"field{at}", each) for at, each in enumerate(types)])
    return translate.scan(
        expr,
        FileTable(CsvFiles(paths, schema, delimiter, sorted(STR_NA_VALUES)), paths, len(paths) == expr.npartitions),
        [_column(f"field{names.index(name)}", dtype) for name, dtype in dtypes.items()],
        [Hole("the row numbers of CSV")],
        Hole("the order of CSV", is_layout=True),
        Hole("the blocks of CSV", is_layout=True),
        is_costly=True,
    )


def csv_files(expr: Expr) -> list[str]:
    """Declines unless this `from_map` reads local CSV files."""
    require(getattr(expr.func, "func", None) is _read_csv and expr.operand("_partitions") is None, "from_map")
    blocks: Any = zip(*expr.iterables, strict=True)
    files = [block.args[0] for block, (_, is_first, _) in blocks if is_first]
    require(all(type(it.fs) is LocalFileSystem and not it.compression for it in files), "compressed or remote CSV")
    paths = [file.path for file in files]
    require(len(set(paths)) == len(paths), "a file that is listed twice")
    return paths


def _require_unchanged(expr: Expr) -> None:
    """Dask's tasks read the bytes that a file had at the call of `read_csv`, and the engine those that it has now."""
    for block, (_, _, is_last) in zip(*expr.iterables, strict=True):
        file, offset, length = block.args[:3]
        if is_last and length is not None:
            try:
                require(os.path.getsize(file.path) == offset + length, "a file that has changed since read_csv")
            except OSError:
                raise Decline("a file that the client cannot read") from None


def _require_header(paths: list[str], header: bytes) -> None:
    """pandas finds the columns of each file by name, and the engine by position."""
    for path in paths:
        try:
            with open(path, "rb") as file:
                require(file.read(len(header)) == header, "CSV files with different headers")
        except OSError:
            raise Decline("a file that the client cannot read") from None


def _column(name: str, dtype: Dtype) -> Value:
    column = stored(name, dtype)
    if isinstance(column, Hole) or kind_of(dtype) is Kind.STRING:
        return column
    if str(dtype) not in _PARSED:
        return Hole(f"{dtype} in CSV")
    return operators.never_null(known(column)) if str(dtype) == "int64" else column
