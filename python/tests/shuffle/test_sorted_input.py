"""Sorts of partitions that are in order already, or that Dask's sample takes to be."""

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from pandas.testing import assert_frame_equal

from starling._frames.settings import engine_status

pytestmark = pytest.mark.skipif(bool(engine_status()), reason="dask: tasks are adjusted from Dask 2025.4 on")

ROWS = 400
TIMES = pd.Series(pd.date_range("2024-01-01", periods=ROWS, freq="min"))


@pytest.fixture(autouse=True)
def _tasks(client):
    """The patches need only an open client."""
    with dask.config.set(scheduler="sync"):
        yield


def write_files(folder, keys, order=range(4)):
    """Dask fuses the four files in pairs if it reads only the keys."""
    data = pd.DataFrame({"at": keys, "x": np.arange(ROWS) / 2, "y": 1.0})
    for number, part in enumerate(order):
        data[part * 100 :][:100].to_parquet(folder / f"{number}.parquet", index=False)
    return dd.read_parquet(folder), data


def partitions_of(frame):
    return dask.compute(*frame.to_delayed())


def assert_within_divisions(frame):
    for low, high, part in zip(frame.divisions, frame.divisions[1:], partitions_of(frame), strict=False):
        assert part.index.dropna().to_series().between(low, high).all()


@pytest.mark.parametrize("keys", [TIMES, pd.Series(range(ROWS))], ids=["times", "integers"])
def test_files_in_order_keep_their_rows_without_a_shuffle(client, tmp_path, keys):
    frame, data = write_files(tmp_path, keys)
    frame, data = frame.set_index("at"), data.set_index("at")
    with dask.config.set(scheduler=client):
        assert frame.divisions == tuple(keys[[0, 100, 200, 300, 399]])
    assert not any("Shuffle" in type(step).__name__ for step in frame.optimize(fuse=False).expr.walk())
    for first in (95, 201):
        assert_frame_equal(frame.loc[keys[first] : keys[first + 9]].compute(), data[first:][:10])


@pytest.mark.parametrize("ascending", [True, False])
def test_files_that_are_in_order_only_in_pairs_are_shuffled(tmp_path, ascending):
    frame, data = write_files(tmp_path, np.arange(ROWS) * (1 if ascending else -1), [1, 0, 3, 2])
    assert pd.concat(partitions_of(frame.sort_values("at", ascending=ascending))).x.tolist() == data.x.tolist()
    assert_frame_equal(frame.set_index("at").compute(), data.set_index("at").sort_index())


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Series.values")
@pytest.mark.parametrize(
    ("keys", "missing"),
    [
        (TIMES.dt.tz_localize("America/Lima"), slice(50, 52)),
        (TIMES, slice(100, 200)),
        (pd.Series(np.arange(ROWS) / 4), slice(50, 52)),
        (TIMES.astype("string"), slice(50, 52)),
        (pd.Series(range(ROWS), dtype="Int64"), slice(100, 200)),
    ],
)
def test_missing_keys_go_to_one_end(keys, missing):
    keys = keys.copy()
    keys.iloc[missing] = None
    data = pd.DataFrame({"at": keys, "x": np.arange(ROWS) / 2})
    frame = dd.from_pandas(data, 4)
    expected = data.sort_values("at", na_position="first", kind="stable")
    assert_frame_equal(pd.concat(partitions_of(frame.sort_values("at", na_position="first"))), expected)
    frame, data = frame.set_index("at"), data.set_index("at").sort_index(kind="stable")
    assert_frame_equal(frame.compute(), data)
    assert_within_divisions(frame)
    assert_frame_equal(frame.loc[keys[45] : keys[55]].compute(), data.loc[keys[45] : keys[55]])
    if keys.dtype.kind == "M":
        assert_frame_equal(frame.resample("h").sum().compute(), data.resample("h").sum(), check_freq=False)
