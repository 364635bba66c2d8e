"""The order of a result's rows does not depend on the columns that a computation selects."""

import datetime

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest

pytestmark = [pytest.mark.full_program, pytest.mark.usefixtures("native_frames")]

FEATURES = ["id", *"abcdef"]
ROWS = 60


def write_files(folder, count):
    for number in range(count):
        ids = np.arange(ROWS) + number * ROWS
        columns = {"id": ids, **dict.fromkeys("abcdef", ids), "label": ids * 2, "key": ids % 50, "tie": ids % 3}
        pd.DataFrame(columns).to_parquet(folder / f"{number:02}.parquet", index=False)


def others(frame):
    return frame[["key"]].assign(other=1).drop_duplicates("key", split_out=4)


STEPS = {
    "drop_duplicates": lambda frame: frame.drop_duplicates("id"),
    "merge": lambda frame: frame.merge(others(frame), on="key", broadcast=False),
    "broadcast": lambda frame: dd.from_pandas(pd.DataFrame({"key": range(50)}), 1).merge(frame, on="key"),
    "merge after Python": lambda frame: frame.assign(id=frame.id.map(int, meta=frame.id)).merge(others(frame)),
    "merge and sort": lambda frame: frame.merge(others(frame), on="key", broadcast=False).sort_values("tie"),
    "first of a merge": lambda frame: frame.merge(others(frame), broadcast=False).groupby("tie").first(),
    "shuffle": lambda frame: frame.shuffle("key"),
    "random_split": lambda frame: frame.random_split([0.5, 0.5], random_state=1)[0],
    "groups": lambda frame: frame.groupby(["key", "tie"]).max(),
    "agg": lambda frame: frame.groupby(["key", "tie"]).agg(dict.fromkeys([*FEATURES, "label"], "max")),
    "agg of all columns": lambda frame: frame.groupby(["key", "tie"]).agg("max"),
}


@pytest.mark.parametrize("mode", ["off", "on"])
@pytest.mark.parametrize("step", STEPS.values(), ids=STEPS)
def test_labels_stay_with_their_rows(tmp_path, step, mode):
    write_files(tmp_path, 12)
    rows = step(dd.read_parquet(tmp_path))
    with dask.config.set({"starling.native": mode}):
        features = rows[FEATURES].compute()
        for labels in rows.label, rows.label.persist():
            pd.testing.assert_series_equal(labels.compute(), features.id * 2, check_names=False)


@pytest.mark.parametrize("filesystem", ["fsspec", "arrow"])
def test_all_ways_to_compute_agree(client, tmp_path, filesystem):
    write_files(tmp_path, 4)
    rows = dd.read_parquet(tmp_path, filesystem=filesystem).drop_duplicates("id")
    expected = rows.compute().label.tolist()
    with dask.config.set({"starling.native": "off"}):
        assert rows.label.compute().tolist() == expected
    assert dask.compute(rows[FEATURES], rows.label)[1].tolist() == expected
    assert client.compute(rows.label).result().tolist() == expected
    assert rows.label.persist().compute().tolist() == expected
    assert rows.label.to_dask_array(lengths=True).compute().tolist() == expected


def test_the_ties_in_a_sort_of_two_files_keep_their_order(tmp_path):
    write_files(tmp_path, 2)
    rows = dd.read_parquet(tmp_path).sort_values("tie")
    with dask.config.set({"starling.native": "off"}):
        assert rows.label.compute().tolist() == (rows[[*FEATURES, "key"]].compute().id * 2).tolist()


@pytest.mark.parametrize("mode", ["off", "on"])
def test_the_ties_in_a_sort_of_two_selected_files_keep_their_order(tmp_path, mode):
    write_files(tmp_path, 12)
    by_position = dd.read_parquet(tmp_path).partitions[:2]
    frame = dd.read_parquet(tmp_path, filesystem="arrow")
    for selected in by_position, frame[frame.id < 2 * ROWS]:
        rows = selected.sort_values("tie")
        with dask.config.set({"starling.native": mode}):
            assert rows.label.compute().tolist() == (rows[[*FEATURES, "key"]].compute().id * 2).tolist()


@pytest.mark.parametrize("mode", ["off", "on"])
@pytest.mark.parametrize(
    ("make_key", "options"), [(int, {"sort": False}), (datetime.date.fromordinal, {})], ids=["sort=False", "dates"]
)
def test_groups_that_stay_unsorted_keep_their_labels(tmp_path, make_key, options, mode):
    for number, key in enumerate([9, 7, 5, 3]):
        columns = {"key": make_key(key), **dict.fromkeys([*FEATURES, "label"], np.arange(ROWS) + key)}
        pd.DataFrame(columns).to_parquet(tmp_path / f"{number}.parquet", index=False)
    with dask.config.set({"starling.native": mode, "dataframe.convert-string": False}):
        groups = dd.read_parquet(tmp_path).groupby("key", **options).sum()
        features = groups.compute()
        for labels in groups.label, groups.label.persist(fuse=False):
            pd.testing.assert_series_equal(labels.compute(), features.id, check_names=False)


def test_files_are_still_fused_if_no_result_shows_it(tmp_path):
    write_files(tmp_path, 2)
    frame = dd.read_parquet(tmp_path)
    joined = frame.merge(others(frame))
    groups = joined.groupby("tie").agg({"label": "sum", "a": "max"})
    for result in frame.label, joined.label.sum(), groups.sort_values("a"):
        assert any(type(step).__name__ == "FusedIO" for step in result.optimize(fuse=False).expr.walk())
