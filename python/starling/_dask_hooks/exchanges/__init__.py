"""Rechunks, shuffles of arrays and groupings of bags as exchanges of a single pass.

`hooks` has the wrappers of Dask's and xarray's functions. It imports the other modules, which import Dask, on demand.
"""
