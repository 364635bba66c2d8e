"""Analyses of daily fields with xarray, over compressed Zarr and netCDF. Each field has 0.28 GB, and a third is NaN."""

from __future__ import annotations

import flox.xarray
import numpy as np
import xarray as xr

from . import Context
from .arrays import warm_up as warm_up


def open_fields(context: Context) -> xr.Dataset:
    fields: xr.Dataset = xr.open_zarr(context.data / "fields.zarr", consolidated=False)
    return fields


def open_series(context: Context) -> xr.DataArray:
    """The temperatures, rechunked so that a block has whole time series."""
    return open_fields(context).temperature.chunk(time=-1, lat=45, lon=60)


def covariances(context: Context) -> np.ndarray:
    """Four time means of two fields and their products."""
    fields = open_fields(context)
    heat, wind = fields.temperature, fields.wind
    terms = {"flux": heat * wind, "heat": heat**2, "wind": abs(wind), "chill": heat - 0.7 * np.sqrt(abs(wind))}
    return xr.Dataset(terms).mean("time").compute().to_dataarray().values


def global_mean(context: Context) -> np.ndarray:
    """The area-weighted mean of the calm cells, for each day."""
    fields = open_fields(context)
    calm = fields.temperature.where(abs(fields.wind) < 3)
    return calm.weighted(np.cos(np.deg2rad(fields.lat))).mean(("lat", "lon")).values


def seasons(context: Context) -> np.ndarray:
    """The mean temperature of each month of the year."""
    return open_fields(context).temperature.groupby("time.month").mean().values


def basins(context: Context) -> np.ndarray:
    """The daily mean of each of 200 regions."""
    fields = open_fields(context)
    labels = ((fields.lat // 9 % 20) * 10 + fields.lon // 36).astype(int).rename("basin").chunk()
    return flox.xarray.xarray_reduce(fields.temperature, labels, func="mean", expected_groups=np.arange(200)).values


def hot_days(context: Context) -> np.ndarray:
    """The number of days above each cell's 95th percentile."""
    series = open_series(context)
    return (series > series.quantile(0.95, "time")).sum("time").values


def trends(context: Context) -> np.ndarray:
    """The mean of a parabola through each cell's series."""
    series = open_series(context).assign_coords(time=np.linspace(-1, 1, open_fields(context).sizes["time"]))
    return xr.polyval(series.time, series.polyfit("time", 2).polyfit_coefficients).mean("time").astype("f4").values


def cold_spells(context: Context) -> np.ndarray:
    """The coldest five days of each quarter, from packed netCDF."""
    with xr.open_dataset(context.data / "packed" / "temperature.nc", chunks={"time": 60}) as packed:
        return packed.temperature.rolling(time=5).mean().resample(time="QS").min().astype("f4").values
