"""Ten more programs like those of `notebooks.py`, on the same data."""

from __future__ import annotations

import json
from collections.abc import Callable

import dask.array as da
import dask.bag as db
import numpy as np
import scipy.signal
import xarray as xr

from . import Context
from .archive import MODELS
from .notebooks import Arrays, area_mean, compute_arrays, open_raster


def heat_stress(context: Context) -> Callable[[], Arrays]:
    """The daily maximum of the humidex and the daily range of temperature, written to netCDF."""
    weather = xr.open_mfdataset(f"{context.data}/reanalysis/*.nc", chunks={"time": 120})
    vapour = 6.11 * np.exp(5417.753 * (1 / 273.16 - 1 / weather.d2m))
    humidex = weather.t2m - 273.15 + 0.5555 * (vapour - 10)
    days = weather.t2m.resample(time="D")
    context.output.mkdir()
    path = context.output / "days.nc"
    xr.Dataset({"humidex": humidex.resample(time="D").max(), "range": days.max() - days.min()}).to_netcdf(path)
    return lambda: compute_arrays(xr.load_dataset(path).to_dataarray())


def seasonal_means(context: Context) -> Arrays:
    """Each model's zonal mean by season, with months weighted by their length, at xarray's default chunks."""
    results = []
    for model in MODELS[:2]:
        field = xr.open_mfdataset(f"{context.data}/models/{model}-*.nc").tas
        days = field.time.dt.days_in_month
        weights = days.groupby("time.season") / days.groupby("time.season").sum()
        results.append((field * weights).groupby("time.season").sum().mean("lon").compute())
    return compute_arrays(*results)


def coral_bleaching(context: Context) -> Arrays:
    """Degree heating weeks in the tropics: the heat above the warmest month, summed over twelve weeks."""
    sea = xr.open_zarr(context.data / "sea-surface.zarr").sst.sel(lat=slice(-30, 30))
    warmest = sea.groupby("time.month").mean().max("month").compute()
    weeks = (sea - warmest).clip(min=0).rolling(time=84, min_periods=1).sum() / 7
    return compute_arrays(weeks.max("time"), area_mean(weeks))


def mixed_layer(context: Context) -> Arrays:
    """The depth of the mixed layer and of the thermocline, and the northward transport of heat."""
    ocean = xr.open_mfdataset(f"{context.data}/ocean/*.nc", chunks={"time": 2, "depth": -1, "lat": -1, "lon": -1})
    mixed = ocean.depth.where(ocean.temp.isel(depth=0) - ocean.temp > 2).min("depth").mean("time").compute()
    thermocline = ocean.temp.diff("depth").idxmin("depth").mean("time").compute()
    thickness = ocean.depth.diff("depth")
    return compute_arrays(mixed, thermocline, (ocean.v * ocean.temp * thickness / 1e4).sum(("depth", "lon")))


def drought(context: Context) -> Arrays:
    """The rain of three months as a share of its median, and the day by which half of a year's has fallen."""
    rain = xr.open_mfdataset(f"{context.data}/rain/*.nc", chunks={"time": 100, "lat": -1, "lon": -1}).precip
    quarters = rain.resample(time="MS").sum().chunk(time=-1).rolling(time=3).sum() + 1
    share = (quarters.groupby("time.month") / quarters.groupby("time.month").median()).compute()
    total = rain.sel(time="2011").cumsum("time")
    return compute_arrays(share, (total >= total.isel(time=-1) / 2).argmax("time").mean())


def spectra(context: Context) -> Arrays:
    """The zonal mean of the power spectra of detrended series. It is mostly SciPy and FFTs."""
    sea = xr.open_zarr(context.data / "sea-surface.zarr").sst.sel(lat=slice(0, 60)).fillna(0).chunk(time=-1, lat=6)
    dimensions = [["time"]]
    detrended = xr.apply_ufunc(
        scipy.signal.detrend, sea, input_core_dims=dimensions, output_core_dims=dimensions, dask="parallelized"
    )
    power = abs(da.fft.rfft(detrended.data * np.hanning(sea.sizes["time"]))) ** 2
    return compute_arrays(power.mean(axis=1))


def land_cover(context: Context) -> Arrays:
    """The area of each class of land cover, and the mean elevation of three groups of classes."""
    elevation = open_raster(context, "elevation")
    cover = open_raster(context, "cover")
    _, areas = da.unique(cover.data, return_counts=True)
    means = [elevation.where(cover.isin(classes)).mean() for classes in ([1, 2], [3, 4, 5], [7, 8])]
    return compute_arrays(areas, *means)


def publish(context: Context) -> Callable[[], Arrays]:
    """Converts a region of hourly netCDF files to Zarr with chunks for time series."""
    weather = xr.open_mfdataset(f"{context.data}/reanalysis/*.nc", chunks={"time": 186})[["t2m", "d2m"]]
    region = (weather.sortby("lat").sel(lon=slice(-5, 25)) - 273.15).astype("f4")
    region.chunk(time=-1, lat=20, lon=20).drop_encoding().to_zarr(context.output, consolidated=False)
    return lambda: compute_arrays(xr.open_zarr(context.output, consolidated=False).t2m[::50, :30])


def flat_field(context: Context) -> Arrays:
    """Corrects a movie for uneven light, and finds the centre of brightness and the motion of each frame."""
    movie = da.from_zarr(context.data / "movie.zarr")
    corrected = movie / da.median(movie[::10], axis=0).persist()
    columns = corrected.sum(axis=1)
    centres = columns @ np.arange(movie.shape[2]) / columns.sum(axis=1)
    return compute_arrays(centres, abs(da.diff(corrected, axis=0)).mean(axis=(1, 2)))


def baskets(context: Context) -> Arrays:
    """From nested JSON to a frame, and the most frequent products. It is mostly the user's functions."""
    orders = db.read_text(f"{context.data}/web-orders/*.json.gz").map(json.loads)
    totals = orders.map(lambda order: {"city": order["city"], "total": sum(item["price"] for item in order["items"])})
    by_city = totals.to_dataframe().groupby("city").total.mean().compute().sort_index()
    products = orders.pluck("items").flatten().pluck("product").frequencies().topk(10, key=1)
    return compute_arrays(by_city, products.pluck(1))
