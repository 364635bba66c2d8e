"""Reads the variables of netCDF3 and netCDF4 files that xarray has opened."""
