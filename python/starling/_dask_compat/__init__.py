"""The compatibility layer: everything that depends on the internals of Dask, xarray, pandas and other packages.

`patches` lists what Starling changes in other packages, and `patching` applies it. `graphs` turns collections into
tasks with every supported Dask.

Of Starling, this package imports only `errors`, `_fallbacks`, `_os` and `_protocol`. Importing it does not import Dask.
"""
