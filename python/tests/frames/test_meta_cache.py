"""Within a computation, equal steps on equal columns share their `meta`, which is that of Dask."""

import dask.dataframe as dd
import pandas as pd
import pytest

from starling._dask_compat.meta_cache import MetaCache

COLUMNS = {"k": [1], "s": pd.array(["a"], "string[pyarrow]"), "x": [0.5]}
STEPS = [
    lambda rows: rows[["x", "k"]],
    lambda rows: rows[["x", "x"]],
    lambda rows: rows.x,
    lambda rows: rows.assign(one=1),
    lambda rows: rows.assign(one=1.0),
    lambda rows: rows.assign(one=True),
    lambda rows: rows.rename(columns={"x": "y"}),
    lambda rows: rows.reset_index(),
    lambda rows: rows.groupby("k", observed=True).x.sum(),
    lambda rows: rows.groupby(["k", "s"], observed=True).x.sum().reset_index(),
    lambda rows: rows.merge(rows, on="k"),
]


def by_dask(expr):
    return expr._meta.copy()


def test_frames_that_differ_in_any_way_keep_their_own_meta():
    rows, cache = pd.DataFrame(COLUMNS), MetaCache()
    categories = [pd.CategoricalDtype(order) for order in ([1, 2], [2, 1])]
    variants = [
        rows,
        *(rows.astype({"k": dtype}) for dtype in ("int8", "Int64", "int64[pyarrow]", *categories)),
        *(rows[["x", "s", "k"]], rows.rename_axis("id"), rows.rename_axis(columns="field"), rows.set_axis([0.5])),
    ]
    for variant in variants:
        frame = dd.from_pandas(variant, 1)
        for step in STEPS:
            expr = step(frame).expr
            assert_equal = pd.testing.assert_frame_equal if expr.ndim == 2 else pd.testing.assert_series_equal
            assert_equal(cache.meta_of(by_dask, expr), expr._meta, check_index_type=True)


@pytest.mark.parametrize("step", STEPS)
def test_the_rows_do_not_matter(step):
    first, second = (step(dd.from_pandas(pd.DataFrame(COLUMNS | {"k": [k]}), 1)).expr for k in (1, 2))
    cache = MetaCache()
    assert first._name != second._name
    assert cache.meta_of(by_dask, first) is cache.meta_of(by_dask, second)


def test_the_meta_of_a_built_aggregation_serves_its_copies_with_fewer_columns():
    def aggregate(rows):
        return dd.from_pandas(rows, 1).groupby("k").agg(total=("x", "sum"))

    rows, cache = pd.DataFrame(COLUMNS), MetaCache()
    built, narrow, other = map(aggregate, (rows, rows[["k", "x"]], rows.astype({"x": "float32"})))
    cache.remember(built.expr)

    def meta_of(step):
        return cache.meta_of(
            by_dask, next(it for it in step.expr.walk() if "Aggregation" in type(it).__name__)._lower()
        )

    assert meta_of(narrow) is meta_of(built)
    assert meta_of(other).dtypes.tolist() == ["float32"]
