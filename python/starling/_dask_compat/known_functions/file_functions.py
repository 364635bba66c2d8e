"""The records of the functions that read and write files. `_blocks/rules/storage.py` adds rules to those of arrays."""

from __future__ import annotations

from typing import Final

from starling._dask_compat import remote_access
from starling._dask_compat.known_functions.record import Access, CallRole, KnownFunction, ReaderSource, Waiting, Writing
from starling._dask_compat.known_functions.registry import register
from starling._dask_compat.remote_access import RemoteFunction

_ARRAYS: Final = "dask.array.core"
_PARQUET: Final = "dask.dataframe.io.parquet.arrow"
GET_BLOCK: Final = RemoteFunction(_ARRAYS, "getter", remote_access.describe_read_block, source_position=0)
_PUT_BLOCK: Final = RemoteFunction(_ARRAYS, "load_store_chunk", remote_access.describe_write_block, source_position=1)
_GET_BYTES: Final = RemoteFunction("dask.bytes.core", "read_block_from_file", remote_access.describe_read_bytes)
_GET_FRAGMENT: Final = RemoteFunction(
    "dask.dataframe.dask_expr.io.parquet",
    "ReadParquetPyarrowFS._fragment_to_table",
    remote_access.describe_read_fragment,
)


def _block_reader(name: str) -> KnownFunction:
    return KnownFunction(
        name,
        modules=(_ARRAYS,),
        changes_arguments=False,
        access=Access.READS,
        source=ReaderSource.ARRAY,
        waiting=Waiting.FOR_STORE,
        store_call=GET_BLOCK,
        role=CallRole.READS_BLOCK,
    )


def _reader(name: str, source: ReaderSource, store_call: RemoteFunction | None = None) -> KnownFunction:
    waiting = Waiting.NEVER if store_call is None else Waiting.FOR_STORE
    return KnownFunction(name, access=Access.READS, source=source, waiting=waiting, store_call=store_call)


def _writer(
    name: str, method: str, writing: Writing = Writing.NEW_FILE, store_call: RemoteFunction | None = None
) -> KnownFunction:
    waiting = Waiting.NEVER if store_call is None else Waiting.FOR_STORE
    return KnownFunction(
        name, access=Access.WRITES, writing=writing, writer=method, waiting=waiting, store_call=store_call
    )


READ_JSON: Final = KnownFunction(
    "dask:read_json_file", access=Access.READS, source=ReaderSource.OPEN_FILE, feeds_parser=True
)
READERS: Final = register(
    _block_reader("dask:getter"),
    _block_reader("dask:getter_inline"),
    _block_reader("dask:getter_nofancy"),
    _reader("dask:file_to_blocks", ReaderSource.OPEN_FILE),
    _reader("dask:read_block_from_file", ReaderSource.OPEN_FILE, _GET_BYTES),
    _reader("starling:read_records", ReaderSource.OPEN_FILE, _GET_BYTES),
    READ_JSON,
    KnownFunction(
        "dask:ParquetFunctionWrapper",
        access=Access.READS,
        source=ReaderSource.PARQUET_PARTS,
        waiting=Waiting.WITH_DASKS_ENGINE,
        store_call=RemoteFunction(_PARQUET, "ArrowDatasetEngine._read_table", remote_access.describe_read_parquet),
    ),
    _reader("dask:ORCFunctionWrapper", ReaderSource.ORC_PARTS),
    _reader("dask:FusedParquetIO._load_multiple_files", ReaderSource.ARROW_FRAGMENTS, _GET_FRAGMENT),
    _reader("dask:ReadParquetPyarrowFS._fragment_to_table", ReaderSource.ARROW_FRAGMENTS, _GET_FRAGMENT),
)

PARSE_CSV: Final = KnownFunction("dask:_read_csv", feeds_parser=True)
"""The function that parses the bytes that a reader has read."""
register(PARSE_CSV)

_STORE: Final = "store, to_zarr or to_netcdf"
STORE_BLOCK: Final = KnownFunction(
    "dask:load_store_chunk",
    modules=(_ARRAYS,),
    changes_arguments=False,
    access=Access.WRITES,
    writing=Writing.IN_PLACE,
    writer=_STORE,
    waiting=Waiting.FOR_STORE,
    store_call=_PUT_BLOCK,
)
WRITERS: Final = register(
    STORE_BLOCK,
    _writer("dask:store_chunk", _STORE, Writing.IN_PLACE, _PUT_BLOCK),
    _writer("xarray:_finalize_store", _STORE, Writing.IN_PLACE),
    _writer("dask:_write_avro_part", "to_avro"),
    _writer(
        "dask:_write_csv",
        "to_csv",
        Writing.APPENDS,
        RemoteFunction("dask.dataframe.io.csv", "_write_csv", remote_access.describe_write_csv, writes_file=True),
    ),
    _writer("dask:_pd_to_hdf", "to_hdf", Writing.APPENDS),
    _writer("dask:write_json_partition", "to_json"),
    _writer("numpy:save", "to_npy_stack"),
    _writer("dask:ArrowORCEngine.write_partition", "to_orc"),
    _writer("dask:ToParquet", "to_parquet"),
    KnownFunction(
        "dask:ToParquetFunctionWrapper",
        access=Access.WRITES,
        writer="to_parquet",
        waiting=Waiting.WITH_DASKS_ENGINE,
        store_call=RemoteFunction(
            _PARQUET, "ArrowDatasetEngine.write_partition", remote_access.describe_write_parquet, writes_file=True
        ),
    ),
    _writer("dask:ArrowDatasetEngine.write_metadata", "to_parquet"),
    _writer("dask:ArrowDatasetEngine.aggregate_metadata", "to_parquet"),
    _writer("dask:_to_sql_chunk", "to_sql", Writing.APPENDS),
    _writer("dask:_to_textfiles_chunk", "to_textfiles"),
)

_OTHERS: Final = register(
    # Its driver may be the user's.
    KnownFunction(
        "odc:_dask_loader_tyx",
        access=Access.UNKNOWN,
        waiting=Waiting.FOR_STORE,
        store_call=RemoteFunction("odc.loader._builder", "_dask_loader_tyx", remote_access.describe_read_scenes),
    ),
    # It precedes Dask's check of a partition of `read_json`.
    KnownFunction("starling:order_columns"),
    # These take one of Dask's readers or writers of Parquet.
    KnownFunction("starling:_read_categories", waiting=Waiting.AS_FIRST_ARGUMENT),
    KnownFunction("starling:_read_part", waiting=Waiting.AS_FIRST_ARGUMENT),
    KnownFunction("starling:write_partition", access=Access.WRITES, waiting=Waiting.AS_FIRST_ARGUMENT),
    KnownFunction("starling:write_staged", access=Access.WRITES, waiting=Waiting.AS_FIRST_ARGUMENT),
    # These finish `to_parquet(overwrite=True)`.
    KnownFunction("starling:_commit_partitions", access=Access.WRITES),
    KnownFunction("starling:_finish_repeated_overwrite", access=Access.WRITES),
    # It removes the files that earlier attempts of `to_parquet` have left.
    KnownFunction("starling:_finish_write", access=Access.WRITES),
)

STORE_CALLS: Final = tuple(
    dict.fromkeys(record.store_call for record in (*READERS, *WRITERS, *_OTHERS) if record.store_call is not None)
)
"""The functions that a worker wraps."""
