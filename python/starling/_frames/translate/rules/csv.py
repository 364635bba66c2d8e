"""Translates `read_csv` and `read_table`. A Python task reads each of Dask's blocks as Dask does, and gives the needed
columns to the engine. Queries that need no order, labels or partitions may have a shortcut in `csv_files`."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

import pandas as pd
from pandas.api.types import is_object_dtype

from starling._dask_compat.frames import CsvRead, csv_passes_usecols, csv_read
from starling._frames.convert import Field, frame_to_arrow
from starling._frames.csv_blocks import block_arguments
from starling._frames.decline import (
    Code,
    Decline,
    Reason,
    UnsupportedColumn,
    require,
    unsupported_dtype,
)
from starling._frames.dtypes import dtypes_of, labels_of
from starling._frames.expressions import Expr
from starling._frames.tasks.csv_tasks import block_reader
from starling._frames.tasks.source_tasks import categories_to_arrow, has_provisional_fields
from starling._frames.translate.categories import TableCategories
from starling._frames.translate.column import Value
from starling._frames.translate.frame import Frame
from starling._frames.translate.rules.csv_files import add_shortcut
from starling._frames.translate.translator import TaskSource, Translator, rule
from starling._protocol.portable_functions import PortableFunction


@dataclass(frozen=True, kw_only=True)
class ObjectStrings(UnsupportedColumn):
    """A column that pandas reads as `object`. It is unsupported until Dask's `ArrowStringConversion` is applied."""

    converted: Value


class CsvTable(TaskSource):
    def has_known_dask_call(self) -> bool:
        """False if Dask's task parses only the columns that its optimizer has selected, which are unknown here."""
        return not csv_passes_usecols(require_csv(self.expr))

    def dask_call(self, block: int) -> tuple[Any, ...]:
        """The function and the arguments of Dask's own task for a block."""
        read = require_csv(self.expr)
        return functools.partial(read.function, columns=None), *block_arguments(read)[block]


@rule("FromMapProjectable")
def _read(translate: Translator, expr: Expr) -> Frame:
    read = require_csv(expr)
    # A plan may run in the background, or twice.
    functions = [name for name, value in read.options.items() if callable(value) and name != "dtype"]
    require(
        not functions and not read.options.get("converters"),
        Reason("read_csv with functions as options", Code.CSV_FUNCTIONS),
    )
    pairs = zip(labels_of(expr._meta), dtypes_of(expr._meta), strict=True)
    objects = {label for label, dtype in pairs if is_object_dtype(dtype)}
    fields = [_as_in_blocks(field, read) for field in translate.fields_of(expr._meta)]
    categories = TableCategories(translate, expr)
    fields = categories.resolve_fields(fields, len(read.blocks))
    calls = functools.partial(_calls, read, expr._name)
    description = f"{len(read.blocks)} block{'s' * (len(read.blocks) > 1)} of CSV, which tasks parse"
    frame = translate.scan_fields(expr, CsvTable(fields, calls, description, expr))
    add_shortcut(translate, read, frame, labels_of(expr._meta))
    frame = categories.mark(frame, fields, range(len(read.blocks) + 1))
    columns = (
        ObjectStrings(unsupported_dtype("object"), has_no_fallback=True, converted=value) if label in objects else value
        for label, value in zip(labels_of(expr._meta), frame.columns, strict=True)
    )
    return replace(frame, columns=tuple(columns))


def require_csv(expr: Expr) -> CsvRead:
    if (read := csv_read(expr)) is None:
        raise Decline("from_map")
    return read


def _as_in_blocks(field: Field, read: CsvRead) -> Field:
    """The field with the dtype that its tasks give it."""
    if field.source != "column":
        return field
    if is_object_dtype(field.dtype):
        return field._replace(dtype=pd.StringDtype("pyarrow"))
    if read.path_column and field.key == read.path_column:
        # Those of `meta` are in the order of a set.
        return field._replace(dtype=pd.CategoricalDtype(sorted(field.dtype.categories)))
    return field


def _calls(read: CsvRead, name: str, fields: list[Field]) -> list[tuple[Any, ...]]:
    needed = {field.key for field in fields if field.source == "column"}
    columns = [label for label in read.sample.columns if label in needed]
    strings = {it.key: it.dtype for it in fields if it.source == "column" and read.sample[it.key].dtype == object}
    convert = categories_to_arrow if has_provisional_fields(fields) else None
    function = functools.partial(block_to_arrow, block_reader(read, columns), convert, columns, strings, fields, name)
    return [(function, number, *arguments) for number, arguments in enumerate(block_arguments(read))]


@PortableFunction
def block_to_arrow(
    read_block: Callable[..., pd.DataFrame],
    convert: Callable[..., object] | None,
    columns: list[Any],
    strings: dict[Any, Any],
    fields: Sequence[Field],
    name: str,
    number: int,
    *block: Any,
) -> object:
    """`strings` has the dtypes of the columns that Dask converts from `object` afterwards."""
    try:
        partition = read_block(*block, columns=columns)
    except Exception as error:
        # The `repr` of a `UnicodeDecodeError` has the text of the file.
        raise RuntimeError(f"cannot read block {number} of {name}: {type(error).__name__}: {error}") from error
    return (convert or frame_to_arrow)(partition.astype(strings) if strings else partition, number, fields, columns)
