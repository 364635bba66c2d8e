"""Submits Dask's graphs. `pipeline.py` lists the passes, which work on the `TaskGraph` of `graph.py`."""
