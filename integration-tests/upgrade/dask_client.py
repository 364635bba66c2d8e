"""Computes Dask's collections, and compares the results with those of NumPy and pandas: `dask_client.py ADDRESS`.

Their tasks name helpers of the client's package, which the workers load from theirs. Any failure ends the process. This
file runs with the Python packages of both builds.
"""

import sys
import tempfile

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
import xarray as xr

from starling import Client

SALES = pd.DataFrame({"item": np.arange(60) * 7 % 11, "price": np.arange(60) * 13 % 60 / 4})
ITEMS = pd.DataFrame({"item": range(9), "kind": [2.0, 0.0, 1.0] * 3})


def check_arrays():
    numbers = np.arange(48.0).reshape(6, 8)
    array = da.from_array(numbers, chunks=(3, 4))
    np.testing.assert_array_equal((array @ array.T).compute(), numbers @ numbers.T)
    persisted = (array + 1).persist()
    np.testing.assert_array_equal(persisted.rechunk((6, 2)).sum(axis=0).compute(), (numbers + 1).sum(axis=0))


def check_fast_blocks():
    """The blocks are large enough to be fused into programs."""
    numbers = np.random.default_rng(0).uniform(1, 2, (8, 300, 400))
    with tempfile.NamedTemporaryFile(suffix=".nc") as file:
        xr.DataArray(numbers, dims=("time", "y", "x")).to_netcdf(file.name)
        with xr.open_dataarray(file.name, chunks={"time": 2}) as array, dask.annotate(speculative=False):
            deviations, products = dask.compute((array * 2).std("time"), array.prod("time"))
    np.testing.assert_allclose(deviations, (numbers * 2).std(axis=0))
    np.testing.assert_allclose(products, numbers.prod(axis=0))


def check_bags():
    squares = db.from_sequence(range(10), npartitions=3).map(lambda number: number**2).persist()
    groups = squares.groupby(lambda square: square % 2, shuffle="tasks").compute()
    assert {key: sorted(group) for key, group in groups} == {0: [0, 4, 16, 36, 64], 1: [1, 9, 25, 49, 81]}


def check_delayed():
    quotient, remainder = dask.delayed(divmod, nout=2)(17, 5)
    assert dask.delayed(pow)(quotient, remainder.persist()).compute() == 9


def assert_equal(lazy, expected, *, is_ordered=True):
    """Without an order, the index does not count either."""
    frames = [pd.DataFrame(lazy.compute()), pd.DataFrame(expected)]
    if not is_ordered:
        frames = [frame.sort_values(list(frame.columns), ignore_index=True) for frame in frames]
    pd.testing.assert_frame_equal(*frames)


def check_frames():
    sales, items = dd.from_pandas(SALES, 3), dd.from_pandas(ITEMS, 2)
    merged, expected = sales.merge(items), SALES.merge(ITEMS)
    assert_equal(merged, expected, is_ordered=False)
    assert_equal(merged.persist(), expected, is_ordered=False)
    assert_equal(merged.groupby("kind", sort=True).price.sum(), expected.groupby("kind").price.sum())
    assert_equal(sales.groupby("item").price.sum(), SALES.groupby("item").price.sum(), is_ordered=False)
    assert_equal(
        merged.groupby("kind", dropna=False).item.nunique(),
        expected.groupby("kind", dropna=False).item.nunique(),
        is_ordered=False,
    )
    assert_equal(sales.sort_values("price"), SALES.sort_values("price"))
    assert_equal(sales.set_index("price"), SALES.set_index("price").sort_index())
    assert_equal(sales.shuffle("item"), SALES, is_ordered=False)


def check_engine():
    """Partitions go from Python tasks to the SQL engine, and its results go to Python tasks."""
    merged, expected = dd.from_pandas(SALES, 3).merge(dd.from_pandas(ITEMS, 2)), SALES.merge(ITEMS)
    # Otherwise a failure of the engine would fall back to Python tasks.
    with dask.config.set({"starling.native": "require"}):
        totals = merged.groupby("kind", sort=True).price.sum()
        assert_equal(totals, expected.groupby("kind").price.sum())
        persisted_totals, persisted_rows = totals.persist(), merged.persist()
    assert_equal(persisted_totals, expected.groupby("kind").price.sum())
    assert_equal(persisted_rows, expected, is_ordered=False)


def main():
    with Client(sys.argv[1]):
        for check in (check_arrays, check_fast_blocks, check_bags, check_delayed, check_frames, check_engine):
            check()


if __name__ == "__main__":
    main()
