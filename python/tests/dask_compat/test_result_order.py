"""`dask.compute` returns its results in the order of its arguments, whatever kinds of collections they are."""

import itertools

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest

pytestmark = pytest.mark.filterwarnings("ignore:Computing mixed collections")


@pytest.fixture(autouse=True)
def _on_cluster(client):
    with dask.config.set(scheduler=client):
        yield


@pytest.mark.slow
def test_mixed_collections_keep_their_places():
    array, frame = da.arange(4, chunks=2), dd.from_pandas(pd.Series(range(5)), 2)
    kinds = [
        [(array.sum(), 6), (array.max(), 3)],
        [(dask.delayed(abs)(-7), 7), (dask.delayed(abs)(-8), 8)],
        [(db.range(6, npartitions=2).sum(), 15), (db.range(2, npartitions=2).count(), 2)],
        [(frame.sum(), 10), (frame.count(), 5)],
    ]
    for first, second in itertools.permutations(kinds, 2):
        collections, expected = zip(first[0], second[0], first[1], second[1], strict=True)
        assert dask.compute(*collections) == expected


def test_results_in_containers_keep_their_names():
    array = da.arange(4, chunks=2)
    lazy = {"sum": array.sum(), "calls": [dask.delayed(abs)(-7), array.min()], "again": array.sum(), "plain": 1}
    assert dask.compute(lazy, array.max()) == ({"sum": 6, "calls": [7, 0], "again": 6, "plain": 1}, 3)


def test_work_that_separated_results_share_runs_once(tmp_path):
    def record(block):
        with open(tmp_path / "calls", "a") as file:
            file.write(".")
        return block

    array = da.arange(4, chunks=2).map_blocks(record, meta=np.empty(0, int))
    assert dask.compute((array + 1).sum(), dask.delayed(abs)(-7), (array * 3).max()) == (10, 7, 9)
    assert (tmp_path / "calls").read_text() == ".."
