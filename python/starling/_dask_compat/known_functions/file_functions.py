"""The records of the functions that read and write files. `_blocks/rules/storage.py` adds rules to those of arrays."""

from __future__ import annotations

from typing import Final

from starling._dask_compat.known_functions.record import Access, KnownFunction, Role, Source
from starling._dask_compat.known_functions.registry import register


def _block_reader(name: str) -> KnownFunction:
    return KnownFunction(
        name,
        modules=("dask.array.core",),
        changes_arguments=False,
        access=Access.READS,
        source=Source.ARRAY,
        role=Role.READS_BLOCK,
    )


def _reader(name: str, source: Source) -> KnownFunction:
    return KnownFunction(name, access=Access.READS, source=source)


def _writer(name: str, method: str) -> KnownFunction:
    return KnownFunction(name, access=Access.WRITES, writer=method)


READ_JSON: Final = KnownFunction("dask:read_json_file", access=Access.READS, source=Source.OPEN_FILE, feeds_parser=True)
READERS: Final = register(
    _block_reader("dask:getter"),
    _block_reader("dask:getter_inline"),
    _block_reader("dask:getter_nofancy"),
    _reader("dask:file_to_blocks", Source.OPEN_FILE),
    _reader("dask:read_block_from_file", Source.OPEN_FILE),
    READ_JSON,
    _reader("dask:ParquetFunctionWrapper", Source.PARQUET_PARTS),
    _reader("dask:ORCFunctionWrapper", Source.ORC_PARTS),
    _reader("dask:FusedParquetIO._load_multiple_files", Source.ARROW_FRAGMENTS),
    _reader("dask:ReadParquetPyarrowFS._fragment_to_table", Source.ARROW_FRAGMENTS),
)

PARSE_CSV: Final = KnownFunction("dask:_read_csv", feeds_parser=True)
"""It takes the bytes that a reader has read."""
register(PARSE_CSV)

_STORE: Final = "store, to_zarr or to_netcdf"
STORE_BLOCK: Final = KnownFunction(
    "dask:load_store_chunk",
    modules=("dask.array.core",),
    changes_arguments=False,
    access=Access.WRITES,
    writer=_STORE,
)
WRITERS: Final = register(
    STORE_BLOCK,
    _writer("dask:store_chunk", _STORE),
    _writer("xarray:_finalize_store", _STORE),
    _writer("dask:_write_avro_part", "to_avro"),
    _writer("dask:_write_csv", "to_csv"),
    _writer("dask:_pd_to_hdf", "to_hdf"),
    _writer("dask:write_json_partition", "to_json"),
    _writer("numpy:save", "to_npy_stack"),
    _writer("dask:ArrowORCEngine.write_partition", "to_orc"),
    _writer("dask:ToParquet", "to_parquet"),
    _writer("dask:ToParquetFunctionWrapper", "to_parquet"),
    _writer("dask:ArrowDatasetEngine.write_metadata", "to_parquet"),
    _writer("dask:ArrowDatasetEngine.aggregate_metadata", "to_parquet"),
    _writer("dask:_to_sql_chunk", "to_sql"),
    _writer("dask:_to_textfiles_chunk", "to_textfiles"),
)
# It removes the files that earlier attempts of `to_parquet` have left.
register(KnownFunction("starling:_finish_write", access=Access.WRITES))
