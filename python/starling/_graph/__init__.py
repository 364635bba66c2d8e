"""Optimizes and submits Dask task graphs. `pipeline.py` runs the passes, which work on `graph.TaskGraph`."""
