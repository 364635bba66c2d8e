"""What changes in Dask and xarray while a client is open: settings, entry points, annotations and file locks.

These modules attach wrappers to the patches of `_dask_compat.patches`. They never import `starling.client`.
"""
