"""Tasks that hand a partition to the engine with some dtypes that the plan does not know. They report these in the
metadata of the partition, for `source_checks`."""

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
    """`frame_to_arrow` that gives each provisional field the partition's own codes."""
    fields, dtypes = list(fields), {}
    for i, field in enumerate(fields):
        values = partition.get(field.key) if is_provisional(field.dtype) and type(partition) is pd.DataFrame else None
        if isinstance(getattr(values, "dtype", None), pd.CategoricalDtype):
            dtypes[field.name], codes = partition[field.key].dtype, partition[field.key].array.codes
            partition = partition.copy(deep=False)
            partition[field.key] = pd.arrays.IntegerArray(codes.astype(np.int64), codes < 0)
            fields[i] = field._replace(dtype=pd.Int64Dtype())
    return _with_report(frame_to_arrow(partition, number, fields, columns), dtypes)


@PortableFunction
def real_dtypes_to_arrow(partition: Any, number: int, fields: Sequence[Field], columns: Sequence[Any] | None) -> object:
    """`frame_to_arrow`, or for a series `to_arrow`, that accepts other numbers, times or strings than `meta` has."""
    fields = list(fields)
    for i, field in enumerate(fields):
        if field.source == "column":
            values = partition.get(field.key) if type(partition) is pd.DataFrame else partition
            dtype = getattr(values, "dtype", None)
            if _family(dtype) is not None and _family(dtype) == _family(field.dtype):
                fields[i] = field._replace(dtype=dtype)
    table = (
        to_arrow(partition, number, fields, 1)
        if columns is None
        else frame_to_arrow(partition, number, fields, columns)
    )
    return _with_report(table, {field.name: field.dtype for field in fields if _family(field.dtype)})


@PortableFunction
def _family(dtype: Any) -> str | None:
    """Dask chooses how to hash a key by its `meta`, but alike for the dtypes of one family."""
    if isinstance(dtype, np.dtype):
        return "number" if dtype.kind in "iu" or dtype in ("float32", "float64") else {"M": "time"}.get(dtype.kind)
    return "string" if type(dtype) is pd.StringDtype else None


@PortableFunction
def _with_report(partition: Any, dtypes: Mapping[str, Any]) -> object:
    # Workers of protocol 10 have no function that returns the table itself.
    load, arguments = partition.__reduce__()
    return as_partition(load(*arguments).replace_schema_metadata({"dtypes": pickle.dumps(dtypes).hex()}))


@PortableFunction
def read_report(categories_max: int, table: pa.Table) -> dict[str, tuple[Any, int, int]]:
    """For each reported field: its dtype unless it has too many categories, and the numbers of rows and values."""
    dtypes = pickle.loads(bytes.fromhex(table.schema.metadata[b"dtypes"].decode()))
    return {
        name: (
            dtype if len(getattr(dtype, "categories", ())) <= categories_max else None,
            len(table),
            len(table) - table[name].null_count,
        )
        for name, dtype in dtypes.items()
    }


@PortableFunction
def recode(new_codes: Mapping[str, np.ndarray], table: pa.Table) -> object:
    columns = {name: table[name] for name in table.column_names}
    columns |= {name: pa.array(codes, pa.int64()).take(table[name]) for name, codes in new_codes.items()}
    return as_partition(pa.table(columns))
