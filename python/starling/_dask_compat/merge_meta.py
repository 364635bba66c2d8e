"""A cheaper `meta` for plain merges.

Dask finds the `meta` by merging made-up rows in pandas, and its optimizer repeats that for each rewrite of a join. A
merge is plain if it renames and converts no column. Its `meta` is then just the columns of both sides.

Whether pandas converts a column depends on its release. So each such assumption is first compared with Dask's answer.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any, Final, NamedTuple

import pandas as pd

from starling import _fallbacks
from starling._dask_compat.frames import blocks_of, frame_from_blocks

_KNOWN_OPTIONS: Final = {"how", "left_on", "right_on", "left_index", "right_index", "suffixes", "indicator"}
"""The keys of `Merge.kwargs`. Any further option might change the result."""


class _Assumption(NamedTuple):
    """States that one kind of join keeps a dtype in one role."""

    how: str
    role: str
    """One of `labels` (the index of the columns), `column` and `key`."""
    details: Hashable
    """The dtype, and what else may affect it in this role."""


class _Prediction(NamedTuple):
    """The `meta` of a merge, provided that all its assumptions hold."""

    meta: pd.DataFrame
    assumptions: set[_Assumption]


class _MergeKeys(NamedTuple):
    """The labels of the columns to join on. Both lists have the same length."""

    left: list[str]
    right: list[str]
    shared: set[str]
    """The keys with the same label on both sides, which the result has only once."""


_is_unchanged: Final[dict[_Assumption, bool]] = {}
"""Whether Dask's `meta` has agreed with the first prediction that made each assumption."""


def merge_meta(by_dask: Callable[[Any], Any], merge: Any) -> Any:
    """Returns the `meta` of a `Merge` expression. `by_dask` is Dask's own function for that."""
    prediction = None
    attempt = _fallbacks.Attempt("the shortcut for the dtypes of a merge")
    with attempt:
        prediction = _predict_meta(merge.left._meta, merge.right._meta, merge.kwargs)
    if prediction is not None and all(map(_is_unchanged.get, prediction.assumptions)):
        return prediction.meta
    expected = by_dask(merge)
    if prediction is not None:
        with attempt:
            _record_verdict(prediction, expected)
    attempt.report_failure()
    return expected


def _record_verdict(prediction: _Prediction, expected: pd.DataFrame) -> None:
    """Compares a prediction with Dask's `meta`. The verdict applies to all its assumptions that have none yet."""
    meta = prediction.meta
    has_same_labels = meta.columns.identical(expected.columns) and meta.index.identical(expected.index)
    is_same = has_same_labels and list(map(repr, meta.dtypes)) == list(map(repr, expected.dtypes))
    new_assumptions = prediction.assumptions - _is_unchanged.keys()
    _is_unchanged.update(dict.fromkeys(new_assumptions, is_same))


def _predict_meta(left: Any, right: Any, options: dict[str, Any]) -> _Prediction | None:
    """Combines the `meta` of both sides. Returns None unless the merge is plain."""
    if options.keys() != _KNOWN_OPTIONS:
        return None
    how = options["how"]
    if how not in ("inner", "left"):
        return None
    if not _is_plain_frame(left) or not _is_plain_frame(right):
        return None
    keys = _read_keys(options)
    if keys is None:
        return None
    left_dtypes = _dtypes_by_label(left)
    right_dtypes = _dtypes_by_label(right)
    index_names = {*left.index.names, *right.index.names}
    if not _keeps_columns(keys, left_dtypes, right_dtypes, index_names):
        return None
    dtypes = [*left_dtypes.values(), *right_dtypes.values()]
    # Equal categorical dtypes may have their categories in another order.
    if any(isinstance(dtype, pd.CategoricalDtype) for dtype in dtypes):
        return None

    if keys.shared:
        other_positions = [position for position, label in enumerate(right_dtypes) if label not in keys.shared]
        right = right.take(other_positions, axis=1)
    has_several_keys = len(keys.left) > 1
    assumptions = {_Assumption(how, "labels", (left.columns.dtype, right.columns.dtype, has_several_keys))}
    for dtype in set(dtypes):
        assumptions.add(_Assumption(how, "column", dtype))
    for key in keys.left:
        assumptions.add(_Assumption(how, "key", (left_dtypes[key], key in keys.shared)))
    return _Prediction(_concat_columns(left, right), assumptions)


def _is_plain_frame(meta: Any) -> bool:
    """True for an empty frame of pandas itself, without `attrs`, whose columns have distinct labels in one level."""
    if type(meta) is not pd.DataFrame or len(meta.index) or meta.attrs:
        return False
    return type(meta.columns) is pd.Index and meta.columns.name is None and meta.columns.is_unique


def _read_keys(options: dict[str, Any]) -> _MergeKeys | None:
    """Returns None unless the merge joins on distinct strings, and adds no indicator column."""
    if options["left_index"] or options["right_index"] or options["indicator"]:
        return None
    left_on = _as_list(options["left_on"])
    right_on = _as_list(options["right_on"])
    if len(left_on) != len(right_on):
        return None
    pairs = list(zip(left_on, right_on, strict=True))
    if not pairs or not all(type(key) is str for key in left_on + right_on):
        return None
    if len(set(left_on)) < len(pairs) or len(set(right_on)) < len(pairs):
        return None
    shared = {left_key for left_key, right_key in pairs if left_key == right_key}
    return _MergeKeys(left_on, right_on, shared)


def _as_list(keys: Any) -> list[Any]:
    return keys if isinstance(keys, list) else [keys]


def _dtypes_by_label(meta: pd.DataFrame) -> dict[Hashable, Any]:
    return dict(zip(meta.columns.tolist(), meta.dtypes.tolist(), strict=True))


def _keeps_columns(
    keys: _MergeKeys, left_dtypes: dict[Hashable, Any], right_dtypes: dict[Hashable, Any], index_names: set[Hashable]
) -> bool:
    """True if all keys are columns, and pandas has no reason to convert or rename any column."""
    # pandas may take such a key for a level of the index.
    if not index_names.isdisjoint(keys.left + keys.right):
        return False
    if not left_dtypes.keys() >= set(keys.left) or not right_dtypes.keys() >= set(keys.right):
        return False
    # pandas may convert keys of different dtypes to a common one.
    for left_key, right_key in zip(keys.left, keys.right, strict=True):
        if left_dtypes[left_key] != right_dtypes[right_key]:
            return False
    # Any other label that both sides have gets a suffix.
    return left_dtypes.keys() & right_dtypes.keys() == keys.shared


def _concat_columns(left: pd.DataFrame, right: pd.DataFrame) -> pd.DataFrame:
    """Builds an empty frame with the columns of both sides, directly from pandas' internal blocks."""
    blocks = blocks_of(left)
    left_column_count = len(left.columns)
    for array, positions in blocks_of(right):
        blocks.append((array, positions + left_column_count))
    return frame_from_blocks(blocks, pd.RangeIndex(0), left.columns.append(right.columns))
