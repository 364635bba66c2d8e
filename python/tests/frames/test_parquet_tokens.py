"""`read_parquet` inspects unchanged files once, and gives what Dask gives."""

import os
import pickle

import dask
import dask.dataframe as dd
import pandas as pd
import pytest

from starling._core import open_clients
from starling._dask_compat import parquet_tokens
from starling._dask_compat.frames import ArrowDatasetEngine

ROWS = pd.DataFrame({"k": [1, 2], "s": pd.array(["a", "b"], object)})


@pytest.fixture
def inspections(client, monkeypatch, tmp_path):
    ROWS.to_parquet(tmp_path / "0.parquet")
    calls, collect = [], ArrowDatasetEngine._collect_dataset_info
    monkeypatch.setattr(ArrowDatasetEngine, "_collect_dataset_info", lambda *args: calls.append(1) or collect(*args))
    monkeypatch.setattr(parquet_tokens, "CACHEABLE_AGE_NS", 0)
    return calls


def describe(path, **options):
    rows = dd.read_parquet(path, **options)
    return rows.expr._name, rows.k.optimize().expr._name, repr(rows._meta.dtypes), rows.npartitions


def assert_as_dask(path, **options):
    found = describe(path, **options)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(open_clients, "are_open", False)
        assert found == describe(path, **options)


def test_unchanged_files_are_inspected_once(inspections, tmp_path):
    first = dd.read_parquet(tmp_path)
    assert b"parquet_tokens" not in pickle.dumps(first)
    first._meta.index.name = "changed in place"
    del first
    assert dd.read_parquet(tmp_path)._meta.index.name is None
    assert len(inspections) == 1
    assert_as_dask(tmp_path)


def test_new_files_are_inspected_each_time(inspections, tmp_path, monkeypatch):
    monkeypatch.setattr(parquet_tokens, "CACHEABLE_AGE_NS", 10**15)
    assert describe(tmp_path) == describe(tmp_path)
    assert len(inspections) == 2


def test_any_change_is_noticed(inspections, tmp_path):
    assert_as_dask(tmp_path)
    assert_as_dask(tmp_path, dtype_backend="pyarrow")
    with dask.config.set({"dataframe.convert-string": False}):
        assert_as_dask(tmp_path)
    before = os.stat(tmp_path / "0.parquet")
    ROWS.astype({"k": float}).to_parquet(tmp_path / "0.parquet")
    os.utime(tmp_path / "0.parquet", ns=(before.st_atime_ns, before.st_mtime_ns))
    assert_as_dask(tmp_path)
    (tmp_path / "more").mkdir()
    for name in ("1.parquet", "more/2.parquet", "more/3.parquet"):
        ROWS.to_parquet(tmp_path / name)
        assert_as_dask(tmp_path)
