"""A delayed call keeps the futures of a persisted argument that the program has dropped."""

import gc

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest

from starling import futures_of

total = dask.delayed(np.sum)
COLLECTIONS = {
    "array": lambda: da.arange(8, chunks=4) + 1,
    "bag": lambda: db.from_sequence(range(1, 9), npartitions=2).map(abs),
    "series": lambda: dd.from_pandas(pd.Series(range(8)), 2) + 1,
}
CALLS = {
    "argument": total,
    "keyword": lambda values: total(a=values),
    "in a list": lambda values: total([values]),
    "nested": lambda values: total([total(values), 0]),
    "through an array": lambda values: total(da.from_delayed(total(values), (), int) + 0),
    "partitions": lambda values: total([total(part) for part in values.to_delayed()]),
}


@pytest.mark.parametrize("kind", COLLECTIONS)
def test_a_call_outlives_its_persisted_argument(client, kind):
    for name, build in CALLS.items():
        if kind == "series" and name in ("keyword", "in a list"):
            # Dask itself refuses a frame within a container.
            continue
        call = build(client.persist(COLLECTIONS[kind]()))
        gc.collect(1)
        assert call.compute(scheduler=client) == 36, name
        del call


def test_a_call_on_a_slice_keeps_its_block(client):
    call = total(client.persist(da.arange(8, chunks=4) + 2)[:2])
    assert futures_of(call)
    assert call.compute(scheduler=client) == 5
