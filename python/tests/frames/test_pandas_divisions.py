"""The divisions of `from_pandas` are Dask's, also where Starling finds them by arithmetic."""

import random

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from dask.dataframe.io.io import sorted_division_locations as by_dask

from starling._dask_compat import pandas_divisions

ROWS = 10_007
LABELS = {
    "range": pd.RangeIndex(5, 5 + 3 * ROWS, 3),
    "integers": pd.Index(np.arange(ROWS) ** 2 - 50),
    "times": pd.date_range("2020-01-01", periods=ROWS, freq="s"),
    "times around a change of clocks": pd.date_range("2020-10-24", periods=ROWS, freq="min", tz="Europe/Paris"),
}
CONVERTS_LABELS = type(by_dask(pd.Index([1, 2]), 1)[0][0]) is int
"""Older releases of Dask take their divisions from the index as they are, and need no shortcut."""


def find(labels, **cut):
    """Also returns the most labels that Dask has looked at."""
    lengths = []

    def counting(seq, *args, **kwargs):
        lengths.append(len(seq))
        return by_dask(seq, *args, **kwargs)

    return pandas_divisions.division_locations(counting, labels, **cut), max(lengths)


@pytest.mark.parametrize("kind", LABELS)
def test_distinct_labels_are_cut_as_by_dask(kind):
    rng, labels = random.Random(kind), LABELS[kind]
    cuts = [{"npartitions": count} for count in (1, rng.randrange(2, 500), 5003)]
    cuts += [{"chunksize": size} for size in (rng.randrange(3, 5000), ROWS, 2 * ROWS)]
    for cut in cuts:
        divisions, seen = find(labels, **cut)
        expected = by_dask(labels, **cut)
        assert repr(divisions) == repr(expected)
        assert list(map(type, divisions[0])) == list(map(type, expected[0]))
        assert (seen < ROWS) == CONVERTS_LABELS


@pytest.mark.parametrize(
    ("labels", "cut"),
    [
        (pd.Index(np.arange(ROWS) // 2), {"npartitions": 7}),
        (pd.Index(np.arange(ROWS) / 2), {"npartitions": 7}),
        (LABELS["range"], {"npartitions": 2 * ROWS}),
        (LABELS["range"], {"npartitions": ROWS - 1}),
        (LABELS["range"], {"chunksize": ROWS - 1}),
    ],
)
def test_dask_cuts_repeated_labels_other_types_and_single_rows(labels, cut):
    assert find(labels, **cut) == (by_dask(labels, **cut), ROWS)


def test_a_release_that_cuts_elsewhere_keeps_its_divisions():
    def in_halves(labels, npartitions=None, chunksize=None):
        return by_dask(labels, 2)

    assert pandas_divisions.division_locations(in_halves, LABELS["range"], 7) == by_dask(LABELS["range"], 2)


@pytest.mark.parametrize(("native", "shortcuts"), [("on", 1), ("off", 0)])
def test_from_pandas_takes_the_shortcut(client, monkeypatch, native, shortcuts):
    found, original = [], pandas_divisions.division_locations
    monkeypatch.setattr(pandas_divisions, "division_locations", lambda *a, **k: found.append(1) or original(*a, **k))
    table = pd.DataFrame({native: np.arange(ROWS)}, index=LABELS["times"])
    with dask.config.set({"starling.native": native}):
        frame = dd.from_pandas(table, npartitions=3)
        assert frame.divisions == tuple(table.index[[0, 3336, 6672, -1]])
        assert frame.map_partitions(len).compute().tolist() == [3336, 3336, 3335]
    assert len(found) == shortcuts
