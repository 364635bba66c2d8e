"""The readers and writers of Dask and xarray, whose files are known before their tasks run."""
