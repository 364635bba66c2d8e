"""Parses the blocks of CSV from which pandas gets no columns or no rows."""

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
    """Keeps the rows of a block of which a task needs no column, as in `frame.assign(one=1).one`.

    Dask 2027.1 gives the needed columns to pandas as `usecols`. For an empty list, pandas returns no rows.
    """
    usecols = options.get("usecols")
    # If the program itself has passed an empty `usecols`, Dask's sample has no dtypes.
    has_dask_dropped_all_columns = type(usecols) is list and not usecols and bool(dtypes)
    if not has_dask_dropped_all_columns:
        return original(reader, block, header, options, dtypes, *args, **kwargs)
    # Without dtypes, Dask does not check the values.
    all_columns = original(reader, block, header, options | {"usecols": None}, None, *args, **kwargs)
    return all_columns[[]]


def _parse_empty_block(
    original: Callable[..., Any],
    reader: Callable[..., Any],
    block: bytes,
    header: bytes,
    options: dict[str, Any],
    dtypes: dict[Any, Any] | None = None,
    columns: list[Any] | None = None,
    write_header: bool = True,
    *args: Any,
    **kwargs: Any,
) -> Any:
    """A block is empty if it lies within one record. pandas would find no dates in it, and without a header no
    columns. An empty file that lacks its header stays an error."""
    if not block and dtypes and (write_header or options.get("names") is not None):
        import pandas as pd

        empty = pd.DataFrame({label: pd.Series(dtype=dtypes[label]) for label in columns or dtypes})
        return original(lambda *_, **__: empty, block, header, options, dtypes, columns, write_header, *args, **kwargs)
    return original(reader, block, header, options, dtypes, columns, write_header, *args, **kwargs)


WRAPPERS: Final = {"csv_without_columns": _parse_block, "csv_without_rows": _parse_empty_block}
