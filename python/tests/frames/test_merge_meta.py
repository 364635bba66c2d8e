"""The shortcut for the `meta` of merges gives what Dask gives."""

import itertools

import dask.dataframe as dd
import pandas as pd
import pytest

from starling._dask_compat import merge_meta as shortcut

DTYPES = ["int8", "int64", "float32", "bool", "string[pyarrow]", "Int64", "M8[ms]", "M8[ns, UTC]", "object"]
OPTIONS = [{"on": "k"}, {"left_on": "k", "right_on": "b"}, {"left_on": ["k", "a"], "right_on": ["k", "b"]}]


def frame(**dtypes):
    return dd.from_pandas(pd.DataFrame({name: pd.Series([], dtype=dtype) for name, dtype in dtypes.items()}), 1)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["inner", "left"])
def test_the_meta_is_that_of_dask(how, monkeypatch):
    monkeypatch.setattr(shortcut, "_is_unchanged", {})
    by_dask, calls = None, []

    def counting(merge):
        calls.append(merge)
        return by_dask(merge)

    cases = list(itertools.product(DTYPES, OPTIONS))
    for dtype, options in cases:
        merge = frame(a=dtype, k=dtype, n="int32").merge(frame(b=dtype, k=dtype, m="bool"), how=how, **options).expr
        function = type(merge)._meta.func
        by_dask = getattr(function, "__wrapped__", function)
        for _ in range(2):
            actual = shortcut.merge_meta(counting, merge)
        pd.testing.assert_frame_equal(actual, by_dask(merge), check_index_type=True, check_column_type=True)
    # The suffixes of the second options are left to Dask.
    assert len(calls) < 1.5 * len(cases)


def test_a_dtype_that_dask_changes_is_left_to_it(monkeypatch):
    monkeypatch.setattr(shortcut, "_is_unchanged", {})
    merge = frame(k="int64", a="int8").merge(frame(k="int64")).expr
    widened = merge._meta.astype({"a": "int64"})
    monkeypatch.setattr(shortcut, "_is_unchanged", {})
    assert all(shortcut.merge_meta(lambda _: widened, merge) is widened for _ in range(2))
