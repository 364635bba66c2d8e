"""Keeps the rows of a block of CSV of which a task needs no column, as in `frame.assign(one=1).one`.

Dask 2027.1 gives the needed columns to pandas as `usecols`. For an empty list, pandas returns no rows.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final


def _parse_block(
    original: Callable[..., Any],
    reader: Callable[..., Any],
    block: bytes,
    header: bytes,
    options: dict[str, Any],
    dtypes: dict[Any, Any] | None = None,
    *args: Any,
    **kwargs: Any,
) -> Any:
    usecols = options.get("usecols")
    # If the program itself has passed an empty `usecols`, Dask's sample has no dtypes.
    has_dask_dropped_all_columns = type(usecols) is list and not usecols and bool(dtypes)
    if not has_dask_dropped_all_columns:
        return original(reader, block, header, options, dtypes, *args, **kwargs)
    # Without dtypes, Dask does not check the values.
    all_columns = original(reader, block, header, options | {"usecols": None}, None, *args, **kwargs)
    return all_columns[[]]


WRAPPERS: Final = {"csv_without_columns": _parse_block}
