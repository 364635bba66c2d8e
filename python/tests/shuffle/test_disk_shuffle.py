"""Dask's `disk` shuffle needs a shared directory, so it is replaced by the task-based shuffle."""

import dask
import dask.bag as db
import dask.dataframe as dd
import pandas as pd
import pytest
from pandas.testing import assert_frame_equal

from starling._core import open_clients
from starling.errors import StarlingError

ROWS = pd.DataFrame({"key": [at * 7 % 20 for at in range(60)], "n": range(60)}, pd.RangeIndex(100, 160, name="row"))
WAYS = pytest.mark.parametrize(("method", "setting"), [("disk", "tasks"), (None, "disk")])


def uses_files(lazy):
    (optimized,) = dask.optimize(lazy) if isinstance(lazy, db.Bag) else (lazy.optimize(fuse=False),)
    return "partd" in str(list(optimized.__dask_graph__()))


@pytest.mark.slow
@WAYS
@pytest.mark.parametrize(
    "program",
    [
        lambda rows, method: rows.shuffle("key", shuffle_method=method),
        lambda rows, method: rows.shuffle("key", ignore_index=True, shuffle_method=method),
        lambda rows, method: rows.set_index("key", shuffle_method=method),
        lambda rows, method: rows.sort_values("key", shuffle_method=method),
        lambda rows, method: rows.merge(rows, on="key", shuffle_method=method).set_index("n_x", sort=False),
        lambda rows, method: rows.groupby("key").sum(split_out=2, shuffle_method=method),
        lambda rows, method: rows.groupby("key").median(shuffle_method=method),
    ],
)
def test_frames_get_the_rows_of_the_method_without_its_files(client, monkeypatch, program, method, setting):
    def sorted_rows(lazy, scheduler):
        rows = lazy.compute(scheduler=scheduler).reset_index()
        return rows.sort_values(list(rows), ignore_index=True)

    with dask.config.set({"dataframe.shuffle.method": setting, "starling.native": "off", "scheduler": client}):
        lazy = program(dd.from_pandas(ROWS, 4), method)
        assert not uses_files(lazy)
        found = sorted_rows(lazy, client)
        monkeypatch.setattr(open_clients, "are_open", False)
        assert uses_files(lazy)
        assert_frame_equal(found, sorted_rows(lazy, "sync"))


@WAYS
@pytest.mark.parametrize(("grouper", "count"), [(lambda pair: pair[0], None), (0, 2), (0, 7)])
def test_bags_get_whole_groups_without_files(client, grouper, count, method, setting):
    pairs = db.from_sequence([(at % 5, at) for at in range(40)], npartitions=4)
    with dask.config.set({"dataframe.shuffle.method": setting}):
        groups = pairs.groupby(grouper, shuffle=method, npartitions=count)
    assert not uses_files(groups)
    assert groups.npartitions == (count or 4)
    found = sorted((key, sorted(items)) for key, items in groups.compute(scheduler=client))
    assert found == [(key, [(key, at) for at in range(key, 40, 5)]) for key in range(5)]


def test_a_bag_that_was_grouped_before_the_client_is_refused(nodes, monkeypatch):
    monkeypatch.setattr(open_clients, "are_open", False)
    groups = db.from_sequence(range(4), npartitions=2).groupby(bool, shuffle="disk")
    nodes.start_worker("only")
    with nodes.client() as client, pytest.raises(StarlingError, match="create the client first"):
        groups.compute(scheduler=client)


def test_a_local_cluster_has_one_disk_for_such_a_bag(client, monkeypatch):
    monkeypatch.setattr(open_clients, "are_open", False)
    groups = db.from_sequence(range(4), npartitions=2).groupby(bool, shuffle="disk")
    assert {key: sorted(items) for key, items in groups.compute(scheduler=client)} == {False: [0], True: [1, 2, 3]}
