"""Each patch for speed obeys `starling.skip-passes`."""

import operator
import re

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest

from starling import Client, _passes
from starling._dask_compat import remote_netcdf
from starling._dask_compat.patches import PATCHES
from starling._dask_compat.switches import Switch
from starling._dask_hooks import numbagg_compiler
from starling._worker.store_waits import limits, shared_stores

pytestmark = pytest.mark.full_program


def unique_rows(folder, count=6):
    """Dask reuses the expressions of equal frames, so each test has its own column."""
    return pd.DataFrame({"key": np.arange(count) % 3, str(folder): 1})


def read_parquet(folder):
    unique_rows(folder).to_parquet(folder / "rows.parquet")
    assert len(dd.read_parquet(folder).head()) == 5


def select_rows(folder):
    rows = dd.from_pandas(unique_rows(folder), 2)
    assert rows[rows.key > 0].key.sum().compute() == 6


def merge(folder):
    rows = dd.from_pandas(unique_rows(folder), 2)
    assert len(rows.merge(rows[["key"]], on="key").compute()) == 12


def from_pandas(folder):
    assert dd.from_pandas(unique_rows(folder), 2).divisions == (0, 3, 5)


def slice_long_axis(folder):
    assert da.zeros(2000, chunks=((1,) * 2000,), name=str(folder))[5:7].shape == (2,)


def shuffle(folder):
    assert len(dd.from_pandas(unique_rows(folder), 3).shuffle("key").compute()) == 6


def rechunk(folder):
    assert da.ones((8, 8), chunks=(1, 8)).rechunk((8, 1)).sum().compute() == 64


def take(folder):
    assert da.arange(8, chunks=2)[[7, 0, 5, 2]].compute().tolist() == [7, 0, 5, 2]


def group_bag(folder):
    assert db.range(8, npartitions=4).groupby(operator.not_, shuffle="tasks").count().compute() == 2


def compile_kernel(folder):
    class Numba:
        def guvectorize(self):
            pass

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("starling._dask_compat.block_functions.why_unknown", lambda package: None)
        numbagg_compiler._CachingNumba(Numba()).guvectorize()


def unpickle_netcdf(folder):
    remote_netcdf._without_opening(lambda manager, state: None)(None, None)


def unpickle_icechunk(folder):
    shared_stores._sharing_icechunk_stores(lambda store, state: None)(None, {"_store": b""})


PROGRAMS = [
    (Switch.CACHE_PARQUET_METADATA, read_parquet, "_dask_compat.parquet_tokens._prepare_token"),
    (Switch.PREDICT_MERGE_METAS, merge, "_dask_compat.merge_meta._predict_meta"),
    (Switch.SHARE_METAS, select_rows, "_dask_compat.meta_cache.MetaCache.meta_of"),
    (Switch.COMPUTE_DIVISIONS, from_pandas, "_dask_compat.pandas_divisions.division_locations"),
    (Switch.SHORTEN_HEAD_READS, read_parquet, "_frames.head_reads.shorten_reads"),
    (Switch.SHARE_CHUNK_OFFSETS, slice_long_axis, "_dask_hooks.chunk_offsets._offsets_of"),
    (Switch.USE_EXCHANGES, shuffle, "_shuffle.frames.tasks.shuffle_layer"),
    (Switch.USE_EXCHANGES, rechunk, "_shuffle.arrays.rechunk.rechunk"),
    (Switch.USE_EXCHANGES, take, "_shuffle.arrays.shuffle.shuffle_tasks"),
    (Switch.USE_EXCHANGES, group_bag, "_shuffle.bags.group_like_tasks"),
    (Switch.CACHE_NUMBA_KERNELS, compile_kernel, "_dask_compat.numba_cache.guvectorize"),
    (Switch.OPEN_NETCDF_LAZILY, unpickle_netcdf, "_dask_compat.remote_netcdf._is_remote_hdf5"),
    (Switch.SHARE_STORES, unpickle_icechunk, "_worker.store_waits.shared_stores._key_of"),
]
"""Each switch with a program, and a function of Starling that the program reaches only while that switch is on."""


class Reached(BaseException):
    """No fallback catches it."""


@pytest.fixture
def default_scheduler(client):
    with dask.config.set(scheduler=client):
        yield


@pytest.mark.usefixtures("default_scheduler")
@pytest.mark.parametrize(("switch", "program", "function"), PROGRAMS)
def test_a_skipped_patch_leaves_the_call_to_the_original(monkeypatch, tmp_path_factory, switch, program, function):
    def stop(*_, **__):
        raise Reached

    monkeypatch.setattr(f"starling.{function}", stop)
    for setting in (switch.value, "all"):
        with dask.config.set({"starling.skip-passes": setting}):
            program(tmp_path_factory.mktemp("skipped"))
    others = [other.value for other in Switch if other is not switch]
    with dask.config.set({"starling.skip-passes": others}), pytest.raises(Reached):
        program(tmp_path_factory.mktemp("patched"))


@pytest.mark.usefixtures("default_scheduler")
def test_without_exchanges_a_rechunk_has_the_stages_of_dask():
    array = da.ones((100, 100), chunks=(1, 100))
    with dask.config.set({"starling.skip-passes": "use_exchanges"}):
        # A single stage would have a task for each of the 10,000 pieces.
        assert len(array.rechunk((100, 1)).dask) < 5000


def describe_worker():
    import dask.bag.core

    items = dask.bag.core.map_chunk(abs, [[1]])
    return type(items) is map, limits.may_overlap()


@pytest.mark.slow
def test_workers_obey_the_setting_with_which_their_cluster_was_created(client):
    assert client.submit(describe_worker, pure=False).result() == (True, True)
    with dask.config.set({"starling.skip-passes": "map_bags_directly, overlap_io"}):
        skipping = Client(n_workers=1, threads_per_worker=1, set_as_default=False, dashboard_address=None)
    with skipping:
        assert skipping.submit(describe_worker).result() == (False, False)


def test_a_patch_whose_loss_only_costs_time_has_a_switch():
    for key, patch in PATCHES.items():
        assert patch.switch is not None or "slower" not in patch.if_missing, key
        assert patch.switch is None or not (patch.is_essential or patch.guards), key


def test_the_manual_lists_the_switches(pytestconfig):
    page = (pytestconfig.rootpath.parent / "docs/reference/messages.md").read_text()
    rows = re.findall(r"^\| `(\w+)` \| (?:client|workers|both) \|", page, re.MULTILINE)
    assert rows == [switch.value for switch in Switch]
    assert set(rows).isdisjoint(_passes.OPTIONAL_NAMES)


CHECK_WITHOUT_DASK = """
import sys
from starling._dask_compat.switches import Switch

assert "dask" not in sys.modules
assert Switch.SHARE_STORES.is_off()
assert not Switch.OVERLAP_IO.is_off()
"""


@pytest.mark.slow
@pytest.mark.parametrize("source", ["list", "set", "environment"])
def test_a_worker_sees_the_switches_before_it_imports_dask(monkeypatch, source):
    settings = {}
    if source == "environment":
        monkeypatch.setenv("DASK_STARLING__SKIP_PASSES", "share_stores")
    else:
        settings["starling.skip-passes"] = {"share_stores"} if source == "set" else ["share_stores"]
    with dask.config.set(settings), Client(n_workers=1, threads_per_worker=1) as client:
        client.submit(exec, CHECK_WITHOUT_DASK, {}).result()
