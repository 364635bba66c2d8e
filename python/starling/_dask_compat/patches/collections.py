"""The patches of the collections of Dask and xarray.

The comment above each group says why a pass over the graph cannot do its job.
"""

from __future__ import annotations

from typing import Final

from starling._dask_compat.patches.row import Patch
from starling._dask_compat.releases import Version
from starling._dask_compat.switches import Switch

_FRAMES: Final = "dask.dataframe.dask_expr"
_NO_ENGINE: Final = "`compute` runs DataFrames as Python tasks, and not on the SQL engine"
_OTHER_ORDER: Final = "Python tasks may order rows differently from the SQL engine"
_DASK_FAULT: Final = "Python tasks give Dask's result where that differs from pandas and the SQL engine"
_MIXED_ROWS: Final = (
    "after a shuffle of Parquet data, two selections of columns may have their rows in different orders"
)
_STALE_FILES: Final = (
    "a failed `to_parquet` with `overwrite` loses the old files, and one with `partition_on` may double the rows of a "
    "random source if a worker is lost"
)
_NO_P2P: Final = "the method `p2p` fails, so use `tasks`"
_NO_DISK: Final = "the shuffle method `disk` is refused unless the cluster is a LocalCluster"
_STAGES: Final = "data may move in several stages"
_PIECE_TASKS: Final = "each piece of a shuffled array is a task"
_NOTES_ARRAY: Final = "notes the array, whose type decides the size of bundles"
_SHARES_EXCHANGE: Final = "selects all groups by one exchange"
_KEEPS_REQUESTS: Final = "keeps the annotations that request cores or devices"
_LOST_REQUESTS: Final = "Dask drops annotations that request cores or devices, unless `optimize_graph` is false"
_KEEPS_PERSISTED: Final = "makes a delayed call keep the futures of a persisted argument"
_LOST_PERSISTED: Final = "a delayed call fails unless the program keeps the persisted collections that it takes"
_NO_NETCDF: Final = "writing chunked data to netCDF on a cluster is refused"
_NO_SCIPY: Final = "xarray refuses to write chunked data with the engine `scipy`"
_UNGUARDED: Final = "it writes without a cluster-wide lock, which may corrupt the file"
_WAITS_FOR_STALE: Final = "waits for the calls of a cancelled write before it uses the target"
_STALE_WRITE: Final = "a call of a cancelled write may change a target that the next write has just prepared"
_NETCDF_LOCKS: Final = ("xarray_scheduler", "xarray_scheduler_private", "xarray_lock_maker")


def _netcdf_guard(member: str, parameters: str = "self, ...", since: Version = ()) -> Patch:
    reason = "refuses netCDF writes that would have no lock"
    return Patch(f"xarray:{member}", reason, _UNGUARDED, parameters, since, guards=_NETCDF_LOCKS, in_place=True)


def _xarray_overwrite(function: str) -> Patch:
    return Patch(f"xarray.backends.writers:{function}", _WAITS_FOR_STALE, _STALE_WRITE, known_since=(2026, 9))


def _file_fusion(cls: str) -> Patch:
    reason = "keeps files apart if their fusion would change the order of a result"
    return Patch(f"{_FRAMES}.{cls}._tune_up", reason, _MIXED_ROWS, "self, parent", since=(2025, 4))


def _shared_meta(cls: str) -> Patch:
    reason = "finds the `meta` of equal steps once for each computation"
    target = f"{_FRAMES}.{cls}._meta.func"
    return Patch(target, reason, "Dask's optimizer is slower", "self", since=(2025, 4), switch=Switch.SHARE_METAS)


ROWS: Final[dict[str, Patch]] = {
    # Dask's choice of a scheduler decides whether a graph reaches the client at all.
    "named_schedulers": Patch(
        "dask.base:named_schedulers", "adds the scheduler `starling`", "`scheduler='starling'` is unknown to Dask"
    ),
    "get_scheduler": Patch(
        "dask.base:get_scheduler",
        "finds out whether DataFrames are computed on a cluster, and lets coroutines in `client.sync` compute",
        f"{_NO_ENGINE}, and fails inside of `client.sync`, as in the searches of dask-ml",
        "get, scheduler, collections",
        caller="dask.base:compute",
        in_place=True,
    ),
    "delayed_futures": Patch(
        "dask.delayed:unpack_collections",
        "makes a delayed call keep the futures among its arguments",
        "a delayed call fails unless the program keeps the futures among its arguments",
        "expr",
        since=(2025, 4),
        before=(2025, 5),
    ),
    "delayed_collection": Patch(
        "dask._expr:ProhibitReuse.__dask_graph__", _KEEPS_PERSISTED, _LOST_PERSISTED, "self", since=(2025, 5)
    ),
    "delayed_containers": Patch(
        "dask.delayed:_finalize_args_collections",
        _KEEPS_PERSISTED,
        _LOST_PERSISTED,
        "args, collections",
        since=(2025, 5),
    ),
    "array_to_delayed": Patch("dask.array.core:Array.to_delayed", _KEEPS_PERSISTED, _LOST_PERSISTED, "self"),
    "bag_to_delayed": Patch("dask.bag.core:Bag.to_delayed", _KEEPS_PERSISTED, _LOST_PERSISTED, "self"),
    "persist": Patch(
        "dask.base:persist",
        "keeps persisted data on the cluster",
        "`persist` fetches the data to the client, so use `client.persist`",
        "..., traverse, optimize_graph, scheduler",
        before=(2026, 1),
        in_place=True,
    ),
    # Dask's own check looks for a client of `distributed`.
    "memory_store": Patch(
        "dask.array.core:to_zarr",
        "refuses a store in the client's memory",
        "`to_zarr` into the client's memory is refused while a cluster is the scheduler, also with `compute=False`",
        "arr, url, ..., compute",
        is_essential=True,
        in_place=True,
    ),
    "memory_store_guard": Patch(
        "dask.array:to_zarr",
        "refuses a store in the client's memory, in any position",
        "a write to a Zarr store in the client's memory is lost without an error",
        "...",
        guards=("memory_store",),
        in_place=True,
    ),
    # These writers use their target before there is a graph.
    "parquet_overwrite": Patch(
        f"{_FRAMES}.io.parquet:to_parquet",
        f"{_WAITS_FOR_STALE}, and stages an overwrite",
        f"{_STALE_WRITE}, and a failed overwrite loses the old files",
        "df, path, ..., append, overwrite, compute, compute_kwargs",
        in_place=True,
    ),
    "zarr_overwrite": Patch("dask.array.core:to_zarr", _WAITS_FOR_STALE, _STALE_WRITE, in_place=True),
    "xarray_zarr_overwrite": _xarray_overwrite("get_writable_zarr_store"),
    "xarray_netcdf_overwrite": _xarray_overwrite("get_writable_netcdf_store"),
    # This time is spent before there is a graph.
    "chunk_offsets": Patch(
        "dask.utils:_cumsum.__wrapped__",
        "shares the offsets of chunks among arrays",
        "datasets with many chunks take as long to open as on Dask",
        "seq, initial_zero",
        in_place=True,
        switch=Switch.SHARE_CHUNK_OFFSETS,
    ),
    # The SQL engine needs the expressions of data frames. Dask lowers them before it calls a scheduler, and lowering
    # a sort runs tasks.
    "optimize": Patch(
        "dask._expr:FinalizeCompute.optimize",
        "gives the SQL engine the expressions of `compute`, and keeps the order of its results",
        f"{_NO_ENGINE}, and `dask.compute` may swap the results of different kinds of collections",
        "self",
        since=(2025, 4),
        caller="dask.base:compute",
    ),
    "frame_persist": Patch(
        f"{_FRAMES}._collection:FrameBase.persist",
        "gives the SQL engine the expressions of `persist`",
        "`persist` runs DataFrames as Python tasks, and not on the SQL engine",
        "self",
    ),
    "frame_to_csv": Patch(
        f"{_FRAMES}._collection:FrameBase.to_csv",
        "gives the SQL engine the expression that `to_csv` writes",
        "`to_csv` computes its frame by Python tasks, and not on the SQL engine",
        "self, filename",
    ),
    # Python tasks agree with the SQL engine. Dask has made these choices before a pass runs, and programs can see
    # their effect in `divisions` and `meta`.
    "lower_reduction": Patch(
        f"{_FRAMES}._reductions:ApplyConcatApply._lower",
        "orders groups, and treats missing keys, as pandas does",
        _DASK_FAULT,
        "self",
    ),
    "lower_sort": Patch(f"{_FRAMES}._shuffle:SortValues._lower", "makes sorts stable", _OTHER_ORDER, "self"),
    "lower_set_index": Patch(f"{_FRAMES}._shuffle:SetIndex._lower", "makes `set_index` stable", _OTHER_ORDER, "self"),
    "lower_set_partition": Patch(
        f"{_FRAMES}._shuffle:SetPartition._lower", "makes `set_index` with divisions stable", _OTHER_ORDER, "self"
    ),
    "simplify_reduction": Patch(
        f"{_FRAMES}._reductions:Reduction._simplify_up",
        "keeps the keys of `nlargest` when other columns are selected",
        _DASK_FAULT,
        "self, parent, dependents",
    ),
    "simplify_set_index": Patch(
        f"{_FRAMES}._shuffle:SetIndex._simplify_up",
        "keeps `drop` in `set_index(...).head()`",
        _DASK_FAULT,
        "self, parent, dependents",
    ),
    "simplify_sort": Patch(
        f"{_FRAMES}._shuffle:SortValues._simplify_up",
        "keeps `na_position` in `sort_values(...).head()`",
        _DASK_FAULT,
        "self, parent, dependents",
    ),
    "resample_divisions": Patch(
        "dask.dataframe.tseries.resample:ResampleReduction._resample_divisions.func",
        "keeps the last bin of `resample`",
        _DASK_FAULT,
        "self",
        since=(2025, 4),
    ),
    "median_partitions": Patch(
        f"{_FRAMES}._groupby:Median.npartitions.func",
        "keeps all groups of `median` with `split_every`",
        _DASK_FAULT,
        "self",
        since=(2025, 4),
    ),
    "sort_divisions": Patch(
        f"{_FRAMES}._shuffle:_calculate_divisions",
        "skips the shuffle of a sort only if its own partitions are in order, and have no missing keys",
        _DASK_FAULT,
        "frame, other, npartitions, ascending",
        since=(2025, 4),
        caller=f"{_FRAMES}._shuffle:_get_divisions",
    ),
    "merge_labels": Patch(
        f"{_FRAMES}._collection:merge",
        "joins on a column whose label is a number",
        _DASK_FAULT,
        "left, right, how, on, left_on, right_on, left_index, right_index",
        in_place=True,
    ),
    "quantile_seed": Patch(
        f"{_FRAMES}._quantiles:RepartitionQuantiles._defaults",
        "seeds the sample of a sort independently of the name of its input",
        "the divisions after a sort may depend on whether the SQL engine has computed its input",
    ),
    # Dask's optimizer has fused the files of a read, and chosen the partitions of shuffles, before there is a graph.
    "optimize_stages": Patch(
        "dask._expr:optimize_until",
        "finds out whether the order of a result depends on the fusion of files",
        _MIXED_ROWS,
        "expr, stage",
        since=(2025, 4),
        in_place=True,
    ),
    "fuse_files": _file_fusion("io.io:BlockwiseIO"),
    "fuse_arrow_files": _file_fusion("io.parquet:ReadParquetPyarrowFS"),
    # `read_csv` parses its sample at once, and only the expression of `read_json` says where its partitions come from.
    "csv_sample": Patch(
        "dask.dataframe.io.csv:read_pandas",
        "enlarges a sample that ends within a quoted field",
        "`read_csv` needs a larger `sample` if its first rows have long fields with line breaks",
        "reader, urlpath, ..., sample",
    ),
    "json_keys": Patch(
        f"{_FRAMES}.io._delayed:FromDelayed._filtered_task",
        "matches the keys of `read_json` by name",
        "as on Dask, `read_json` fails if its files have their keys in different orders",
        "self, name, index",
    ),
    # These shorten the construction and optimization of expressions, which precede any graph.
    "tokenize_parquet": Patch(
        f"{_FRAMES}.io.parquet:ReadParquet.__dask_tokenize__",
        "names a read of Parquet files without inspecting and hashing unchanged ones again",
        "`read_parquet` and Dask's optimizer are slower",
        "self",
        since=(2025, 4),
        switch=Switch.CACHE_PARQUET_METADATA,
    ),
    "merge_meta": Patch(
        f"{_FRAMES}._merge:Merge._meta.func",
        "finds the columns of a plain merge without running one",
        "building and optimizing joins is slower",
        "self",
        since=(2025, 4),
        switch=Switch.PREDICT_MERGE_METAS,
    ),
    "pandas_divisions": Patch(
        f"{_FRAMES}.io.io:sorted_division_locations",
        "finds the divisions of a sorted index without converting each label",
        "`from_pandas` is slower",
        "seq, npartitions, chunksize",
        only_here=True,
        switch=Switch.COMPUTE_DIVISIONS,
    ),
    "blockwise_meta": _shared_meta("_expr:Blockwise"),
    "assign_meta": _shared_meta("_expr:Assign"),
    "reduction_meta": _shared_meta("_reductions:ApplyConcatApply"),
    # A pass would come after Dask has built a task for each piece of a shuffle of data frames.
    "shuffle_layer": Patch(
        f"{_FRAMES}._shuffle:TaskShuffle._layer",
        "shuffles partitions by an exchange",
        "shuffles of DataFrames are slower",
        "self",
        switch=Switch.USE_EXCHANGES,
    ),
    # A write and its barrier must change together. If an array or a bag depends on them, Dask has fused them with other
    # tasks before a pass runs.
    "parquet_task": Patch(
        f"{_FRAMES}.io.parquet:ToParquetData._task",
        "lists the files of each attempt of a write with `partition_on`",
        _STALE_FILES,
        "self, name, index",
    ),
    "parquet_barrier": Patch(
        f"{_FRAMES}.io.parquet:ToParquetBarrier._layer",
        "removes the files of earlier attempts, and commits an overwrite",
        _STALE_FILES,
        "self",
    ),
    # The methods `p2p` and `disk` mean `tasks`. `p2p` imports Dask's own scheduler while a graph is built, and the
    # tasks of `disk` no longer say what they shuffle.
    "lower_shuffle": Patch(
        f"{_FRAMES}._shuffle:Shuffle._lower",
        "replaces the methods `p2p` and `disk`",
        f"{_NO_DISK}, and {_NO_P2P}",
        "self",
        is_essential=True,
    ),
    "lower_merge": Patch(f"{_FRAMES}._merge:Merge._lower", "replaces the method `p2p`", _NO_P2P, "self"),
    "frame_shuffle": Patch(
        f"{_FRAMES}._collection:FrameBase.shuffle", "replaces the method `p2p`", _NO_P2P, "self, ..., shuffle_method"
    ),
    "bag_groupby": Patch(
        "dask.bag.core:groupby_disk",
        "replaces the method `disk`",
        _NO_DISK,
        "b, grouper, npartitions",
        caller="dask.bag.core:Bag.groupby",
        is_essential=True,
    ),
    # Arrays and bags use exchanges. A pass would come after Dask has built a task for each piece, in several stages.
    "rechunk": Patch(
        "dask.array.rechunk:rechunk",
        "replaces the method `p2p`, and plans a single stage",
        f"{_STAGES}, and {_NO_P2P}",
        "x, ..., threshold, method",
        in_place=True,
    ),
    "rechunk_stage": Patch(
        "dask.array.rechunk:_compute_rechunk",
        "rechunks by exchanges",
        _STAGES,
        "x, chunks",
        caller="dask.array.rechunk:rechunk",
        switch=Switch.USE_EXCHANGES,
    ),
    "array_getitem": Patch(
        "dask.array.core:Array.__getitem__", _NOTES_ARRAY, _PIECE_TASKS, "self, index", switch=Switch.USE_EXCHANGES
    ),
    "array_shuffle": Patch(
        "dask.array._shuffle:shuffle", _NOTES_ARRAY, _PIECE_TASKS, "x, ...", in_place=True, switch=Switch.USE_EXCHANGES
    ),
    "shuffle_tasks": Patch(
        "dask.array._shuffle:_shuffle",
        "shuffles and indexes arrays by exchanges",
        _PIECE_TASKS,
        "chunks, indexer, axis, in_name, out_name, token",
        switch=Switch.USE_EXCHANGES,
    ),
    "xarray_groups": Patch(
        "xarray.core.groupby:GroupBy._iter_grouped", _SHARES_EXCHANGE, _PIECE_TASKS, "self", switch=Switch.USE_EXCHANGES
    ),
    "xarray_variable_groups": Patch(
        "xarray.core.groupby:DataArrayGroupByBase._iter_grouped_shortcut",
        _SHARES_EXCHANGE,
        _PIECE_TASKS,
        "self",
        switch=Switch.USE_EXCHANGES,
    ),
    "bag_groupby_tasks": Patch(
        "dask.bag.core:groupby_tasks",
        "groups bags by an exchange",
        _STAGES,
        "b, grouper, hash, max_branch",
        caller="dask.bag.core:Bag.groupby",
        switch=Switch.USE_EXCHANGES,
    ),
    # Dask's optimizers drop annotations before a scheduler sees them. Its settings `array_optimize` and `bag_optimize`
    # are no alternative: they belong to the user, and cluster managers send the configuration as JSON.
    "optimize_array": Patch(
        "dask.array.optimization:optimize", _KEEPS_REQUESTS, _LOST_REQUESTS, "dsk, keys", in_place=True
    ),
    "optimize_bag": Patch(
        "dask.bag.core:optimize",
        f"{_KEEPS_REQUESTS}, and the tasks of exchanges",
        f"{_LOST_REQUESTS}, and a grouped bag that is optimized twice passes through a single task",
        "dsk, keys",
        in_place=True,
    ),
    # Only in workers. A pass would have to rebuild every task of a bag in the client.
    "bag_map": Patch(
        "dask.bag.core:map_chunk",
        "maps the items of a bag by the built-in iterator",
        "`map` of a bag is slower",
        "f, iters, iter_kwarg_keys, kwargs",
        only_here=True,
        switch=Switch.MAP_BAGS_DIRECTLY,
    ),
    # Files are written under cluster-wide locks. A writer chooses its lock, and opens its file, before it has a graph.
    "dask_lock": Patch(
        "dask.utils:get_scheduler_lock",
        "gives `store` and `to_hdf` a cluster-wide lock",
        "`store` and `to_hdf` on a cluster are refused unless they are given a lock",
        "collection, scheduler",
        since=(2025, 4),
        caller="dask.array:store",
        is_essential=True,
    ),
    "hdf_lock": Patch(
        "dask.utils:get_scheduler_lock",
        "gives `to_hdf` a cluster-wide lock",
        "`to_hdf` on a cluster is refused unless it is given a lock",
        "collection, scheduler",
        before=(2025, 4),
        is_essential=True,
    ),
    "store_lock": Patch(
        "dask.array:store",
        "gives `store` a cluster-wide lock",
        "`store` on a cluster fails unless it is given a lock",
        "..., lock",
        before=(2025, 4),
        in_place=True,
    ),
    "store_guard": Patch(
        "dask.array:store",
        "refuses writes that would have no lock",
        _UNGUARDED,
        "..., lock",
        guards=("dask_lock",),
        in_place=True,
    ),
    "hdf_guard": Patch(
        "dask.dataframe.io:to_hdf",
        "refuses writes that would have no lock",
        _UNGUARDED,
        "..., lock, scheduler",
        guards=("dask_lock", "hdf_lock"),
        in_place=True,
    ),
    "xarray_scheduler": Patch(
        "xarray.backends.locks:get_dask_scheduler",
        "makes xarray write netCDF files as on a cluster",
        _NO_NETCDF,
        "",
        since=(2025, 9),
        caller="xarray.backends.locks:get_write_lock",
        is_essential=True,
    ),
    "xarray_scheduler_private": Patch(
        "xarray.backends.locks:_get_scheduler",
        "makes xarray write netCDF files as on a cluster",
        _NO_NETCDF,
        "",
        before=(2025, 9),
        caller="xarray.backends.locks:get_write_lock",
        is_essential=True,
    ),
    "xarray_lock_maker": Patch(
        "xarray.backends.locks:_get_lock_maker",
        "gives netCDF writes a cluster-wide lock",
        _NO_NETCDF,
        "scheduler",
        caller="xarray.backends.locks:get_write_lock",
        is_essential=True,
    ),
    "dataset_guard": _netcdf_guard("Dataset.to_netcdf"),
    "data_array_guard": _netcdf_guard("DataArray.to_netcdf"),
    "data_tree_guard": _netcdf_guard("DataTree.to_netcdf", since=(2024, 10)),
    "mfdataset_guard": _netcdf_guard("save_mfdataset", "datasets, ..."),
    "scipy_autoclose": Patch(
        "xarray.backends.writers:_get_netcdf_autoclose",
        "allows the engine `scipy` on a cluster",
        _NO_SCIPY,
        "dataset, engine",
        since=(2025, 9, 1),
    ),
    "scipy_variable": Patch(
        "xarray.backends.scipy_:ScipyDataStore.prepare_variable",
        "makes the client write the files of the engine `scipy`",
        _NO_SCIPY,
        "self, ...",
        since=(2025, 9, 1),
    ),
    "scipy_to_netcdf": Patch(
        "xarray.backends.api:to_netcdf",
        "makes the client write the files of the engine `scipy`",
        _NO_SCIPY,
        "dataset, ..., compute",
        before=(2025, 9, 1),
    ),
    # The package dask-array chooses its method while it lowers an expression.
    "dask_array_rechunk": Patch(
        "dask_array._rechunk:Rechunk._lower",
        "replaces the method `p2p`",
        _NO_P2P,
        "self",
        uses=("dask_array._rechunk:P2PRechunk", "dask_array._rechunk:TasksRechunk"),
    ),
    # A kernel is compiled inside a task, or while Dask infers its dtype.
    "numbagg_compiler": Patch(
        "numbagg.decorators:numba",
        "keeps numbagg's compiled code between runs",
        "each process compiles numbagg's kernels again",
        uses=("numbagg.decorators:numba.guvectorize",),
        only_here=True,
        switch=Switch.CACHE_NUMBA_KERNELS,
    ),
}
