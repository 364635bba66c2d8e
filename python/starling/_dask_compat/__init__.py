"""Everything that depends on the internals of Dask, xarray, pandas and other packages.

Of Starling it imports only `errors`, `_os` and `_protocol`. Importing the package itself imports none of those packages.
"""
