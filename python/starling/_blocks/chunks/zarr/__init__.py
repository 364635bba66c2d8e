"""Reads and writes Zarr arrays without the pipeline of zarr-python, which copies chunks between threads."""
