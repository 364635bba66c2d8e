"""The patches through which a job with a journal learns what it reads and writes.

All but `WRITERS` are applied only in the processes of such a job. If the target of an essential one has changed, the
job is refused, since a resumed run could skip a task whose input has changed, or repeat an append.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from starling._dask_compat.patches.row import Patch
from starling._dask_compat.releases import Version

_REFUSED: Final = "a job with a journal is refused"
_REPEATS_WRITE: Final = "lets a resumed job keep the finished files, and append at the same place"
_GUARDS_APPEND: Final = "keeps a resumed job from appending twice"
_TO_ZARR_PARAMETERS: Final = "dataset, ..., store, mode, group, append_dim, region, storage_options"
_ZARR_STORES_SINCE: Final = (3, 1)


def _essential(target: str, reason: str, parameters: str | None = None) -> Patch:
    return Patch(target, reason, _REFUSED, parameters, is_essential=True)


def _public_writer(target: str, reason: str, parameters: str) -> Patch:
    return _essential(target, reason, parameters)._replace(in_place=True)


WRITERS: Final[dict[str, Patch]] = {
    # A resumed job repeats its writes. A writer deletes or resizes its target before it has a graph, and only the task
    # knows the files of a partitioned write.
    "array_to_zarr": Patch(
        "dask.array.core:to_zarr",
        _REPEATS_WRITE,
        "a resumed job writes the whole array again",
        "arr, url, ..., component, storage_options, region",
        in_place=True,
    ),
    "xarray_to_zarr": _essential("xarray.backends.writers:to_zarr", _REPEATS_WRITE, _TO_ZARR_PARAMETERS)._replace(
        since=(2025, 9, 1)
    ),
    "xarray_api_to_zarr": _essential("xarray.backends.api:to_zarr", _REPEATS_WRITE, _TO_ZARR_PARAMETERS)._replace(
        before=(2025, 9, 1)
    ),
    "to_parquet": _public_writer(
        "dask.dataframe.dask_expr.io.parquet:to_parquet",
        _REPEATS_WRITE,
        "df, path, ..., append, overwrite, compute, compute_kwargs, filesystem, storage_options, write_metadata_file",
    ),
    "partitioned_write": Patch(
        "dask.dataframe.io.parquet.arrow:_write_partitioned",
        "notes the files of each task for a resumed job",
        "a resumed job writes all files of `to_parquet(partition_on=...)` again",
        "table, df, root_path, filename, partition_cols, fs, ...",
    ),
    "to_csv": _public_writer(
        "dask.dataframe.io.csv:to_csv",
        _GUARDS_APPEND,
        "df, filename, ..., single_file, mode, name_function, compute, storage_options",
    ),
    "to_hdf": _public_writer(
        "dask.dataframe.io.hdf:to_hdf", _GUARDS_APPEND, "df, path, key, ..., mode, append, compute"
    ),
    "to_sql": _public_writer(
        "dask.dataframe.io.sql:to_sql", _GUARDS_APPEND, "df, name, uri, ..., schema, if_exists, compute, engine_kwargs"
    ),
}


# Functions that open files in native code, which Python does not audit. One that opens its files in Python needs no
# entry. The key of each row is its target.

WRITES_FOLDER: Final = "folder"


class Opens(NamedTuple):
    """How a function gets its file."""

    keyword: str
    position: int = 0
    mode: str = "r"
    has_mode: bool = False
    """True if the next argument, `mode`, may give another."""
    known_since: Version = ()


def _reads(keyword: str, position: int = 0) -> Opens:
    return Opens(keyword, position)


def _writes(keyword: str, position: int = 0) -> Opens:
    return Opens(keyword, position, "w")


OPENERS: Final[dict[str, Opens]] = {
    "h5py:File.__init__": Opens("name", 1, has_mode=True),
    "netCDF4:Dataset.__init__": Opens("filename", 1, has_mode=True),
    "netCDF4:MFDataset.__init__": _reads("files", 1),
    **{f"polars:read_{kind}": _reads("source") for kind in ("avro", "csv", "ipc", "json", "ndjson", "parquet")},
    **{f"polars:scan_{kind}": _reads("source") for kind in ("csv", "ipc", "ndjson", "parquet")},
    **{f"polars:LazyFrame.sink_{kind}": _writes("path", 1) for kind in ("csv", "ipc", "ndjson", "parquet")},
    **{
        f"polars:DataFrame.write_{kind}": _writes("file", 1)
        for kind in ("avro", "csv", "ipc", "json", "ndjson", "parquet")
    },
    "pyarrow:OSFile.__init__": Opens("path", 1, has_mode=True),
    "pyarrow:RecordBatchFileReader.__init__": _reads("source", 1),
    "pyarrow:RecordBatchFileWriter.__init__": _writes("sink", 1),
    "pyarrow:RecordBatchStreamReader.__init__": _reads("source", 1),
    "pyarrow:RecordBatchStreamWriter.__init__": _writes("sink", 1),
    "pyarrow:create_memory_map": _writes("path"),
    "pyarrow:input_stream": _reads("source"),
    "pyarrow:memory_map": Opens("path", has_mode=True),
    "pyarrow:output_stream": _writes("source"),
    "pyarrow.csv:open_csv": _reads("input_file"),
    "pyarrow.csv:read_csv": _reads("input_file"),
    "pyarrow.csv:CSVWriter.__init__": _writes("sink", 1),
    "pyarrow.csv:write_csv": _writes("output_file", 1),
    "pyarrow.dataset:dataset": _reads("source"),
    "pyarrow.dataset:write_dataset": Opens("base_dir", 1, WRITES_FOLDER),
    "pyarrow.feather:read_table": _reads("source"),
    "pyarrow.feather:write_feather": _writes("dest", 1),
    "pyarrow.fs:LocalFileSystem.open_input_file": _reads("path", 1),
    "pyarrow.fs:LocalFileSystem.open_input_stream": _reads("path", 1),
    "pyarrow.fs:LocalFileSystem.open_append_stream": Opens("path", 1, "r+"),
    "pyarrow.fs:LocalFileSystem.open_output_stream": _writes("path", 1),
    "pyarrow.json:open_json": Opens("input_file", known_since=(25,)),
    "pyarrow.json:read_json": _reads("input_file"),
    "pyarrow.orc:ORCFile.__init__": _reads("source", 1),
    "pyarrow.orc:ORCWriter.__init__": _writes("where", 1),
    "pyarrow.parquet:ParquetDataset.__init__": _reads("path_or_paths", 1),
    "pyarrow.parquet:ParquetFile.__init__": _reads("source", 1),
    "pyarrow.parquet:ParquetWriter.__init__": _writes("where", 1),
    "rasterio:open": Opens("fp", has_mode=True),
    "tables:File.__init__": Opens("filename", 1, has_mode=True),
}


def _opener(target: str, opens: Opens) -> Patch:
    parameters = ["_"] * opens.position + [opens.keyword]
    if opens.has_mode:
        parameters.append("mode")
    # PyArrow's native modules import each other's classes by name, and must get the originals.
    is_class_of_pyarrow = target.startswith("pyarrow") and "." in target.partition(":")[2]
    row = _essential(target, "reports the file that it opens in native code", ", ".join([*parameters, "..."]))
    return row._replace(known_since=opens.known_since, only_here=is_class_of_pyarrow)


FLUSHES: Final[dict[str, Patch]] = {
    target: _essential(target, "fingerprints a file that native code has updated")
    for target in (
        *("h5py:File.close", "h5py:File.flush", "netCDF4:Dataset.close", "netCDF4:Dataset.sync"),
        *("numpy:memmap.flush", "tables:File.close", "tables:File.flush"),
    )
}

ZARR_SETTERS: Final[dict[str, Patch]] = {
    f"zarr_set_{kind}": _essential(
        f"zarr:Array.set_{kind}_selection", "notices a task's own write to a remote array", "self, ..."
    )
    for kind in ("basic", "orthogonal", "coordinate", "mask", "block")
}


# A resumed script must not find the files that it has yet to write. They are set aside when it is about to read them.


def _script_read(target: str, parameters: str | None = None, siblings: tuple[str, ...] = ()) -> Patch:
    return Patch(
        target,
        "notices when a resumed script reads a dataset that it has yet to write to",
        "a resumed job sets such files aside at once, and may write them again",
        parameters,
        only_here=True,
        siblings=siblings,
    )


_DUCKDB_QUERIES: Final = ("sql", "query", "execute", "executemany", "from_query", "read_parquet", "from_parquet")

SCRIPT_READS: Final[dict[str, Patch]] = {
    "fsspec_call": _script_read("fsspec.asyn:sync", "loop, func, ..."),
    "zarr_get": _script_read("zarr.storage:FsspecStore.get", "self, key, ...")._replace(
        known_since=_ZARR_STORES_SINCE, is_async=True
    ),
    "zarr_list": _script_read("zarr.storage:FsspecStore.list_prefix", "self, prefix")._replace(
        known_since=_ZARR_STORES_SINCE
    ),
    "arrow_dataset": _script_read("pyarrow.dataset:dataset", "source, ..."),
    # The script may hold the original of `dataset`, which calls this one.
    "arrow_files": _script_read("pyarrow.dataset:_filesystem_dataset", "source, ..."),
    "polars_read": _script_read("polars:read_parquet", "source, ..."),
    "polars_scan": _script_read("polars:scan_parquet", "source, ..."),
}

SCRIPT_QUERIES: Final[dict[str, Patch]] = {
    "polars_collect_all": _script_read("polars:collect_all"),
    "polars_collect_all_async": _script_read("polars:collect_all_async"),
    "polars_results": _script_read("polars:LazyFrame.collect", siblings=("collect", "_collect", "sink_", "profile")),
    **{f"duckdb_{name}": _script_read(f"duckdb:{name}") for name in _DUCKDB_QUERIES},
    **{f"duckdb_connection_{name}": _script_read(f"duckdb:DuckDBPyConnection.{name}") for name in _DUCKDB_QUERIES},
    "duckdb_results": _script_read(
        "duckdb:DuckDBPyRelation.fetchall", siblings=("fetch", "to_", "write_", "df", "arrow", "pl", "show", "execute")
    ),
}
"""The patches of query functions whose arguments do not show which files they read."""


def _standard(target: str, reason: str, before: Version | None = None) -> Patch:
    return _essential(target, reason)._replace(before=before, only_here=True)


_OPEN_FILES: Final = "reports the files that stay open for writing"
_STATUS: Final = "reports the files whose existence or status is read"
_TABLES: Final = "reports the tables that a connection changes"

ROWS: Final[dict[str, Patch]] = {
    **WRITERS,
    **{target: _opener(target, opens) for target, opens in OPENERS.items()},
    **FLUSHES,
    **ZARR_SETTERS,
    **SCRIPT_READS,
    **SCRIPT_QUERIES,
    "xarray_file_cache": _essential(
        "xarray.backends.file_manager:CachingFileManager._acquire_with_cache_info",
        "reports the files that xarray keeps open for later tasks",
        "self",
    ),
    "fsspec_open": _essential(
        "fsspec:AbstractFileSystem.open", "reports the files that fsspec writes", "self, path, mode"
    ),
    "zarr_upload": _essential(
        "zarr.storage:FsspecStore.set", "reports the objects that Zarr writes", "self, key, ..."
    )._replace(known_since=_ZARR_STORES_SINCE, is_async=True),
    "sqlite_connect": _essential("sqlite3:connect", _TABLES)._replace(
        uses=("sqlite3:Connection.set_authorizer", "sqlite3:Connection.set_trace_callback")
    ),
    "sqlite_native_connect": _essential("_sqlite3:connect", _TABLES)._replace(after="sqlite3"),
    # Python audits none of these.
    "io_open": _standard("io:open", _OPEN_FILES),
    "builtin_open": _standard("builtins:open", _OPEN_FILES),
    "os_stat": _standard("os:stat", _STATUS),
    "os_lstat": _standard("os:lstat", _STATUS),
    "os_access": _standard("os:access", _STATUS),
    "os_write": _standard("os:write", "reports appends, once a task has opened a descriptor for them"),
    "environment": _standard("os:_Environ.__getitem__", "reports the environment variables that are read"),
    "pathlib_open": _standard("pathlib:_NormalAccessor.open", _OPEN_FILES, before=(3, 11)),
    "pathlib_stat": _standard("pathlib:_NormalAccessor.stat", _STATUS, before=(3, 11)),
    "audit_hook": Patch("sys:addaudithook", "reports the other accesses of a job with a journal", applied_by="_resume"),
}
