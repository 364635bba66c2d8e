"""Passes the numeric labels of a merge's keys in lists.

Dask takes a bare 0 for no key: it then joins on all common columns, or does not shuffle that side. It fails to shuffle
by any other bare number.
"""

from __future__ import annotations

import numbers
from collections.abc import Callable
from typing import Any


def merge_on_lists(
    merge: Callable[..., Any],
    left: Any,
    right: Any,
    how: str = "inner",
    on: Any = None,
    left_on: Any = None,
    right_on: Any = None,
    left_index: bool = False,
    right_index: bool = False,
    *args: Any,
    **kwargs: Any,
) -> Any:
    # To join a frame of pandas with an index, Dask makes its key the index, which a list cannot be.
    if hasattr(left, "__dask_graph__") or not right_index:
        left_on = _listed(left_on)
    if hasattr(right, "__dask_graph__") or not left_index:
        right_on = _listed(right_on)
    return merge(left, right, how, _listed(on), left_on, right_on, left_index, right_index, *args, **kwargs)


def _listed(label: Any) -> Any:
    return [label] if isinstance(label, numbers.Number) else label
