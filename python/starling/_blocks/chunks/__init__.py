"""Reads and writes the chunks of Zarr and netCDF on the thread of the task."""
