"""A cheaper `meta` for plain merges.

Dask finds it by merging made-up rows in pandas, and its optimizer repeats that for each rewrite of a join. If no column
is renamed or converted, it is just the columns of both sides. Each dtype is first compared once with Dask's answer.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any, Final

import pandas as pd

from starling._dask_compat.frames import blocks_of, frame_from_blocks

_OPTIONS: Final = {"how", "left_on", "right_on", "left_index", "right_index", "suffixes", "indicator"}
_is_unchanged: Final[dict[Hashable, bool]] = {}
"""For a kind of join, and a dtype in the role of key, column or labels: whether Dask's `meta` has kept it."""


def merge_meta(by_dask: Callable[[Any], Any], merge: Any) -> Any:
    try:
        meta, assumptions = _combine_columns(merge.left._meta, merge.right._meta, merge.kwargs)
    except (AttributeError, ImportError, LookupError, TypeError, ValueError):
        meta, assumptions = None, set()
    if meta is not None and all(map(_is_unchanged.get, assumptions)):
        return meta
    expected = by_dask(merge)
    if meta is not None:
        is_same = meta.columns.identical(expected.columns) and meta.index.identical(expected.index)
        is_same = is_same and list(map(repr, meta.dtypes)) == list(map(repr, expected.dtypes))
        _is_unchanged.update(dict.fromkeys(assumptions - _is_unchanged.keys(), is_same))
    return expected


def _combine_columns(left: Any, right: Any, options: dict[str, Any]) -> tuple[Any, set[Hashable]]:
    """The `meta`, or None if the merge is not plain, and the keys of `_is_unchanged` that it relies on."""
    how = options["how"]
    is_plain = options.keys() == _OPTIONS and how in ("inner", "left") and _is_plain(left) and _is_plain(right)
    if not is_plain or options["left_index"] or options["right_index"] or options["indicator"]:
        return None, set()
    left_on, right_on = (it if isinstance(it, list) else [it] for it in (options["left_on"], options["right_on"]))
    pairs = list(zip(left_on, right_on, strict=True))
    if not pairs or not all(type(key) is str for key in (*left_on, *right_on)):
        return None, set()
    left_dtypes, right_dtypes = _dtypes(left), _dtypes(right)
    shared = {first for first, second in pairs if first == second}
    is_ambiguous = not {*left.index.names, *right.index.names}.isdisjoint([*left_on, *right_on])
    has_repeats = len(set(left_on)) < len(pairs) or len(set(right_on)) < len(pairs)
    has_other_keys = any(left_dtypes[first] != right_dtypes[second] for first, second in pairs)
    if is_ambiguous or has_repeats or has_other_keys or left_dtypes.keys() & right_dtypes.keys() != shared:
        return None, set()
    dtypes = {*left_dtypes.values(), *right_dtypes.values()}
    # Equal categorical dtypes may have their categories in another order.
    if any(isinstance(dtype, pd.CategoricalDtype) for dtype in dtypes):
        return None, set()
    if shared:
        right = right.take([i for i, name in enumerate(right_dtypes) if name not in shared], axis=1)
    blocks = [*blocks_of(left), *((array, positions + len(left_dtypes)) for array, positions in blocks_of(right))]
    assumptions: set[Hashable] = {
        (how, "labels", left.columns.dtype, right.columns.dtype, len(pairs) > 1),
        *((how, "column", dtype) for dtype in dtypes),
        *((how, "key", left_dtypes[key], key in shared) for key in left_on),
    }
    return frame_from_blocks(blocks, pd.RangeIndex(0), left.columns.append(right.columns)), assumptions


def _is_plain(meta: Any) -> bool:
    if type(meta) is not pd.DataFrame or len(meta.index) or meta.attrs:
        return False
    return type(meta.columns) is pd.Index and meta.columns.name is None and meta.columns.is_unique


def _dtypes(meta: pd.DataFrame) -> dict[Any, Any]:
    return dict(zip(meta.columns.tolist(), meta.dtypes.tolist(), strict=True))
