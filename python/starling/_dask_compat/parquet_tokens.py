"""A cheaper token for `read_parquet` of many files.

Dask hashes the description of every partition to name a read, and again for each projection or filter that its
optimizer pushes into it. These descriptions follow from the rest of the dataset's information, under whose token Dask
itself caches them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any, Final

_PARTITIONS_MIN: Final = 256


def tokenize_parquet_read(tokenize_all: Callable[[Any], Any], read: Any) -> Any:
    from dask.base import tokenize

    with contextlib.suppress(AttributeError, LookupError):
        if not read._determ_token and len((info := read._dataset_info)["plan"]["parts"]) >= _PARTITIONS_MIN:
            operands = [item for item in read.operands if item is not info]
            dataset = {name: value for name, value in info.items() if name != "plan"}
            read._determ_token = tokenize(type(read).__name__, operands, dataset, ensure_deterministic=True)
    return tokenize_all(read)
