"""Checks that the engine's hash partitioning matches the installed Dask and pandas, whose hash function may change."""

from __future__ import annotations

import datetime
import weakref
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final

import numpy as np
import pandas as pd

from starling._dask_compat.expressions import AssignPartitioningIndex
from starling._frames.checks import pandas_quirks
from starling._frames.translate.column import Column, cast_to, literal, require_column
from starling._frames.translate.partitioning import HASH_FUNCTION, hash_partition
from starling._frames.translate.sql import Statement
from starling._sql.arrow_exchange import fetch_rows
from starling.errors import NativeError

if TYPE_CHECKING:
    from starling.client import Client

_COUNT: Final = 2**31 - 1
_KEYS: Final = ("Straße", pd.Timestamp(10**15).as_unit("us"), datetime.date(2000, 1, 2), 7, True)
_FLOAT_KEYS: Final = () if pandas_quirks.HASHES_BITS_OF_FLOATS else (-0.0, np.nan)
_checked: Final[weakref.WeakSet[Any]] = weakref.WeakSet()


def check_hash(client: Client, texts: Iterable[str]) -> None:
    """Raises `NativeError` on a mismatch, if some of this SQL has the hash. Runs one query per client."""
    if client in _checked or not any(f"{HASH_FUNCTION}(" in text for text in texts):
        return
    columns = list(map(literal, _KEYS + _FLOAT_KEYS))
    columns += [
        Column("CAST(NULL AS VARCHAR)", columns[0].dtype),
        Column(cast_to("NULL", columns[1].dtype), columns[1].dtype),
        Column("CAST(NULL AS DATE)", columns[2].dtype),
        Column("CAST(NULL AS BIGINT)", pd.Int64Dtype()),
    ]
    row = pd.DataFrame({f"key{i}": pd.Series([item.constant], dtype=item.dtype) for i, item in enumerate(columns)})
    expected = AssignPartitioningIndex.operation(row, list(row), "partition", _COUNT, row, False)["partition"].item()
    found = fetch_rows(client, Statement(f"SELECT {require_column(hash_partition(columns, _COUNT)).sql} AS it").sql, {})
    if found[0][0].as_py() != expected:
        raise NativeError(f"pandas {pd.__version__} hashes keys differently from the engine")
    _checked.add(client)
