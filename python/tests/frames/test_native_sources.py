"""Sources that tasks hand to the engine, the cost model's choice of them, and steps that finish in the client."""

import os

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from fsspec.implementations.dirfs import DirFileSystem
from fsspec.implementations.local import LocalFileSystem
from pandas.testing import assert_series_equal

import starling
from starling._frames.compute import outcomes
from starling._frames.explain import fallback
from starling._frames.plan import nodes as plan_nodes
from starling._frames.translate.translator import Translator

pytestmark = pytest.mark.full_program

ROWS = pd.DataFrame({"key": np.arange(400) % 7, "id": np.arange(400) % 100, "x": np.arange(400) / 4})
SECRET = "not-a-real-key"


@pytest.fixture(autouse=True)
def _with_estimates(client, monkeypatch):
    monkeypatch.setattr(fallback, "warn_failed", lambda error: pytest.fail(f"a warning about {error}"))
    outcomes.clear()
    with dask.config.set({"scheduler": client, "starling.native": "on", "starling.native-min-size": 1000}):
        yield


@pytest.fixture
def folder(tmp_path):
    for number in range(4):
        ROWS[number * 100 :][:100].to_parquet(tmp_path / f"{number}.parquet", index=False, row_group_size=50)
    return tmp_path


def read_from_store(folder, **options):
    """A file system that the engine does not know. Its options, like credentials, are needed to find the files."""
    return dd.read_parquet(folder.name, filesystem=DirFileSystem(str(folder.parent), LocalFileSystem()), **options)


def totals(frame):
    return frame.groupby("key", observed=True).x.sum()


def assert_native(lazy):
    assert "Python:" not in starling.explain(lazy)
    actual = lazy.compute()
    assert outcomes == {"native": 1}
    assert_series_equal(actual, lazy.compute(scheduler="sync"))
    outcomes.clear()


def test_a_persisted_frame_is_grouped_without_the_optimizer(folder, monkeypatch):
    persisted = dd.read_parquet(folder).persist()
    starling.wait(persisted)
    outcomes.clear()
    monkeypatch.setattr(plan_nodes, "optimize_logical", None)
    assert_series_equal(totals(persisted[persisted.id > 3]).compute(), totals(ROWS[ROWS.id > 3]))
    assert persisted.x.sum().compute() == ROWS.x.sum()
    assert outcomes == {"native": 1, "declined": 1}


def test_labels_that_depend_on_the_optimizer_are_translated_once(folder, monkeypatch):
    translated, apply_rule = [], Translator._apply_rule
    monkeypatch.setattr(Translator, "_apply_rule", lambda self, it: translated.append(self) or apply_rule(self, it))
    rows = dd.read_parquet(folder)
    rows.groupby("id").x.sum(split_out=True).reset_index().nlargest(3, "x").compute()
    sums = rows.groupby("id").x.sum(split_out=1).reset_index()
    sums[sums.x > 3].compute()
    assert {translator.is_optimized for translator in translated} == {True}


def test_a_fallback_translates_only_its_dependents_again(folder, monkeypatch):
    translated, apply_rule = [], Translator._apply_rule
    monkeypatch.setattr(Translator, "_apply_rule", lambda self, it: translated.append(it) or apply_rule(self, it))
    left = dd.read_parquet(folder, columns=["id"])
    # Only Dask's reader has the labels of row groups.
    right = dd.read_parquet(folder, split_row_groups=True).reset_index()
    plan = starling.explain(left.merge(right, on="id")["index"].sum())
    assert "Python:" not in plan
    assert [expr._name for expr in translated].count(right._name) == 2
    assert [expr._name for expr in translated].count(left._name) == 1


def test_a_mask_by_astype_is_not_split_between_the_engine_and_tasks(folder):
    rows = dd.read_parquet(folder).assign(one=1)
    rows = rows[rows.key.astype(bool)]
    with dask.config.set({"starling.native-min-size": 0}):
        values, labels = dask.compute(rows.x, rows.index)
    assert len(values) == len(labels) == (ROWS.key != 0).sum()


def test_files_that_disagree_on_a_dtype_of_pandas_give_that_of_dask(folder):
    ROWS[:100].astype({"id": "int64[pyarrow]"}).to_parquet(folder / "3.parquet", index=False)
    lazy = dd.read_parquet(folder).groupby("key").id.max()
    expected = lazy.compute(scheduler="sync")
    assert expected.dtype == "int64[pyarrow]"
    assert_series_equal(lazy.compute(), expected)


def test_pending_partitions_go_to_the_engine(client, folder):
    def waiting(part):
        assert starling.Event("pending partitions").wait(60)
        return part

    rows = dd.read_parquet(folder)
    lazy = totals(rows.map_partitions(waiting, meta=rows._meta).persist())
    plan = starling.explain(lazy)
    starling.Event("pending partitions", client).set()
    assert "4 persisted partitions" in plan
    assert_series_equal(lazy.compute(), totals(ROWS))


@pytest.mark.parametrize("change", [lambda part: part.astype({"key": float}), lambda part: part[["x", "id", "key"]]])
def test_partitions_that_contradict_meta_fail_only_once(folder, change):
    rows = dd.read_parquet(folder)
    persisted = rows.map_partitions(change, meta=rows._meta, enforce_metadata=False).persist()
    starling.wait(persisted)
    outcomes.clear()
    for _ in range(2):
        assert_series_equal(totals(persisted).compute(), totals(change(ROWS)))
    assert outcomes == {"failed": 1, "declined": 1}


@pytest.mark.parametrize(
    "options", [{}, {"filters": [("id", "not in", [3, 4])], "split_row_groups": True}, {"index": "key"}]
)
def test_parquet_is_read_through_any_file_system(folder, options):
    assert_native(totals(read_from_store(folder, **options)))


@pytest.mark.parametrize("options", [{"filesystem": "arrow"}, {"filters": [("id", "not in", [3])]}])
def test_dask_reads_local_files_with_options_that_the_engine_lacks(folder, options):
    rows = dd.read_parquet(str(folder), **options)
    assert_native(totals(rows[rows.id != 7]))


def test_explain_shows_neither_url_nor_options(folder):
    secret_folder = folder.rename(folder.with_name(f"{folder.name}-{SECRET}"))
    plan = starling.explain(totals(dd.read_parquet(f"dir://{secret_folder.name}", storage_options=store_of(folder))))
    assert "Dask's file system" in plan
    assert SECRET not in plan
    assert str(folder.parent) not in plan


def store_of(folder):
    return {"path": str(folder.parent), "target_protocol": "file"}


def test_integers_with_nulls_in_a_store_are_floats(tmp_path):
    for number, values in enumerate([[1, 2, None], [3, 4, 5]]):
        pq.write_table(pa.table({"key": [0, 1, 0], "x": values}), tmp_path / f"{number}.parquet")
    assert_native(totals(read_from_store(tmp_path)))


@pytest.mark.parametrize(("null_file", "partitions"), [(1, None), (0, [1, 2]), (0, [0, 1])])
def test_integers_are_floats_only_if_a_selected_file_has_nulls(tmp_path, null_file, partitions):
    for number in range(3):
        values = [1, 2, None if number == null_file else 3]
        pq.write_table(pa.table({"key": [0, 1, 0], "x": values}), tmp_path / f"{number}.parquet")
    rows = read_from_store(tmp_path)
    lazy = totals(rows.partitions[partitions] if partitions else rows)
    assert_series_equal(lazy.compute(), lazy.compute(scheduler="sync"))
    assert outcomes == {"native" if partitions == [1, 2] else "failed": 1}


def test_a_file_that_the_engine_refuses_goes_to_dasks_reader(tmp_path):
    path = tmp_path / "rows.parquet"
    ROWS.to_parquet(path, write_page_index=True)
    # Only the engine reads the page index, which lies between the last column and the footer.
    metadata, content = pq.read_metadata(path), bytearray(path.read_bytes())
    last = metadata.row_group(0).column(2)
    start, end = last.dictionary_page_offset + last.total_compressed_size, len(content) - 8 - metadata.serialized_size
    content[start:end] = b"\xff" * (end - start)
    path.write_bytes(content)
    rows = dd.read_parquet(path)
    lazy = totals(rows[rows.id > 3])
    assert "Dask's file system" not in starling.explain(lazy)
    assert_native(lazy)
    assert "Dask's file system" in starling.explain(lazy)


def test_only_a_selective_filter_returns_rows_from_the_engine(folder):
    rows = dd.read_parquet(folder)
    assert_native(rows[rows.id.isin([3, 60]) & (rows.x > 1)].x)
    assert "engine:" in starling.explain(rows[rows.id.isin([3])].x.cumsum().sum())
    assert "engine:" not in starling.explain(rows[rows.key == 3].x.cumsum().sum())
    for mask in (rows.key == 3, rows.id > 98, (rows.id == 3) | (rows.x > 1)):
        assert "engine:" not in starling.explain(rows[mask])


def test_a_wide_frame_needs_a_larger_input(tmp_path):
    pd.DataFrame(np.ones((2, 200))).add_prefix("v").to_parquet(tmp_path / "wide.parquet")
    rows = dd.read_parquet(tmp_path)
    with dask.config.set({"starling.native-min-size": (tmp_path / "wide.parquet").stat().st_size}):
        assert "too many columns" in starling.explain(rows.mean())
        assert "Python:" not in starling.explain(rows.v7.mean())


def test_built_in_steps_on_small_results_run_in_the_client(client, folder, monkeypatch):
    groups = totals(dd.read_parquet(folder))
    processes = groups.map(lambda _: os.getpid(), meta=("x", "int64")).compute()
    assert os.getpid() not in set(processes)
    monkeypatch.setattr(starling.dask, "_get", None)
    assert_series_equal(groups.cumsum().compute(), totals(ROWS).cumsum())
    assert outcomes == {"native": 2}
