"""Runs Dask's own tests on a two-slot cluster: `pytest -p dask_plugin --pyargs dask.bag`.

Those tests select Dask's schedulers by name, so each name is redirected to the client. The command is in
`docs/internals/test-suites.md`.
"""

from __future__ import annotations

import atexit
from typing import Any

import dask.base
import pytest

from starling import Client

# Known failures, grouped by reason. A test name that occurs in several modules is qualified by its module or package.
KNOWN_FAILURES = {
    "looks into the process of the tasks": (
        "test_bag_with_single_callable",
        "test_callable_obj",
        "test_num_workers_config",
        "test_reductions_are_lazy",
        "test_take_npartitions_warn",
        "test_bag::test_to_delayed_optimize_graph",
        "test_traverse_false",
    ),
    "stores into an array of the test's process": (
        "test_memmap",
        "test_store",
        "test_store_compute_false",
        "test_store_delayed_target",
        "test_store_regions",
    ),
    "writes Zarr into the test's memory, which Dask's cluster refuses too": (
        "test_zarr_existing_array",
        "test_zarr_regions",
        "test_zarr_risky_shards_warns",
        "test_zarr_to_zarr_shards",
    ),
    "counts the tasks of Dask's own rechunk": ("test_overlap_not_blowing_up_graph",),
    "sends a file that is open for writing, which Dask's cluster refuses too": ("test_h5py_newaxis", "test_to_hdf5"),
    "sends a lock of threads": (
        "test_shared_tasks",
        "test_store_locks_count_calls",
        "test_store_locks_dont_assume_threadsafe",
        "test_store_locks_failure_lock_released",
        "test_store_locks_no_lock",
        "test_store_locks_one_lock_two_stores",
    ),
    "expects a task's warning in the process of the test": (
        *(
            f"test_array_cumreduction_axis[blelloch-None-{use_nan}-{function}]"
            for use_nan in (False, True)
            for function in ("cumprod", "nancumprod")
        ),
        "test_average_raises",
        "test_collection::test_head",
        "test_files_per_partition",
        "test_full_detects_da_dtype",
        "test_head_npartitions_warn",
        "test_nanquantile_all_nan",
    ),
    "expects a task to hold a lock of the test's process": ("test_from_array_with_lock",),
    "expects tuples from `get`, where clients give lists": ("test_from_array_no_asarray",),
    "pickles futures outside of a task": (
        "test_collection::test_persist",
        "test_datasets::test_persist",
        "test_persist_with_fusion",
    ),
    "counts shuffles through files in a plan": (
        "test_avoid_shuffle_on_top_of_lowered_shuffle",
        "test_groupby_avoid_shuffle",
        "test_merge_avoid_shuffle",
        "test_merge_shuffle_if_different_order",
        "test_shuffle_after_only_blockwise_merge",
    ),
    "expects the size of a graph that shuffles through files": ("test_merge_combine_similar[2-3]",),
    "counts calls in the process of the test": (
        "test_concat_loads_variables",
        "test_dask::test_pickle",
        "test_dataarray_pickle",
        "test_dataset_pickle",
        "test_from_array_getitem[False-True]",
        "test_from_array_getitem[True-True]",
        "test_from_map_column_projection",
        "test_fusion_executes_only_once",
        "test_store_sources_unoptimized_nocompute",
        "test_bind",
        "test_checkpoint",
        "test_checkpoint_collections",
        "test_wait_on_many",
        "test_wait_on_one",
    ),
    "expects values in place of futures": (
        "test_composite_expr_persist_rebuilds_collection",
        "test_custom_collection",
        "test_persist_delayed_custom_key",
        "test_persist_shorten_traceback",
    ),
    "expects a setting of the test's process in its tasks": (
        "test_disk_shuffle_with_unknown_compression",
        "test_process_initializer[processes-proc_init-expected_results2]",
        "test_process_initializer[threading-None-expected_results0]",
    ),
    "prints the settings, among which the client is": ("test_config_list",),
    "expects the frames of Dask's own scheduler": ("test_compute_shorten_traceback[processes]",),
    "needs an object to be the same after it was pickled": ("test_filter_isna", "test_register_extension_type"),
    "fails without a cluster, too: as root, or unless arrays are expressions": (
        "test_collect_yaml_permission_errors",
        "_array_expr::test_blockwise",
        "test_is_dask_collection_doesnt_materialize",
    ),
    "looks at what Dask hands to its own scheduler": ("test_compute_no_opt",),
    "tests which of Dask's schedulers is chosen": (
        "test_compute_array_bag",
        "test_get_scheduler",
        "test_persist_array_bag",
    ),
    "sends a function that cannot be pickled": ("test_frompyfunc",),
    "reads files in the memory of the test's process": ("test_fsspec_to_parquet_filesystem_option",),
    "compares arrays that are no longer the same objects": ("test_repartition_partition_size_complex_dtypes",),
    "groups a bag as only shuffles through files can": (
        "test_groupby_with_indexer",
        "test_groupby_with_npartitions_changed",
        "test_msgpack_unicode",
        "test_temporary_directory",
    ),
}
# They compare sums of random numbers exactly, although the order of the terms differs.
MAY_FAIL = ("test_cftime_resample_gh_9108", "test_rolling_construct_automatic_rechunk")
# Strict xfails of Dask's `disk` shuffle. They pass here, since that method is replaced by `tasks`.
XFAILS_THAT_PASS = (
    "test_groupby_reduction_split[disk-first-split_out]",
    "test_groupby_reduction_split[disk-last-split_out]",
)

client = Client(n_workers=1, threads_per_worker=2)
atexit.register(client.close)
for name in list(dask.base.named_schedulers):
    dask.base.named_schedulers[name] = client.get


@pytest.fixture(autouse=True)
def _scheduler() -> Any:
    """Restores the scheduler after tests that set their own."""
    with dask.config.set(scheduler=client):
        yield


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "known_failure: is listed in KNOWN_FAILURES")


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> None:
    """Disables the `xfail` fixture, through which those tests declare their expected failure."""
    if pyfuncitem.name in XFAILS_THAT_PASS:
        pyfuncitem.funcargs["xfail"] = lambda **_: None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Marks the known failures, and skips the tests that reach other hosts."""
    reasons = {name: reason for reason, names in KNOWN_FAILURES.items() for name in names}
    for item in items:
        if item.get_closest_marker("network"):
            item.add_marker(pytest.mark.skip(reason="reaches another host"))
        name = getattr(item, "originalname", item.name)
        names = (name, item.name, f"{item.path.stem}::{name}", f"{item.path.parents[1].name}::{name}")
        if name in MAY_FAIL:
            item.add_marker(pytest.mark.xfail(reason="compares sums exactly", strict=False))
        if reason := next(filter(None, map(reasons.get, names)), None):
            item.add_marker("known_failure")
            item.add_marker(pytest.mark.xfail(reason=reason, strict=True))
