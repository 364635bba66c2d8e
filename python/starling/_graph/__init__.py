"""Optimizes and submits Dask task graphs. `pipeline.py` lists the passes, which work on `graph.TaskGraph`."""
