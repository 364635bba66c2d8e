"""Compares dask.dataframe results, independently of the package's own comparison code."""

from typing import Any, NamedTuple
from unittest import mock

import numpy as np
import pandas as pd
from frame_exemptions import Exemption, applied

DOUBLE_TOLERANCE = 1e-9
TOLERANCES = {"float32": 1e-4} | dict.fromkeys(["float64", "Float64", "double[pyarrow]"], DOUBLE_TOLERANCE)
"""Sums of floats depend on the order of their terms."""
CONTAINERS = (pd.DataFrame, pd.Series, pd.Index)


class Difference(NamedTuple):
    kind: str
    details: str


def single_precision() -> Any:
    """A context manager that loosens the tolerance, for programs that compute with `float32`."""
    return mock.patch.dict(TOLERANCES, float64=TOLERANCES["float32"])


def difference_in_any_order(actual: Any, expected: Any) -> str | None:
    """Describes the first difference in values, dtypes or names, ignoring row order and unnamed indexes. None if
    equal."""
    if not isinstance(expected, CONTAINERS):
        return difference_in_any_order(pd.Series([actual]), pd.Series([expected]))
    if type(actual) is not type(expected):
        return f"a {type(actual).__name__} instead of a {type(expected).__name__}"
    return _frame_difference(_sorted_rows(actual), _sorted_rows(expected))


def strict_difference(actual: Any, expected: Any) -> Difference | None:
    """Describes the first difference in values, dtypes, names, labels or order. Lists hold partitions, and dicts named
    results."""
    if isinstance(expected, dict):
        if list(actual) != list(expected):
            return Difference("partitions", f"{list(actual)} instead of {list(expected)}")
        for name in expected:
            if problem := strict_difference(actual[name], expected[name]):
                return Difference(problem.kind, f"{name}: {problem.details}")
        return None
    if isinstance(expected, list):
        sizes, expected_sizes = list(map(len, actual)), list(map(len, expected))
        if sizes != expected_sizes:
            return Difference("partitions", f"{sizes} rows instead of {expected_sizes}")
        # For an empty result Dask may return `meta`, which has integers where its own rows have floats.
        rows = next((it for it in expected if len(it) and isinstance(it, (pd.DataFrame, pd.Series))), None)
        expected = list(expected)
        for number, partition in enumerate(expected):
            if rows is not None and not len(partition) and _has_gaps_as(actual[number], partition, rows):
                applied.add(Exemption.EMPTY_META)
                expected[number] = actual[number]
        return strict_difference(dict(enumerate(actual)), dict(enumerate(expected)))
    if not isinstance(expected, CONTAINERS):
        return strict_difference(pd.Series([actual]), pd.Series([expected]))
    if _type_of(actual) is not _type_of(expected):
        return Difference("dtypes", f"a {type(actual).__name__} instead of a {type(expected).__name__}")
    if type(actual) is not type(expected):
        applied.add(Exemption.RANGE_INDEX)
    if _names(actual) != _names(expected):
        return Difference("names", f"{_names(actual)} instead of {_names(expected)}")
    return _row_difference(_as_frame(actual), _as_frame(expected))


def _has_gaps_as(actual: Any, empty: Any, rows: Any) -> bool:
    """True if `actual` has the dtypes of `rows`, from which those of `empty` differ only by integers for floats."""
    ours, theirs = (list(_as_frame(it).reset_index(allow_duplicates=True).dtypes) for it in (rows, empty))
    changed = {(str(own), str(other)) for own, other in zip(ours, theirs, strict=False) if own != other}
    return changed == {("float64", "int64")} and not strict_difference(actual, rows.iloc[:0])


def _type_of(data: Any) -> type:
    """Whether Dask stores integer labels as a range depends on the rows that each partition has had on the way."""
    return pd.Index if type(data) is pd.RangeIndex else type(data)


def difference_from_pandas(actual: Any, expected: Any, has_column_order: bool, has_late_blanks: bool) -> str | None:
    """Like `difference_in_any_order`, but allows for what Dask does not promise."""
    if not difference_in_any_order(actual, expected):
        return None
    allowed = set(Exemption)
    if has_column_order:
        allowed.remove(Exemption.COLUMN_ORDER)
    if not has_late_blanks:
        allowed -= {Exemption.LATE_BLANKS, Exemption.EMPTY_LATE_BLANKS}
    if TOLERANCES["float64"] == DOUBLE_TOLERANCE:
        allowed.remove(Exemption.DOUBLE_MEAN)
    if problem := _difference_despite(actual, expected, allowed):
        return problem
    # Only those count that are needed.
    for exemption in Exemption:
        if not _difference_despite(actual, expected, allowed - {exemption}):
            allowed.discard(exemption)
    applied.update(allowed)
    return None


def _difference_despite(actual: Any, expected: Any, allowed: set[Exemption]) -> str | None:
    if Exemption.NAN_FOR_NA in allowed and expected is pd.NA:
        # Dask's reductions of nullable columns give NaN.
        expected = np.nan
    if Exemption.COLUMN_ORDER in allowed and isinstance(expected, pd.DataFrame) and set(actual) == set(expected):
        expected = expected[list(actual)]
    if Exemption.OBJECT_LABELS in allowed and all(isinstance(it, pd.DataFrame) for it in (actual, expected)):
        # Labels that were selected from mixed ones stay objects in pandas, but not in Dask.
        actual, expected = (it.set_axis(_infer_labels(it.columns), axis=1) for it in (actual, expected))
    are_empty = all(isinstance(side, CONTAINERS) and not len(side) for side in (actual, expected))
    if Exemption.EMPTY_INDEX_NAME in allowed and are_empty and _has_index_named_as_column(expected):
        # Only without rows does pandas' merge with `right_index` take the index of the right side.
        expected = expected.reset_index(drop=True)
    if Exemption.DOUBLE_MEAN in allowed:
        # Dask's mean of `float32` is a double.
        actual, expected = _with_floats(actual, "float32"), _with_floats(expected, "float32")
    if Exemption.EMPTY_LATE_BLANKS in allowed and are_empty:
        # Dask's tasks raise. If no row can pass a filter, the engine reads none, and has the dtypes of the sample.
        return None if _names(actual) == _names(expected) else f"{_names(actual)} instead of {_names(expected)}"
    is_index = isinstance(actual, pd.Index) or isinstance(expected, pd.Index)
    if Exemption.EMPTY_NARROW_KEYS in allowed and are_empty and not is_index:
        # Without rows, Dask's shuffled groups have keys of `int64`, however narrow the column was.
        actual, expected = _with_wide_integers(actual), _with_wide_integers(expected)
    if Exemption.LATE_BLANKS in allowed:
        # Integers stay integers if a filter drops the rows with blanks before the engine looks at them.
        actual, expected = _with_floats(actual, "int64"), _with_floats(expected, "int64")
    return difference_in_any_order(actual, expected)


def _has_index_named_as_column(data: Any) -> bool:
    return isinstance(data, pd.DataFrame) and data.index.name in list(data.columns)


def _with_wide_integers(empty: Any) -> Any:
    def widen(data: Any) -> Any:
        return data.astype("int64") if str(data.dtype) in ("int8", "int16", "int32") else data

    if empty.ndim == 2 and not empty.columns.is_unique:
        return empty
    wide = widen(empty) if empty.ndim == 1 else empty.astype({name: widen(it).dtype for name, it in empty.items()})
    return wide.set_axis(widen(wide.index)) if wide.index.nlevels == 1 else wide


def _infer_labels(labels: pd.Index) -> pd.Index:
    if labels.nlevels == 1:
        return labels.infer_objects()
    levels = labels.to_frame(index=False, name=range(labels.nlevels)).infer_objects()
    return pd.MultiIndex.from_frame(levels, names=labels.names)


def _row_difference(actual: pd.DataFrame, expected: pd.DataFrame) -> Difference | None:
    left, right = (it.reset_index(allow_duplicates=True) for it in (actual, expected))
    if not (details := _frame_difference(left, right)):
        return None
    if len(left) != len(right):
        return Difference("rows", f"{len(left)} rows instead of {len(right)}")
    if list(left.dtypes) != list(right.dtypes):
        return Difference("dtypes", details)
    if difference_in_any_order(actual, expected):
        return Difference("rows", details)
    has_same_order = not _frame_difference(actual.reset_index(drop=True), expected.reset_index(drop=True))
    kind = "labels" if has_same_order and expected.index.names == [None] else "order"
    return Difference(kind, _first_unequal_row(left, right) or details)


def _first_unequal_row(actual: pd.DataFrame, expected: pd.DataFrame) -> str | None:
    rows = [[str(row) for row in it.round(6).itertuples(index=False, name=None)] for it in (actual, expected)]
    pairs = enumerate(zip(*rows, strict=True))
    return next((f"row {at} is {left} instead of {right}" for at, (left, right) in pairs if left != right), None)


def _frame_difference(left: pd.DataFrame, right: pd.DataFrame) -> str | None:
    problem = _difference_within(left, right, TOLERANCES | {"float64": DOUBLE_TOLERANCE})
    if problem and TOLERANCES["float64"] != DOUBLE_TOLERANCE:
        problem = _difference_within(left, right, TOLERANCES)
        if not problem:
            applied.add(Exemption.SINGLE_PRECISION)
    return problem


def _difference_within(left: pd.DataFrame, right: pd.DataFrame, tolerances: dict[str, float]) -> str | None:
    if left.equals(right) and left.columns.identical(right.columns) and "category" not in map(str, right.dtypes):
        return None
    tolerance = max((tolerances.get(str(dtype), 0.0) for dtype in right.dtypes), default=0.0)
    within = {"rtol": tolerance, "atol": tolerance} if tolerance else {}
    try:
        pd.testing.assert_frame_equal(left, right, check_exact=not tolerance, **within)
        exact = [at for at, dtype in enumerate(right.dtypes) if str(dtype) not in TOLERANCES]
        pd.testing.assert_frame_equal(left.iloc[:, exact], right.iloc[:, exact], check_exact=True)
    except AssertionError as error:
        return str(error)
    return None


def _names(data: Any) -> list[list[Any]]:
    if isinstance(data, pd.Index):
        return [list(data.names)]
    return [list(data.index.names), list(data.columns) if data.ndim == 2 else [data.name]]


def _as_frame(data: Any) -> pd.DataFrame:
    if isinstance(data, pd.Index):
        return data.to_frame(index=False, name=list(range(data.nlevels)) if data.nlevels > 1 else 0)
    return data if data.ndim == 2 else data.to_frame()


def _sorted_rows(data: Any) -> pd.DataFrame:
    frame = _as_frame(data)
    has_default_index = list(frame.index.names) == [None] and frame.index.dtype.kind == "i"
    frame = frame.reset_index(drop=has_default_index, allow_duplicates=True)
    # Floats are the least significant sort keys, and are rounded so that their last digits do not affect the order.
    columns = sorted((column for _, column in frame.items()), key=lambda column: str(column.dtype) not in TOLERANCES)
    keys = [_sort_key(column) for column in columns]
    return frame.iloc[np.lexsort(keys)].reset_index(drop=True) if keys else frame


def _sort_key(column: pd.Series) -> Any:
    if str(column.dtype) in TOLERANCES:
        with np.errstate(over="ignore"):
            return column.to_numpy("float64", na_value=np.nan).astype("float32")
    return pd.factorize(column.astype(str) if column.dtype == object else column, sort=True)[0]


def _with_floats(data: Any, dtype: str) -> Any:
    if not isinstance(data, (pd.DataFrame, pd.Series)):
        return float(data) if np.asarray(data).dtype == dtype else data
    frame = pd.DataFrame(data).reset_index(drop=data.index.names == [None], allow_duplicates=True)
    return frame.astype(dict.fromkeys(frame.select_dtypes(dtype), float))


def misalignment(actual: Any, expected: Any) -> str | None:
    """Checks that two `MultiIndex`es align. Equal keys may not, if the indexes encode a missing value differently."""
    if not isinstance(getattr(expected, "index", None), pd.MultiIndex):
        return None
    # Reverse one side, since pandas skips alignment for identically ordered keys.
    aligned = pd.Series(1, actual.index) + pd.Series(1, expected.index[::-1])
    return f"{aligned.isna().sum()} groups do not align with those of pandas" if aligned.hasnans else None
