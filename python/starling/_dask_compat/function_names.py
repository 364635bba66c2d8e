"""Names for the functions of libraries, and the functions that write files. This module does not import Dask."""

from __future__ import annotations

import types
from typing import Any, Final

from starling._protocol.portable_functions import PortableFunction

WRITERS: Final = {
    "store, to_zarr or to_netcdf": ("dask:load_store_chunk", "dask:store_chunk", "xarray:_finalize_store"),
    "to_avro": ("dask:_write_avro_part",),
    "to_csv": ("dask:_write_csv",),
    "to_hdf": ("dask:_pd_to_hdf",),
    "to_json": ("dask:write_json_partition",),
    "to_npy_stack": ("numpy:save",),
    "to_orc": ("dask:ArrowORCEngine.write_partition",),
    "to_parquet": (
        "dask:ToParquet",
        "dask:ToParquetFunctionWrapper",
        "dask:ArrowDatasetEngine.write_metadata",
        "dask:ArrowDatasetEngine.aggregate_metadata",
    ),
    "to_sql": ("dask:_to_sql_chunk",),
    "to_textfiles": ("dask:_to_textfiles_chunk",),
}
"""For each method that writes, the :func:`name_of` of the functions in its tasks."""
_NAMED: Final = (type, types.FunctionType, types.MethodType, types.BuiltinFunctionType)


def named_object(value: Any) -> Any:
    """A function or class itself, and the class of any other object."""
    value = value._function if type(value) is PortableFunction else value
    # NumPy's functions are instances of one class.
    return value if isinstance(value, _NAMED) or type(value).__name__ == "_ArrayFunctionDispatcher" else type(value)


def name_of(value: Any) -> str:
    """The package and the qualified name of the :func:`named_object`, such as `dask:load_store_chunk`. Libraries move
    their functions between modules more often than they rename them."""
    named = named_object(value)
    package = str(getattr(named, "__module__", None)).partition(".")[0]
    # Under `python -m starling`, Starling's classes have the module names of Dask's.
    return f"{'starling' if package == 'distributed' else package}:{getattr(named, '__qualname__', '')}"
