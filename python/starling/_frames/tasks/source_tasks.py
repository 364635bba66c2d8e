"""Tasks that convert a partition to Arrow for the engine when the plan does not know all of its dtypes.

Each task reports the dtypes that it has found in the metadata of its table, where `source_checks` reads them.
"""

from __future__ import annotations

import pickle
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa

from starling._frames.convert import Field, frame_to_arrow, to_arrow
from starling._frames.dtypes import is_provisional
from starling._protocol.portable_functions import PortableFunction
from starling._sql.arrow_exchange import as_partition


def has_provisional_fields(fields: Sequence[Field]) -> bool:
    return any(is_provisional(field.dtype) for field in fields)


@PortableFunction
def categories_to_arrow(partition: Any, number: int, fields: Sequence[Field], columns: Sequence[Any]) -> object:
    """Like `frame_to_arrow`, but a column with unknown categories becomes the partition's own codes."""
    fields = list(fields)
    found_dtypes = {}
    for position, field in enumerate(fields):
        if not is_provisional(field.dtype) or type(partition) is not pd.DataFrame:
            continue
        values = partition.get(field.key)
        dtype = getattr(values, "dtype", None)
        if not isinstance(dtype, pd.CategoricalDtype):
            continue
        found_dtypes[field.name] = dtype
        codes = values.array.codes
        is_missing = codes < 0
        partition = partition.copy(deep=False)
        partition[field.key] = pd.arrays.IntegerArray(codes.astype(np.int64), is_missing)
        fields[position] = field._replace(dtype=pd.Int64Dtype())
    converted = frame_to_arrow(partition, number, fields, columns)
    return _with_report(converted, found_dtypes)


@PortableFunction
def real_dtypes_to_arrow(partition: Any, number: int, fields: Sequence[Field], columns: Sequence[Any] | None) -> object:
    """Like `frame_to_arrow`, but a column may have another dtype of the same family than `meta` declares."""
    fields = list(fields)
    for position, field in enumerate(fields):
        if field.source != "column":
            continue
        values = partition.get(field.key) if type(partition) is pd.DataFrame else partition
        dtype = getattr(values, "dtype", None)
        family = _family(dtype)
        if family is not None and family == _family(field.dtype):
            fields[position] = field._replace(dtype=dtype)
    if columns is None:
        # The partition is a series.
        converted = to_arrow(partition, number, fields, 1)
    else:
        converted = frame_to_arrow(partition, number, fields, columns)
    found_dtypes = {field.name: field.dtype for field in fields if _family(field.dtype)}
    return _with_report(converted, found_dtypes)


@PortableFunction
def _family(dtype: Any) -> str | None:
    """Classifies a dtype as a number, a time or a string."""
    # Dask chooses how to hash a key by its dtype in `meta`. The choice is the same for all dtypes of one family, so the
    # real dtype may differ within it.
    if type(dtype) is pd.StringDtype:
        return "string"
    if not isinstance(dtype, np.dtype):
        return None
    if dtype.kind in "iu" or dtype in ("float32", "float64"):
        return "number"
    return "time" if dtype.kind == "M" else None


@PortableFunction
def _with_report(partition: Any, dtypes: Mapping[str, Any]) -> object:
    # The partition is a wrapper that unpickles as its table.
    load, arguments = partition.__reduce__()
    table = load(*arguments)
    metadata = {"dtypes": pickle.dumps(dtypes).hex()}
    return as_partition(table.replace_schema_metadata(metadata))


@PortableFunction
def read_report(categories_max: int, table: pa.Table) -> dict[str, tuple[Any, int, int]]:
    """Returns `(dtype, rows, non-null values)` for each reported field. A dtype with too many categories is None."""
    encoded = table.schema.metadata[b"dtypes"].decode()
    dtypes = pickle.loads(bytes.fromhex(encoded))
    row_count = len(table)
    report = {}
    for name, dtype in dtypes.items():
        category_count = len(getattr(dtype, "categories", ()))
        reported_dtype = dtype if category_count <= categories_max else None
        value_count = row_count - table[name].null_count
        report[name] = (reported_dtype, row_count, value_count)
    return report


@PortableFunction
def recode(new_codes: Mapping[str, np.ndarray], table: pa.Table) -> object:
    """Replaces each code of a categorical column by `new_codes[name][code]`."""
    columns = {name: table[name] for name in table.column_names}
    for name, codes in new_codes.items():
        columns[name] = pa.array(codes, pa.int64()).take(table[name])
    return as_partition(pa.table(columns))
