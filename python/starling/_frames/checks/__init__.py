"""Finds out whether the installed Dask and pandas behave as the rules assume."""
