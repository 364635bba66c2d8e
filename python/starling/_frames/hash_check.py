"""Checks that the engine partitions as the installed Dask and pandas do, which promise no particular hash."""

from __future__ import annotations

import datetime
import weakref
from typing import TYPE_CHECKING, Any, Final

import numpy as np
import pandas as pd
from dask.dataframe.dask_expr._shuffle import AssignPartitioningIndex

from starling._frames.column import Column, cast_to, known, literal
from starling._frames.partitioning import hash_partition
from starling._frames.sql import Statement
from starling._sql.arrow_exchange import fetch_rows
from starling.errors import NativeError

if TYPE_CHECKING:
    from starling.client import Client

_COUNT: Final = 2**31 - 1
_KEYS: Final = (7, -0.0, np.nan, True, "Straße", pd.Timestamp(10**15).as_unit("us"), datetime.date(2000, 1, 2))
_checked: Final[weakref.WeakSet[Any]] = weakref.WeakSet()


def check_hash(client: Client) -> None:
    """Raises `NativeError` if they differ. It costs one query for each client."""
    if client in _checked:
        return
    columns = list(map(literal, _KEYS))
    columns += [
        Column("CAST(NULL AS VARCHAR)", columns[4].dtype),
        Column(cast_to("NULL", columns[5].dtype), columns[5].dtype),
    ]
    row = pd.DataFrame({f"key{at}": pd.Series([it.constant], dtype=it.dtype) for at, it in enumerate(columns)})
    expected = AssignPartitioningIndex.operation(row, list(row), "partition", _COUNT, row, False)["partition"].item()
    found = fetch_rows(client, Statement(f"SELECT {known(hash_partition(columns, _COUNT)).sql} AS it").sql, {})
    if found[0][0].as_py() != expected:
        raise NativeError(f"pandas {pd.__version__} hashes keys differently from the engine")
    _checked.add(client)
