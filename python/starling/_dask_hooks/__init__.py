"""What changes in Dask and xarray while a client is open: settings, shuffle methods, file locks and the engine."""
