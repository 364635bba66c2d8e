"""What changes in Dask and xarray while a client is open: settings, shuffle methods, file locks and the SQL engine.

These modules attach wrappers to the patches of `_dask_compat.patches`. They never import `starling.client`.
"""
