"""The patches of the libraries that read and write files and object stores. Most are applied only in workers.

They concern what happens inside a task, so no pass over the graph can do their job.
"""

from __future__ import annotations

from typing import Final

from starling._dask_compat.patches.row import Patch
from starling._dask_compat.releases import Version
from starling._dask_compat.switches import Switch

_FILE_MANAGERS: Final = "xarray.backends.file_manager"
_PARQUET: Final = "dask.dataframe.io.parquet.arrow:ArrowDatasetEngine"
_WRITE_BLOCK: Final = "dask.array.core:load_store_chunk"
_READ_BYTES: Final = "dask.bytes.core:read_block_from_file"
_OPEN_FILE: Final = "fsspec.core:OpenFile"
_PARQUET_READS: Final = "dask.dataframe.dask_expr.io.parquet"
_PARQUET_READER: Final = "dask.dataframe.io.parquet.core:ParquetFunctionWrapper"
_NOTES_SIZE: Final = "notes the size of a local file"
_SENDS_SIZE: Final = "sends the size of a local file with its task"
_CHECKS_SIZE: Final = "compares a local file with the size that the client saw"
_HTTP: Final = "fsspec.implementations.http"
_ZARR_STORES_SINCE: Final = (3, 1)


def _held_file(method: str, parameters: str) -> Patch:
    return Patch(
        f"{_FILE_MANAGERS}:CachingFileManager.{method}",
        "keeps workers on the file that xarray has opened",
        "tasks may read another file if one is renamed over the path of an open dataset, as on Dask",
        parameters,
        uses=(f"{_FILE_MANAGERS}:CachingFileManager._optional_lock",),
    )


def _file_copies(target: str, reason: str, parameters: str | None, after: str | None = None) -> Patch:
    consequence = (
        "a worker's copy of a local file may differ from the client's without an error or a warning, as on Dask"
    )
    return Patch(target, reason, consequence, parameters, after=after)


def _lazy_netcdf(method: str, parameters: str) -> Patch:
    return Patch(
        f"{_FILE_MANAGERS}:PickleableFileManager.{method}",
        "opens an unpickled netCDF4 file on first use",
        "each task downloads the head of a remote netCDF4 file several times",
        parameters,
        known_since=(2025, 10, 1),
        uses=(f"{_FILE_MANAGERS}:PickleableFileManager._get_unclosed_file",),
        switch=Switch.OPEN_NETCDF_LAZILY,
    )


def _store_call(target: str, parameters: str, since: Version = (), before: Version | None = None) -> Patch:
    return Patch(
        target,
        "frees the task's slot while this waits for a store",
        "tasks keep their slots while they wait for a store",
        parameters,
        since,
        before,
        in_place=True,
    )


def _hedged_read(target: str, parameters: str = "self, ...", known_since: Version = ()) -> Patch:
    return Patch(
        target,
        "repeats a stalled read, and limits the number of requests",
        "a stalled read waits for the library's own timeout, and these requests are not limited",
        parameters,
        known_since=known_since,
        is_async=True,
    )


def _blocking_read(method: str) -> Patch:
    return Patch(
        f"{_HTTP}:HTTPFile.{method}",
        "calls the patched coroutine, from which fsspec has derived it",
        "a stalled read waits for the library's own timeout, and these requests are not limited",
        "self, ...",
        uses=("fsspec.asyn:sync_wrapper",),
    )


def _limited_write(target: str, parameters: str, known_since: Version = ()) -> Patch:
    return Patch(
        target,
        "limits the number of writes",
        "writes to this kind of store are not limited",
        parameters,
        known_since=known_since,
        is_async=True,
    )


def _shared_obstore(store: str) -> Patch:
    return Patch(
        f"obstore.store:{store}.__new__",
        "lets tasks share an unpickled store",
        "each task opens its own connections",
        switch=Switch.SHARE_STORES,
    )


def _raster_options(member: str, parameters: str | None) -> Patch:
    return Patch(
        member,
        "confines the options of a task's `rasterio.Env` to that task",
        "a task keeps its slot while GDAL reads a remote raster",
        parameters,
        uses=("rasterio.env:local._env", *(f"rasterio._env:{verb}_gdal_config" for verb in ("del", "get", "set"))),
        in_place=True,
    )


STORE_CALLS: Final[dict[str, Patch]] = {
    "read_block": _store_call("dask.array.core:getter", "a, b, asarray, lock"),
    "write_block": _store_call(_WRITE_BLOCK, "x, out, index, region, lock, return_stored, load_stored", (2025, 4)),
    "write_block_of_any_form": _store_call(_WRITE_BLOCK, "x, out, ...", before=(2025, 4)),
    "read_bytes": _store_call(_READ_BYTES, "lazy_file, off, bs, delimiter"),
    "write_csv": _store_call("dask.dataframe.io.csv:_write_csv", "df, fil"),
    "read_parquet": _store_call(f"{_PARQUET}._read_table", "path_or_frag, fs, ..."),
    "write_parquet": _store_call(f"{_PARQUET}.write_partition", "df, path, fs, ..."),
    "read_fragment": _store_call(
        "dask.dataframe.dask_expr.io.parquet:ReadParquetPyarrowFS._fragment_to_table", "fragment_wrapper, ..."
    ),
    "read_scenes": _store_call("odc.loader._builder:_dask_loader_tyx", "srcs, _, _, _, _, cfg, rdr, ..."),
}
"""The known readers and writers. `known_functions` has the description of each call."""

ZARR_WRITES: Final[dict[str, Patch]] = {
    "zarr_fsspec_upload": _limited_write("zarr.storage:FsspecStore.set", "self, key, value", _ZARR_STORES_SINCE),
    "zarr_obstore_upload": _limited_write("zarr.storage:ObjectStore.set", "self, key, value", _ZARR_STORES_SINCE),
    "icechunk_upload": _limited_write("icechunk.store:IcechunkStore.set", "self, key, value"),
    # Zarr deletes a chunk that has only the fill value.
    "zarr_fsspec_deletion": _limited_write("zarr.storage:FsspecStore.delete", "self, key", _ZARR_STORES_SINCE),
    "zarr_obstore_deletion": _limited_write("zarr.storage:ObjectStore.delete", "self, key", _ZARR_STORES_SINCE),
}

ROWS: Final[dict[str, Patch]] = {
    # Also in clients, which pickle the managers.
    "held_file_pickle": _held_file("__getstate__", "self"),
    "held_file_unpickle": _held_file("__setstate__", "self, state"),
    "held_file_open": _held_file("_acquire_with_cache_info", "self, needs_lock"),
    "lazy_netcdf_unpickle": _lazy_netcdf("__setstate__", "self, state"),
    "lazy_netcdf_open": _lazy_netcdf("acquire", "self"),
    "lazy_netcdf_context": _lazy_netcdf("acquire_context", "self"),
    # Also in clients, which plan the reads.
    "open_file_size": _file_copies(f"{_OPEN_FILE}.__init__", _NOTES_SIZE, "self, fs, path, mode", "fsspec"),
    "open_file_pickle": _file_copies(f"{_OPEN_FILE}.__reduce__", _SENDS_SIZE, "self", "fsspec"),
    "open_file_check": _file_copies(f"{_OPEN_FILE}.__enter__", _CHECKS_SIZE, "self", "fsspec"),
    "block_size_check": _file_copies(_READ_BYTES, _CHECKS_SIZE, "lazy_file, off, bs, delimiter")._replace(
        in_place=True
    ),
    "csv_without_columns": Patch(
        "dask.dataframe.io.csv:pandas_read_text",
        "keeps the rows of CSV if a task needs none of its columns",
        "as on Dask, a computation that needs no column of a `read_csv` may see no rows",
        "reader, b, header, kwargs, dtypes",
        since=(2027, 1),
        caller="dask.dataframe.io.csv:_read_csv",
    ),
    "csv_without_rows": Patch(
        "dask.dataframe.io.csv:pandas_read_text",
        "gives an empty block of CSV the dtypes of the others",
        "as on Dask, `read_csv` may fail for a record that is longer than a block",
        "reader, b, header, kwargs, dtypes, columns, write_header",
    ),
    "avro_size_check": _file_copies("dask.bag.avro:read_chunk", _CHECKS_SIZE, "fobj, ..."),
    "parquet_sizes": _file_copies(f"{_PARQUET_READS}:ReadParquetFSSpec._plan", _NOTES_SIZE, None)._replace(
        uses=(f"{_PARQUET_READS}:ReadParquetFSSpec._dataset_info",)
    ),
    "parquet_size_check": _file_copies(f"{_PARQUET_READER}.__call__", _CHECKS_SIZE, "self, part"),
    "fragment_size": _file_copies(f"{_PARQUET_READS}:FragmentWrapper.__reduce__", _SENDS_SIZE, "self"),
    "fragment_size_check": _file_copies(f"{_PARQUET_READS}:FragmentWrapper.unpack", _CHECKS_SIZE, "self"),
    **STORE_CALLS,
    # Many tasks of one process wait at once.
    "fsspec_threads": Patch(
        "fsspec.spec:threading",
        "lets the threads of tasks share fsspec's file systems",
        "each waiting task opens its own session and connections",
        caller="fsspec.spec:_Cached.__call__",
        only_here=True,
        after="fsspec",
        switch=Switch.SHARE_STORES,
    ),
    "http_status": Patch(
        "aiohttp:ClientResponse.start",
        "notices when a store throttles requests",
        "workers do not slow down for a store that throttles them",
        "self, ...",
        is_async=True,
    ),
    "s3_pool": Patch(
        "s3fs.core:S3FileSystem._prepare_config_kwargs",
        "enlarges the default pool of connections",
        "a worker's process has at most 10 connections to S3",
        "self",
        switch=Switch.OVERLAP_IO,
    ),
    "s3_size_request": Patch(
        "s3fs.core:S3FileSystem._cat_file",
        "omits the request for an object's size before a known read",
        "each read from S3 may take two requests",
        "self, ..., max_concurrency",
        known_since=(2026, 9),
        is_async=True,
        switch=Switch.OMIT_SIZE_REQUESTS,
    ),
    **ZARR_WRITES,
    "shared_azure_store": _shared_obstore("AzureStore"),
    "shared_gcs_store": _shared_obstore("GCSStore"),
    "shared_http_store": _shared_obstore("HTTPStore"),
    "shared_s3_store": _shared_obstore("S3Store"),
    "shared_icechunk_store": Patch(
        "icechunk.store:IcechunkStore.__setstate__",
        "lets tasks share an unpickled read-only store",
        "each task downloads the snapshot and the manifests again",
        "self, state",
        switch=Switch.SHARE_STORES,
    ),
    "raster_threads": _raster_options("rasterio._env:threading", None)._replace(in_place=False, only_here=True),
    "raster_enter": _raster_options("rasterio.env:Env.__enter__", "self"),
    "raster_exit": _raster_options("rasterio.env:Env.__exit__", "self, ..."),
    "raster_define": _raster_options("rasterio.env:defenv", "..."),
    "raster_set": _raster_options("rasterio.env:setenv", "..."),
    "raster_delete": _raster_options("rasterio.env:delenv", "..."),
    # The coroutines that read into memory.
    "http_read": _hedged_read(f"{_HTTP}:HTTPFileSystem._cat_file"),
    "http_exists": _hedged_read(f"{_HTTP}:HTTPFileSystem._exists"),
    "http_info": _hedged_read(f"{_HTTP}:HTTPFileSystem._info"),
    "http_file_all": _hedged_read(f"{_HTTP}:HTTPFile.async_fetch_all"),
    "http_file_all_blocking": _blocking_read("_fetch_all"),
    "http_file_range": _hedged_read(f"{_HTTP}:HTTPFile.async_fetch_range"),
    "http_file_range_blocking": _blocking_read("_fetch_range"),
    "s3_read": _hedged_read("s3fs.core:S3FileSystem._cat_file"),
    "s3_info": _hedged_read("s3fs.core:S3FileSystem._info"),
    "s3_file_range": _hedged_read("s3fs.core:_inner_fetch", "fs, ..."),
    "zarr_fsspec_read": _hedged_read("zarr.storage:FsspecStore.get", known_since=_ZARR_STORES_SINCE),
    "zarr_obstore_read": _hedged_read("zarr.storage:ObjectStore.get", known_since=_ZARR_STORES_SINCE),
    "icechunk_read": _hedged_read("icechunk.store:IcechunkStore.get"),
}
