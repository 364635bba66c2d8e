"""Reads and writes the chunks of Zarr and netCDF4 on the thread of the task."""
